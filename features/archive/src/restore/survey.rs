//! [`Survey`]: finds out what the archive still has of objects.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_protocol::{ClusterId, Error, ErrorCode, TopicPartition};
use flowstone_storage::{ArchivedObject, Checkpoint, ObjectName};

use super::mend::{self, Remains};
use crate::env::blocking;
use crate::{Env, Store, StoreError, backup, names};

pub(super) struct Survey<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) env: &'a dyn Env,
    /// Whether an object of the right size is read too.
    read: bool,
    /// The objects that are read in any case, because they are known to have been damaged.
    suspects: BTreeSet<ObjectName>,
    /// Whether the folders of single topics are listed, and not those of whole clusters.
    by_topic: bool,
    /// The clusters that have a folder.
    present: Vec<ClusterId>,
    /// The prefixes that were listed, and the sizes of their files.
    listed: BTreeSet<String>,
    sizes: BTreeMap<String, u64>,
}

impl<'a> Survey<'a> {
    pub(super) async fn new(
        store: &'a dyn Store,
        env: &'a dyn Env,
        (read, suspects): (bool, BTreeSet<ObjectName>),
        by_topic: bool,
    ) -> Result<Self, Error> {
        let present = backup::clusters(store).await?;
        Ok(Self { store, env, read, suspects, by_topic, present, listed: BTreeSet::new(), sizes: BTreeMap::new() })
    }

    /// Returns what is left of `object`, which the partition `tp` with the state `cut` needs.
    ///
    /// # Errors
    /// The store fails, or a newer release wrote the object. Neither counts as a loss.
    pub(super) async fn remains(
        &mut self,
        object: ArchivedObject,
        (tp, cut): (TopicPartition, &Arc<Checkpoint>),
    ) -> Result<Remains, Error> {
        let name = object.name;
        let topic = if self.by_topic { format!("{}/", name.tp.topic) } else { String::new() };
        let prefix = names::objects(name.cluster) + &topic;
        if self.present.contains(&name.cluster) && self.listed.insert(prefix.clone()) {
            let files = self.store.list(&prefix).await?;
            self.sizes.extend(files.into_iter().map(|file| (file.key, file.bytes)));
        }
        match self.sizes.get(&names::object(&name)).copied() {
            None => Ok(Remains::Runs(Vec::new())),
            Some(size) if size == object.bytes && !self.read && !self.suspects.contains(&name) => Ok(Remains::All),
            Some(_) => read_remains(self.store, self.env, object, (tp, cut)).await,
        }
    }
}

/// Downloads `object`, and returns what is left of it.
pub(super) async fn read_remains(
    store: &dyn Store,
    env: &dyn Env,
    object: ArchivedObject,
    (tp, cut): (TopicPartition, &Arc<Checkpoint>),
) -> Result<Remains, Error> {
    let (key, cut) = (names::object(&object.name), Arc::clone(cut));
    let file = match store.get(&key).await {
        Err(StoreError::NotFound(_) | StoreError::Cold(_)) => return Ok(Remains::Runs(Vec::new())),
        file => file?,
    };
    let remains = blocking(env, move || mend::remains(&object, &file, (tp, &cut.epochs))).await;
    remains.map_err(|why| Error::new(ErrorCode::Unsupported, format!("cannot use the archive's object {key}: {why}")))
}
