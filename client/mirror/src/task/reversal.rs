//! Turns the frozen topics of a former source into mirrors of the topics that were promoted from them.

use std::collections::BTreeSet;
use std::sync::Arc;

use flowstone_client::{Client, TransactionState};
use flowstone_protocol::{TopicId, pb};

use super::continuation;
use crate::file::MirrorFile;
use crate::requests::Refusal;
use crate::source::{ErrorKind, Source, SourceError, Topic};

/// A topic of the destination that has the name of a wanted topic of the source.
#[derive(Clone, Debug)]
pub struct Reversal {
    /// Has no `frozen_topic_id` unless the source's topic was promoted from a mirror of the destination's.
    request: pb::CreateMirrorTopicRequest,
    source: Arc<Source>,
    promoted: Topic,
    /// A transaction that has yet to write its marker into the topic. A mirror takes none.
    transaction: Option<String>,
}

/// Returns the wanted topics of the source that were promoted from mirrors of the topics that `destination` has, and
/// those whose names it has for other topics.
///
/// # Errors
/// If the source's topics or the destination's topics and transactions cannot be read.
pub async fn reversals(file: &MirrorFile, destination: &Client) -> Result<Vec<Reversal>, (Refusal, String)> {
    let failed = |SourceError { kind, message }| {
        (if kind == ErrorKind::Denied { Refusal::Denied } else { Refusal::Unreachable }, message)
    };
    let source = Arc::new(Source::new(file.from.clone()));
    let cluster = source.cluster(&|name| file.topics.matches(name)).await.map_err(failed)?;
    let settings = source.settings(&cluster, &Vec::from_iter(&cluster.topics)).await.map_err(failed)?;
    let transactions = open_transactions(destination).await;
    let transactions =
        transactions.map_err(|error| (Refusal::Unreachable, format!("cannot list transactions: {error}")))?;
    let own = destination.admin().list_topics().await;
    let own = own.map_err(|error| (Refusal::Unreachable, format!("cannot list topics: {error}")))?;
    let taken = own.into_iter().filter(|topic| topic.mirror.as_ref() != Some(&file.name));
    let taken: BTreeSet<String> = taken.map(|topic| topic.name).collect();
    let (own_cluster, mut reversals) = (format!("{}/", destination.cluster_id()), Vec::new());
    for (topic, settings) in cluster.topics.iter().zip(settings) {
        let origin = settings.map_err(failed)?.into_iter().find(|setting| setting.name == "flowstone.promoted.from");
        let id = origin.and_then(|it| it.value.strip_prefix(&own_cluster)?.parse::<TopicId>().ok());
        let name = format!("{}{}", file.prefix, topic.name);
        if id.is_none() && !taken.contains(&name) {
            continue;
        }
        let transaction = transactions.iter().find(|(_, written)| *written == name).map(|(id, _)| id.clone());
        let (cluster_id, topic_id) = (cluster.id.to_string(), topic.id.to_bytes().to_vec().into());
        let request = pb::CreateMirrorTopicRequest {
            mirror: file.name.clone(),
            source: Some(pb::MirrorSource { cluster_id, topic: topic.name.to_string(), topic_id }),
            name,
            frozen_topic_id: id.map(|id| id.to_bytes().to_vec().into()).unwrap_or_default(),
            partitions: topic.partitions.len() as i32,
            ..Default::default()
        };
        reversals.push(Reversal { request, source: source.clone(), promoted: topic.clone(), transaction });
    }
    Ok(reversals)
}

/// Returns each transactional id with each topic that still awaits its marker.
async fn open_transactions(client: &Client) -> flowstone_client::Result<Vec<(String, String)>> {
    use TransactionState::{Ongoing, PrepareAbort, PrepareCommit};
    let (admin, mut open) = (client.admin(), Vec::new());
    for summary in admin.list_transactions(None).await? {
        if matches!(summary.state, Ongoing | PrepareAbort | PrepareCommit) {
            let described = admin.describe_transaction(&summary.transactional_id).await?;
            let partitions = described.written.into_iter().chain(described.pending);
            open.extend(partitions.map(|partition| (summary.transactional_id.clone(), partition.topic)));
        }
    }
    Ok(open)
}

impl Reversal {
    /// Returns the topic's name at the destination.
    pub fn name(&self) -> &str {
        &self.request.name
    }

    /// Returns whether the source's topic was promoted from a mirror of one of the destination's.
    pub fn was_promoted(&self) -> bool {
        !self.request.frozen_topic_id.is_empty()
    }

    /// Finds out whether the topic can become a mirror, and changes nothing.
    ///
    /// # Errors
    /// The obstacle, for the user.
    pub async fn check(&self, client: &Client) -> Result<(), String> {
        if !self.was_promoted() {
            let why = "the topic at `from` was not promoted from it, or was created again since; add it to \
                       `exclude_topics`, or save its records and delete it to copy the other one";
            return Err(why.to_owned());
        }
        if let Some(id) = &self.transaction {
            return Err(format!("transaction `{}` is open in it; let it end, or abort it", id.escape_debug()));
        }
        let copying = client.mirrors().copying();
        // A broker of an earlier release would ignore the topic's id.
        let listing = pb::ListMirrorsRequest { name: self.request.mirror.clone(), with_partitions: false };
        if !copying.list(listing).await.map_err(|error| error.to_string())?.stores_passed_at {
            let text = "that needs feature level 4 at the destination; upgrade all its brokers, then run `flowstone cluster \
                        upgrade finish`";
            return Err(text.to_owned());
        }
        let request = pb::CreateMirrorTopicRequest { validate_only: true, ..self.request.clone() };
        copying.create_topic(request).await.map_err(|error| error.to_string())?;
        continuation::check(&self.source, &self.promoted, client, self.name()).await
    }

    /// Makes the topic a mirror, once [`Self::check`] has succeeded. It may be repeated.
    ///
    /// # Errors
    /// If the destination refuses, or does not answer.
    pub async fn apply(&self, client: &Client) -> flowstone_client::Result<()> {
        client.mirrors().copying().create_topic(self.request.clone()).await.map(drop)
    }
}
