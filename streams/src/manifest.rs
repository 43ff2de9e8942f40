//! The records of the topic `APP.manifest`: what an app has stored, so that a later version can be compared with it.
//!
//! Keys are `app`, `generation`, `store/NAME`, `topic/NAME` and `sink/NAME`; values are JSON. None is ever removed,
//! so the manifest also knows the stores, topics and sinks of earlier versions.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::placement::KeyPartitioner;
use serde::{Deserialize, Serialize};

use crate::engine::Raw;
use crate::error::{Error, ErrorKind, Result};
use crate::layout::Layout;
use crate::store::Pair;

/// Version of all that the app stores: this manifest, `APP.tasks`, shuffles and changelogs.
const FORMAT: u32 = 2;
/// The version of an app that places all keys by murmur2, which programs of release 0.2.0 can continue.
const FORMAT_WITH_MURMUR2: u32 = 1;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The version of the app that has started last.
    pub(crate) app: AppEntry,
    /// Local state of another generation is thrown away.
    pub(crate) generation: u64,
    pub(crate) stores: BTreeMap<String, StoreEntry>,
    /// The internal topics, without the manifest's own.
    pub(crate) topics: BTreeSet<String>,
    /// The topic of each sink, by its name.
    pub(crate) sinks: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AppEntry {
    pub(crate) format: u32,
    pub(crate) inputs: Vec<InputEntry>,
    pub(crate) outputs: Vec<String>,
    pub(crate) stores: Vec<String>,
    pub(crate) sinks: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InputEntry {
    pub(crate) topic: String,
    pub(crate) is_shuffle: bool,
    /// Whether a step waits for this input's time.
    pub(crate) is_timed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreEntry {
    pub(crate) kind: String,
    pub(crate) key: String,
    pub(crate) changelog: String,
    pub(crate) partitions: i32,
    /// Name of the partitioner; `None` for murmur2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partitioner: Option<String>,
}

impl StoreEntry {
    /// Returns what gives a key its partition of the changelog.
    pub(crate) fn partitioner(&self) -> KeyPartitioner {
        self.partitioner.as_deref().and_then(KeyPartitioner::named).unwrap_or_default()
    }
}

impl Manifest {
    /// Builds the manifest from its topic's newest records. Keys that this version does not know are skipped.
    pub(crate) fn of<'a>(records: impl IntoIterator<Item = Raw<'a>>) -> Result<Self> {
        let mut manifest = Self::default();
        for Raw { key, value, offset, .. } in records {
            let Some((key, value)) = key.map(String::from_utf8_lossy).zip(value) else { continue };
            let (kind, name) = key.split_once('/').unwrap_or((&key, ""));
            let name = name.to_owned();
            let read = match kind {
                "app" => serde_json::from_slice(value).map(|app| manifest.app = app),
                "generation" => serde_json::from_slice(value).map(|generation| manifest.generation = generation),
                "store" => serde_json::from_slice(value).map(|store| drop(manifest.stores.insert(name, store))),
                "sink" => serde_json::from_slice(value).map(|topic| drop(manifest.sinks.insert(name, topic))),
                "topic" => {
                    manifest.topics.insert(name);
                    Ok(())
                }
                _ => Ok(()),
            };
            read.map_err(|error| {
                let message =
                    format!("the record at offset {offset} of the app's topic `.manifest` is damaged: {error}");
                Error::new(ErrorKind::Setup, message)
            })?;
        }
        if manifest.app.format > FORMAT {
            let message = format!(
                "the app's state has format {}, and this program knows {FORMAT}; build it with a newer flowstone-streams",
                manifest.app.format
            );
            return Err(Error::new(ErrorKind::Setup, message));
        }
        Ok(manifest)
    }

    /// Returns the manifest with a version of the app added.
    ///
    /// # Errors
    /// A store of that version holds something else than the store of the same name did.
    pub(crate) fn with(&self, layout: &Layout) -> Result<Self> {
        let (plan, mut next) = (&layout.plan, self.clone());
        for (id, store) in plan.stores() {
            let (kind, key, changelog) = (store.kind.clone(), store.key_name.clone(), plan.changelog_topic(store));
            let input = plan.operators[id].feeds[0];
            let (partitions, partitioner) = (layout.partitions[input], layout.partitioners[input]);
            let partitioner = (partitioner != KeyPartitioner::Murmur2).then(|| partitioner.to_string());
            let new = StoreEntry { kind, key, changelog, partitions, partitioner };
            let old = next.stores.entry(store.name.clone()).or_insert_with(|| new.clone());
            if (&old.kind, &old.key) != (&new.kind, &new.key) {
                let message = format!(
                    "the store `{}` of app `{app}` holds {} by `{}`, but this program makes it {} by `{}`. Give the step a \
                     new name, so that it starts empty, or start over with `flowstone-streams reset {app}`",
                    store.name,
                    old.kind,
                    old.key,
                    new.kind,
                    new.key,
                    app = plan.name
                );
                return Err(Error::new(ErrorKind::Setup, message));
            }
            if old.partitioner != new.partitioner {
                tracing::warn!(
                    "store `{}` now finds its keys by {} instead of {}. Its state has not moved: that is right only if \
                     the producers have always placed keys so",
                    store.name,
                    new.partitioner(),
                    old.partitioner()
                );
                old.partitioner = new.partitioner;
            }
        }
        next.topics.extend(layout.internal_topics().into_iter().map(|(topic, ..)| topic));
        next.sinks.extend(plan.sinks.iter().cloned());
        let inputs = plan.inputs.iter().map(|input| InputEntry {
            topic: input.topic.clone(),
            is_shuffle: input.is_shuffle(),
            is_timed: input.holds_results,
        });
        next.app = AppEntry {
            format: if next.stores.values().any(|store| store.partitioner.is_some()) {
                FORMAT
            } else {
                FORMAT_WITH_MURMUR2
            },
            inputs: inputs.collect(),
            outputs: plan.topics_written().map(str::to_owned).collect(),
            stores: plan.stores().map(|(_, store)| store.name.clone()).collect(),
            sinks: plan.sinks.iter().map(|(name, _)| name.clone()).collect(),
        };
        Ok(next)
    }

    /// Returns the records that turn `older` into this manifest.
    pub(crate) fn records_since(&self, older: &Self) -> Vec<Pair> {
        let known = older.records();
        self.records().into_iter().filter(|record| !known.contains(record)).collect()
    }

    fn records(&self) -> Vec<Pair> {
        fn pair(key: impl Into<Vec<u8>>, value: &impl Serialize) -> Pair {
            (key.into(), serde_json::to_vec(value).expect("text and numbers can be written to memory"))
        }
        let stores = self.stores.iter().map(|(name, store)| pair(format!("store/{name}"), store));
        let topics = self.topics.iter().map(|name| pair(format!("topic/{name}"), &true));
        let sinks = self.sinks.iter().map(|(name, topic)| pair(format!("sink/{name}"), topic));
        stores
            .chain(topics)
            .chain(sinks)
            .chain([pair("generation", &self.generation), pair("app", &self.app)])
            .collect()
    }
}
