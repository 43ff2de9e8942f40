//! Chooses the partitioner of each stage, so that keys meet each other and their state.
//!
//! The manifest names the partitioner of each store. But the state of a lone source lies where its producers have put the
//! keys, whatever the topic's setting said. So before keys get other partitions, the store's changelog is read.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;

use flowstone_client::placement::KeyPartitioner;

use super::{LOOKUP, Manifest, StoreEntry};
use crate::engine::{Raw, tag};
use crate::error::{Error, ErrorKind, Result};
use crate::layout::{Layout, Stage};

pub(crate) const PARTITIONERS: [KeyPartitioner; 3] =
    [KeyPartitioner::Murmur2, KeyPartitioner::Crc32, KeyPartitioner::Fnv1a];
/// Most keys of a partition that a [`Survey`] remembers.
const KEYS_MAX: usize = 1 << 20;

/// For some stores, by their names: the partitioners under which each key is where its state is.
pub(crate) type Fitting = BTreeMap<String, Vec<KeyPartitioner>>;

fn sources<'a>(layout: &'a Layout, stage: &'a Stage) -> impl Iterator<Item = (&'a String, KeyPartitioner)> {
    let inputs = stage.inputs.iter().map(|id| &layout.plan.inputs[*id]).filter(|input| !input.is_shuffle());
    inputs.filter_map(|input| Some((&input.topic, layout.topics.get(&input.topic)?.partitioner)))
}

/// Returns the stores of a stage that have state with keys. A lookup has only pages, which soon go.
fn stores<'a>(stored: &'a Manifest, layout: &Layout, stage: &Stage) -> Vec<(&'a String, &'a StoreEntry)> {
    let plans = stage.operators.iter().filter_map(|id| layout.plan.operators[*id].store.as_ref());
    plans.filter_map(|it| stored.stores.get_key_value(&it.name)).filter(|(_, it)| it.kind != LOOKUP).collect()
}

/// Returns the stores for which the manifest does not show that their keys will find their state.
pub(crate) fn doubted<'a>(stored: &'a Manifest, layout: &Layout) -> Vec<(&'a String, &'a StoreEntry)> {
    let mut doubted = Vec::new();
    for stage in layout.stages.iter().filter(|stage| stage.partitions > 1) {
        let stores = stores(stored, layout, stage);
        let Some((_, first)) = stores.first() else { continue };
        let wanted = sources(layout, stage).next().map_or(first.partitioner(), |(_, partitioner)| partitioner);
        let is_checked = stage.inputs.len() > 1 || sources(layout, stage).next().is_none();
        let has_new_input = stage.inputs.iter().any(|id| !stored.reads(&layout.plan.inputs[*id].topic));
        let is_doubted =
            |it: &StoreEntry| it.partitioner() != wanted || is_checked && it.is_unchecked.unwrap_or(has_new_input);
        doubted.extend(stores.into_iter().filter(|(_, store)| is_doubted(store)));
    }
    doubted
}

/// Sets the partitioners: that of a stage's sources, or else one by which its state is placed. A store that `fitting`
/// lacks is placed as the manifest says.
///
/// # Errors
/// Equal keys would not meet each other, or their state.
pub(crate) fn place(stored: &Manifest, layout: &mut Layout, fitting: &Fitting) -> Result<()> {
    for index in 0..layout.stages.len() {
        let partitioner = choose(stored, layout, &layout.stages[index], fitting)
            .map_err(|what| Error::new(ErrorKind::Setup, format!("in app `{}`, {what}", layout.plan.name)))?;
        layout.stages[index].inputs.iter().for_each(|input| layout.partitioners[*input] = partitioner);
    }
    Ok(())
}

