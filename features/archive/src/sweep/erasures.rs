//! Finds the files about erasures that are no longer needed.

use std::collections::BTreeSet;

use flowstone_protocol::{ClusterId, Error, ErrorCode, TopicId};
use flowstone_storage::ObjectName;

use super::garbage::Listing;
use crate::backup::index::clusters;
use crate::erasures::files::{File, Folder, decode_replaced};
use crate::store::Store;

/// The files that existed before a sweep listed the objects. So that listing has each object that they name, unless it
/// is deleted, and the sweep's metadata has each of their topics.
pub(super) struct ErasureFiles {
    erasures: Vec<File>,
    replaced: Vec<File>,
}

impl ErasureFiles {
    pub(super) async fn list(store: &dyn Store, swept: &[ClusterId]) -> Result<Self, Error> {
        let (mut erasures, mut replaced) = (Vec::new(), Vec::new());
        for cluster in swept {
            erasures.extend(Folder::Erasures(*cluster).list(store, None).await?);
            replaced.extend(Folder::Replaced(*cluster).list(store, None).await?);
        }
        Ok(Self { erasures, replaced })
    }

    /// Returns the keys of the needless files. `left` has the objects that remain of the clusters `swept`, and `needed`
    /// the topics that exist or can be restored.
    pub(super) async fn needless(
        self,
        store: &dyn Store,
        (swept, left): (&[ClusterId], &Listing),
        mut needed: BTreeSet<TopicId>,
    ) -> Result<Vec<String>, Error> {
        needed.extend(left.keys().map(|name| name.tp.topic));
        let unused = self.erasures.into_iter().filter(|file| !needed.contains(&file.tp.topic));
        let mut needless: Vec<String> = unused.map(|file| file.key).collect();
        let present = if self.replaced.is_empty() { Vec::new() } else { clusters(store).await? };
        let is_gone = |name: &ObjectName| match swept.contains(&name.cluster) {
            true => !left.contains_key(name),
            false => !present.contains(&name.cluster),
        };
        for File { key, tp, .. } in self.replaced {
            let is_needless = match async { decode_replaced(&key, &store.get(&key).await?) }.await {
                _ if !needed.contains(&tp.topic) => true,
                Err(error) if error.code == ErrorCode::CorruptLog => {
                    tracing::warn!(%error, "erasures stay pending until this file is deleted by hand");
                    false
                }
                objects => objects?.iter().all(is_gone),
            };
            needless.extend(is_needless.then_some(key));
        }
        Ok(needless)
    }
}
