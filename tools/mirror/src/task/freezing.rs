//! Freezes a Flowstone source before its mirror is promoted, so that no record arrives there that nobody copies.

use std::time::Duration;

use flowstone_client::Client;

use super::TOPICS_PER_CALL_MAX;
use crate::file::MirrorFile;
use crate::settings::Selection;
use crate::source::Source;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Topics of a Flowstone source that still take records from clients.
#[derive(Debug)]
pub struct WritableTopics {
    client: Client,
    names: Vec<String>,
}

impl WritableTopics {
    /// Finds those that the file names and that are `selected`, and checks that the file's login may freeze them. Returns
    /// `None` if the source tells no client ports, as Kafka does not.
    ///
    /// # Errors
    /// If the source cannot be reached at its client ports, or refuses.
    pub async fn find(file: &MirrorFile, selected: &Selection, timeout: Duration) -> Result<Option<Self>, Failure> {
        let source = Source::new(file.from.clone());
        let cluster = source.cluster(&|name| file.topics.matches(name)).await?;
        let Some(client) = source.client(&cluster, timeout).await? else { return Ok(None) };

        let mut topics = client.admin().list_topics().await?;
        // A mirror topic cannot be frozen, and takes no records from clients anyway.
        topics.retain(|topic| !topic.frozen && topic.mirror.is_none());
        let names = topics.into_iter().map(|topic| topic.name);
        let names = names.filter(|name| file.topics.matches(name) && selected(name)).collect();

        let writable = Self { client, names };
        writable.call(true).await?;
        Ok(Some(writable))
    }

    /// Returns their names.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Freezes them.
    ///
    /// # Errors
    /// If the source refuses, or does not answer. Some of the topics may be frozen then.
    pub async fn freeze(&self) -> flowstone_client::Result<()> {
        self.call(false).await
    }

    async fn call(&self, dry_run: bool) -> flowstone_client::Result<()> {
        for names in self.names.chunks(TOPICS_PER_CALL_MAX) {
            self.client.mirrors().freeze(names, dry_run).await?;
        }
        Ok(())
    }
}
