//! Chooses the registry whose schemas a copier imports: the URL in its file, or the source's own.

use std::time::Duration;

use flowstone_client::Client;
use flowstone_registry::import::Importer;
use futures::future::BoxFuture;

use crate::file::MirrorFile;
use crate::source::Source;

/// Makes and keeps the importer of a copier's file.
#[derive(Debug)]
pub struct Registries {
    file: MirrorFile,
    source: Source,
    timeout: Duration,
    importer: Option<Importer>,
}

impl Registries {
    /// Creates it without connecting. `timeout` limits each call to the source's registry.
    pub fn new(file: &MirrorFile, timeout: Duration) -> Self {
        Self { file: file.clone(), source: Source::new(file.from.clone()), timeout, importer: None }
    }

    /// Returns the importer into the destination `to`; `None` if the file leads to no registry.
    ///
    /// # Errors
    /// A message for the user if a cluster cannot be used, or if the source is not the mirror's.
    #[inline(never)]
    pub fn importer<'a>(&'a mut self, to: &'a Client) -> BoxFuture<'a, Result<Option<&'a mut Importer>, String>> {
        Box::pin(async move {
            let Self { file, source, timeout, importer } = self;
            if file.registry.is_none() && !file.everything {
                return Ok(None);
            }
            let mirrors = to.mirrors().list().await.map_err(|error| error.to_string())?;
            let topics = mirrors.into_iter().filter(|mirror| mirror.name == file.name).flat_map(|mirror| mirror.topics);
            let (promoted, live): (Vec<_>, Vec<_>) = topics.partition(|topic| topic.origin.promoted_at_ms.is_some());
            // A forgotten copier must not let the former source delete what promoted topics need.
            let only_adds = !promoted.is_empty();
            if let Some(url) = &file.registry {
                let importer = importer.get_or_insert_with(|| Importer::new(url.clone().timeout(*timeout), to));
                importer.only_add(only_adds);
                return Ok(Some(importer));
            }
            let cluster = source.cluster(&|name| file.topics.matches(name)).await.map_err(|error| error.message)?;
            let Some(from) = source.client(&cluster, *timeout).await.map_err(|error| error.message)? else {
                return Ok(None);
            };
            if !live.is_empty() && live.iter().all(|topic| *topic.origin.source_cluster_id != *cluster.id) {
                return Err("another cluster than the mirror's source answers; correct `from`".to_owned());
            }
            let importer = importer.get_or_insert_with(|| Importer::of_cluster(&from, to));
            importer.renew(&from);
            importer.only_add(only_adds);
            Ok(Some(importer))
        })
    }

    /// Makes the next importer connect again, after an import has failed.
    pub(super) fn failed(&self) {
        self.source.forget_client();
    }
}