fn choose(stored: &Manifest, layout: &Layout, stage: &Stage, fitting: &Fitting) -> Result<KeyPartitioner, String> {
    if stage.partitions == 1 {
        return Ok(KeyPartitioner::default());
    }
    let (source, stores) = (sources(layout, stage).next(), stores(stored, layout, stage));
    if let Some((first, partitioner)) = source
        && let Some((other, theirs)) = sources(layout, stage).find(|(_, theirs)| *theirs != partitioner)
    {
        return Err(format!(
            "topic `{first}` has the partitioner {partitioner}, but topic `{other}` has {theirs}: equal keys do not meet. \
             Read one through `.shuffle()`"
        ));
    }
    let mut left: Vec<_> = match source {
        Some((_, partitioner)) => vec![partitioner],
        None => stores.first().map(|(_, store)| store.partitioner()).into_iter().chain(PARTITIONERS).collect(),
    };
    for (name, store) in stores {
        let (wanted, fits) = (left[0], fitting.get(name).cloned().unwrap_or_else(|| vec![store.partitioner()]));
        left.retain(|partitioner| fits.contains(partitioner));
        if left.is_empty() {
            let (lie, way) = match (fits.first(), source) {
                (Some(own), Some((topic, _))) => (
                    format!("where {own} puts them, but topic `{topic}` has the partitioner {wanted}"),
                    "Read that topic through `.shuffle()`, which keeps the state",
                ),
                (Some(own), None) => {
                    (format!("where {own} puts them, but those of its partners follow {wanted}"), "Undo that change")
                }
                (None, _) => ("where no partitioner puts them".to_owned(), "Undo that change"),
            };
            return Err(format!(
                "the keys of store `{name}` lie {lie}: they would not find their state. {way}. Or give the step a new name, \
                 so that it starts empty, or start over with `flowstone streams reset {}`",
                layout.plan.name
            ));
        }
    }
    Ok(left[0])
}

/// Finds the partitioners that would put the keys of one partition of a changelog there.
pub(crate) struct Survey<'a> {
    store: &'a StoreEntry,
    partition: i32,
    /// By the hash of an entry's key: the partitioners that do not fit it. A tombstone takes that back.
    misfits: HashMap<u64, [bool; 3]>,
    /// The partitioners that do not fit an entry for which there was no space.
    excluded: [bool; 3],
}

impl<'a> Survey<'a> {
    pub(crate) fn new(store: &'a StoreEntry, partition: i32) -> Self {
        Self { store, partition, misfits: HashMap::new(), excluded: [false; 3] }
    }

    /// Takes the changelog's next record.
    pub(crate) fn take(&mut self, raw: Raw<'_>) {
        let Some((entry, key)) = raw.key.and_then(|entry| Some((entry, key_of(&self.store.kind, entry)?))) else {
            return;
        };
        let hash = self.misfits.hasher().hash_one(entry);
        let misfits = PARTITIONERS.map(|it| it.partition(key, self.store.partitions) != self.partition);
        if raw.value.is_none() {
            self.misfits.remove(&hash);
        } else if self.misfits.len() < KEYS_MAX {
            self.misfits.insert(hash, misfits);
        } else {
            self.excluded = std::array::from_fn(|index| self.excluded[index] || misfits[index]);
        }
    }

    pub(crate) fn fits(&self, partitioner: KeyPartitioner) -> bool {
        let index = PARTITIONERS.iter().position(|known| *known == partitioner);
        index.is_some_and(|index| self.misfits.values().chain([&self.excluded]).all(|misfits| !misfits[index]))
    }
}

/// Returns the record's key within the key of an entry that holds its state. Timers and journals only go with those.
pub(crate) fn key_of<'a>(kind: &str, entry: &'a [u8]) -> Option<&'a [u8]> {
    const TIME_BYTES: usize = 8;
    const ID_BYTES: usize = 12;
    match entry.split_first()? {
        (&tag::VALUE, key) => Some(key),
        (&tag::OWN, rest) if kind.contains(" in windows of sessions ") || kind.starts_with("children ") => {
            let (length, rest) = rest.split_first_chunk()?;
            rest.get(..u32::from_be_bytes(*length) as usize)
        }
        (&tag::OWN, rest) if kind.contains(" in windows of ") => rest.get(TIME_BYTES..),
        (&tag::OWN, rest) if kind.starts_with("pattern ") => rest.get(TIME_BYTES + ID_BYTES..),
        _ => None,
    }
}
