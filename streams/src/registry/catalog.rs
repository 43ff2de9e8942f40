//! All topics of an app that have schemas, and the lookup of the schemas that their records name.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_client::{Client, RecordBatch};
use flowstone_registry::{Error, ErrorKind, Part, Registry, Remote, SchemaId};
use flowstone_schemas::Schema as Parsed;
use futures::future::BoxFuture;

use super::schema::Schemas;
use super::wire::{self, Known, Role, Wire};
use crate::locked;

const RETRY_AFTER: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Catalog {
    /// `None` stands for the cluster's registry.
    pub(crate) remote: Option<Remote>,
    pub(crate) wires: Vec<Arc<Wire>>,
    /// The parts of sources whose schemas the program reads itself.
    watched: Vec<(String, Part)>,
    known: Known,
}

impl Catalog {
    /// Notes a use of a topic. Returns `None` if the topic has no schemas.
    pub(crate) fn add(&mut self, topic: &str, schemas: Schemas, role: Role) -> Option<Arc<Wire>> {
        let wire = self.wire(topic, schemas, role).map(Arc::new);
        self.wires.extend(wire.clone());
        wire
    }

    /// As [`add`](Self::add), for a use that is no part of the app.
    pub(crate) fn wire(&self, topic: &str, schemas: Schemas, role: Role) -> Option<Wire> {
        Wire::new(topic, schemas, role, &self.known)
    }

    /// Notes a source of which the program wants the schemas of the keys, and of the values.
    pub(crate) fn watch(&mut self, topic: &str, (keys, values): (bool, bool)) {
        let parts = [keys.then_some(Part::Key), values.then_some(Part::Value)];
        self.watched.extend(parts.into_iter().flatten().map(|part| (topic.to_owned(), part)));
    }

    /// Returns the ids that a source's batch names, and that are not loaded. `value_header` holds another value.
    pub(crate) fn missing(&self, batch: &RecordBatch, value_header: &[u8]) -> BTreeSet<SchemaId> {
        let (topic, mut ids) = (batch.topic(), BTreeSet::new());
        for wire in self.wires.iter().filter(|it| matches!(it.role, Role::Source(..)) && it.topic == topic) {
            wire.add_missing(batch, Some(value_header), &mut ids);
        }
        for (_, part) in self.watched.iter().filter(|(watched, _)| watched == topic) {
            wire::add_missing(&self.known, (batch, *part), None, &mut ids);
        }
        ids
    }

    /// Returns the schema that a record names. The error is a whole reason to refuse the record.
    pub(crate) fn writer(&self, part: Part, id: SchemaId) -> Result<Parsed, String> {
        wire::writer(&self.known, part, id)
    }

    pub(crate) fn find(&self, role: &Role) -> Option<&Arc<Wire>> {
        self.wires.iter().find(|wire| wire.role == *role)
    }

    /// Returns a registry that remembers nothing. An id that was unknown a moment ago may exist now.
    pub(super) fn registry(&self, client: &Client) -> Registry {
        self.remote.clone().map_or_else(|| Registry::of(client), Registry::remote)
    }

    /// Looks up the ids of a batch that has arrived. After that, a record whose schema is missing is a bad record.
    ///
    /// # Errors
    /// The registry cannot be reached, or refuses to show a schema. Nothing is known about the records then.
    pub(crate) fn load<'a>(&'a self, client: &Client, ids: &'a BTreeSet<SchemaId>) -> BoxFuture<'a, Result<(), Error>> {
        let registry = self.registry(client);
        Box::pin(async move {
            for &id in ids {
                if matches!(locked(&self.known).get(&id), Some(Ok(_))) {
                    continue;
                }
                match registry.load(id).await {
                    Ok(loaded) => drop(locked(&self.known).insert(id, Ok(loaded.schema))),
                    Err(error) if error.kind() == ErrorKind::Unknown => {}
                    Err(error) if error.kind() == ErrorKind::InvalidSchema => {
                        locked(&self.known).entry(id).or_insert_with(|| Err(error.to_string()));
                    }
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        })
    }

    /// Repeats [`load`](Self::load) until it succeeds, and logs each failure. `place` names what waits.
    pub(crate) async fn wait_for(&self, client: &Client, ids: &BTreeSet<SchemaId>, place: &str) {
        let mut backoff = Backoff::default();
        while let Err(error) = self.load(client, ids).await {
            let pause = backoff.failed(RETRY_AFTER);
            tracing::warn!("{place} waits for the schema registry, and asks again in {pause:?}: {error}");
            tokio::time::sleep(pause).await;
        }
    }
}
