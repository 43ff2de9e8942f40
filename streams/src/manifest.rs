//! The records of the topic `APP.manifest`: what an app has stored, so that a later version can be compared with it.
//!
//! Keys are `app`, `generation`, `store/NAME`, `shuffle/TOPIC`, `source/TOPIC`, `topic/NAME` and `sink/NAME`; values are
//! JSON. None is ever removed, so the manifest also knows the stores, topics and sinks of earlier versions.

pub(crate) mod change;
pub(crate) mod placement;

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::placement::KeyPartitioner;
use serde::{Deserialize, Serialize};

use crate::engine::{Raw, result_id};
use crate::error::{Error, ErrorKind, Result};
use crate::layout::Layout;
use crate::operators::ranks;
use crate::plan::{InputId, OperatorId, Plan, Side, StorePlan, TimeSource};
use crate::store::Pair;

/// Version of all that the app stores: this manifest, `APP.tasks`, shuffles and changelogs.
const FORMAT: u32 = 3;
/// The kind of a lookup's store.
const LOOKUP: &str = "lookup";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The version of the app that has started last.
    pub(crate) app: AppEntry,
    /// Local state of another generation is thrown away.
    pub(crate) generation: u64,
    pub(crate) stores: BTreeMap<String, StoreEntry>,
    /// By topic.
    // STORED(0.2.0): Its manifests have neither these nor `sources`.
    pub(crate) shuffles: BTreeMap<String, ShuffleEntry>,
    /// The sources whose time has mattered, by topic.
    pub(crate) sources: BTreeMap<String, SourceEntry>,
    /// The internal topics, without the manifest's own.
    pub(crate) topics: BTreeSet<String>,
    /// The topic of each sink, by its name.
    pub(crate) sinks: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AppEntry {
    pub(crate) format: u32,
    /// Counts the changes after which no process of an earlier version may run.
    pub(crate) version: u64,
    pub(crate) inputs: Vec<InputEntry>,
    pub(crate) outputs: Vec<String>,
    pub(crate) stores: Vec<String>,
    pub(crate) sinks: Vec<String>,
    /// A hash of the program's fingerprint.
    #[serde(skip_serializing_if = "Option::is_none")]
    fingerprint: Option<String>,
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
    /// The key's type, if `key` is or contains `custom`.
    // STORED(0.2.0): Its manifests have none of the following.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key_type: Option<String>,
    /// For a lookup: the type of the records that it keeps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_type: Option<String>,
    /// The inputs in whose tasks its records appear.
    #[serde(default)]
    feeds: Vec<String>,
    /// The sources from which those come, also through shuffles.
    #[serde(default)]
    sources: Vec<String>,
    /// For a join of streams: words for what is behind its left and its right side.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sides: Option<[BTreeSet<String>; 2]>,
    /// Whether its tasks read one source alone. A key then lies wherever its producer has put it, and nothing checks that.
    #[serde(default)]
    pub(crate) is_unchecked: Option<bool>,
    /// Whether a version without this store has read one of its sources.
    #[serde(default)]
    pub(crate) has_gap: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShuffleEntry {
    key: String,
    value: String,
    partitioner: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SourceEntry {
    /// Where its time comes from, in words.
    time: String,
    /// Whether results have waited for that time.
    is_timed: bool,
}

impl StoreEntry {
    /// Returns what gives a key its partition of the changelog.
    pub(crate) fn partitioner(&self) -> KeyPartitioner {
        self.partitioner.as_deref().and_then(KeyPartitioner::named).unwrap_or_default()
    }

    fn of(layout: &Layout, id: OperatorId, store: &StorePlan) -> Self {
        let (plan, feeds) = (&layout.plan, &layout.plan.operators[id].feeds);
        let (changelog, partitioner) = (plan.changelog_topic(store), layout.partitioners[feeds[0]]);
        let (carried, mut sources) = (plan.carried.get(&changelog), BTreeSet::new());
        feeds.iter().for_each(|feed| find_sources(plan, *feed, &mut sources));
        let stage = &layout.stage_of(feeds[0]).inputs;
        Self {
            kind: store.kind.clone(),
            key: store.key_name.clone(),
            partitions: layout.partitions[feeds[0]],
            partitioner: (partitioner != KeyPartitioner::Murmur2).then(|| partitioner.to_string()),
            key_type: carried.map(|it| it.key.clone()).filter(|key| *key != store.key_name),
            value_type: carried.and_then(|it| it.value.clone()),
            changelog,
            feeds: feeds.iter().map(|feed| plan.inputs[*feed].topic.clone()).collect(),
            sources: sources.into_iter().collect(),
            sides: plan.sides.get(&store.name).map(|sides| sides.each_ref().map(|side| words_for(plan, side))),
            is_unchecked: Some(matches!(stage[..], [input] if !plan.inputs[input].is_shuffle())),
            has_gap: false,
        }
    }

    /// Returns the most exact name of the key's type.
    fn exact_key(&self) -> &str {
        self.key_type.as_ref().unwrap_or(&self.key)
    }
}

fn fingerprint(plan: &Plan) -> Option<String> {
    (!plan.fingerprint.is_empty()).then(|| format!("{:016x}", result_id(&plan.fingerprint, &[], &[])))
}

/// Adds the sources from which the records of an input come.
fn find_sources(plan: &Plan, input: InputId, found: &mut BTreeSet<String>) {
    match &plan.inputs[input].time {
        TimeSource::Writers(clocks) => clocks.iter().for_each(|clock| find_sources(plan, clock.input, found)),
        _ => drop(found.insert(plan.inputs[input].topic.clone())),
    }
}

/// Returns what tells a side of a join from the other: its sources, the name of its stream, and the type of its values.
fn words_for(plan: &Plan, side: &Side) -> BTreeSet<String> {
    let mut names = BTreeSet::from([side.name.clone()]);
    side.feeds.iter().for_each(|feed| find_sources(plan, *feed, &mut names));
    names.iter().map(|name| format!("`{name}`")).chain([format!("the type `{}`", side.value)]).collect()
}

impl ShuffleEntry {
    /// Returns `None` for a source.
    fn of(layout: &Layout, input: InputId) -> Option<Self> {
        let carried = layout.plan.carried.get(&layout.plan.inputs[input].topic)?;
        let partitioner = layout.partitioners[input].to_string();
        Some(Self { key: carried.key.clone(), value: carried.value.clone()?, partitioner })
    }
}

impl SourceEntry {
    /// Returns `None` for a shuffle, and for a source that keeps no time.
    fn of(plan: &Plan, input: InputId) -> Option<Self> {
        let input = &plan.inputs[input];
        let time = match input.time {
            TimeSource::RecordTimestamp if input.is_timed => "its timestamps",
            TimeSource::Event => "`event_time`",
            TimeSource::Processing => "`processing_time`",
            TimeSource::RecordTimestamp | TimeSource::Writers(_) => return None,
        };
        Some(Self { time: time.to_owned(), is_timed: input.holds_results })
    }
}

impl Manifest {
    /// Returns whether the app has the format with corrections.
    pub(crate) fn corrects(&self) -> bool {
        self.app.format == FORMAT
    }

    /// Returns whether the app has stored state in an earlier format. Its processes would not follow a change of that.
    // STORED(0.5.0): The formats 1 and 2 lack only what corrections need, so their state is read as it is.
    pub(crate) fn has_earlier_format(&self) -> bool {
        (1..FORMAT).contains(&self.app.format)
    }

    /// Returns whether another version has taken over since `layout` was made, or has read past one of its stores.
    pub(crate) fn outdates(&self, layout: &Layout) -> bool {
        let has_gap = |name: &String| self.stores.get(name).is_some_and(|store| store.has_gap);
        (self.app.version, self.app.format) != (layout.version, FORMAT)
            || self.has_other_fingerprint(&layout.plan)
            || layout.plan.stores().any(|(_, store)| has_gap(&store.name))
    }

    fn has_other_fingerprint(&self, plan: &Plan) -> bool {
        self.app.format > 0 && self.app.fingerprint != fingerprint(plan)
    }

    /// Returns whether the version that has started last reads a topic.
    pub(crate) fn reads(&self, topic: &str) -> bool {
        self.app.inputs.iter().any(|input| input.topic == topic)
    }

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
                "shuffle" => serde_json::from_slice(value).map(|it| drop(manifest.shuffles.insert(name, it))),
                "source" => serde_json::from_slice(value).map(|it| drop(manifest.sources.insert(name, it))),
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

    /// Returns the manifest with a version of the app added, which [`change`] has accepted.
    pub(crate) fn with(&self, layout: &Layout) -> Self {
        let (plan, mut next) = (&layout.plan, self.clone());
        let is_read = |topic: &String| plan.inputs.iter().any(|input| input.topic == *topic);
        for (name, store) in next.stores.iter_mut().filter(|(_, store)| ![LOOKUP, ranks::KIND].contains(&&*store.kind))
        {
            store.has_gap |=
                store.sources.iter().any(is_read) || store.sources.is_empty() && self.app.stores.contains(name);
        }
        next.stores.extend(plan.stores().map(|(id, store)| (store.name.clone(), StoreEntry::of(layout, id, store))));
        for (id, input) in plan.inputs.iter().enumerate() {
            next.shuffles.extend(ShuffleEntry::of(layout, id).map(|entry| (input.topic.clone(), entry)));
            if let Some(mut entry) = SourceEntry::of(plan, id) {
                entry.is_timed |=
                    self.sources.get(&input.topic).is_some_and(|old| old.is_timed && old.time == entry.time);
                next.sources.insert(input.topic.clone(), entry);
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
            format: FORMAT,
            version: layout.version,
            inputs: inputs.collect(),
            outputs: plan.topics_written().map(str::to_owned).collect(),
            stores: plan.stores().map(|(_, store)| store.name.clone()).collect(),
            sinks: plan.sinks.iter().map(|(name, _)| name.clone()).collect(),
            fingerprint: fingerprint(plan),
        };
        next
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
        let shuffles = self.shuffles.iter().map(|(topic, shuffle)| pair(format!("shuffle/{topic}"), shuffle));
        let sources = self.sources.iter().map(|(topic, source)| pair(format!("source/{topic}"), source));
        stores
            .chain(shuffles)
            .chain(sources)
            .chain(topics)
            .chain(sinks)
            .chain([pair("generation", &self.generation), pair("app", &self.app)])
            .collect()
    }
}
