//! Compares the local stores of a stopped process with their changelogs.
//!
//! A copy must have the newest record of each key before its position. Compaction removes that record if the key has a
//! later one, so such a key proves nothing by being different.
//!
//! Memory holds hashes of keys and values. If there are too many keys, each pass over the changelog takes one range of
//! their hashes.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::num::NonZeroUsize;
use std::ops::RangeInclusive;
use std::path::Path;

use serde::Serialize;

use super::app::StoredApp;
use super::{Access, Exit, Failure, Outcome};
use crate::engine::{Changelog, Raw, StoredPosition, tag};
use crate::key;
use crate::store::{DiskStores, Folder, Store, Stores, store_name};

const CACHE_BYTES: usize = 16 << 20;
const BUFFER_BYTES: usize = 64 << 20;
const EXAMPLES_MAX: usize = 5;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    #[default]
    Equal,
    Different,
    /// The changelog ends before the copy's position.
    Ahead,
    /// The app would throw the copy away by itself, so it was not compared.
    Outdated,
    /// The copy has nothing yet.
    Empty,
}

/// The local copy of one partition of a store.
#[derive(Debug, Default, Serialize)]
pub struct LocalCopy {
    pub store: String,
    pub partition: i32,
    pub position: Option<i64>,
    pub result: Verdict,
    /// Entries that are equal. Besides one for each key, a store has entries for timers, windows and its own counter.
    pub equal: u64,
    pub different: u64,
    /// Entries that cannot be compared, because the changelog has a record for them after the position.
    pub unchecked: u64,
    /// The first differences.
    pub examples: Vec<String>,
}

/// What a changelog has for one key.
#[derive(Clone, Copy, Default)]
struct Expected {
    /// Hash of the newest value before the position. 0 if there is none, or a tombstone.
    value: u64,
    /// Offset of the newest record, which may be after the position.
    offset: i64,
}

/// The keys of one pass, by their hashes.
struct Pass {
    hasher: RandomState,
    hashes: RangeInclusive<u64>,
    keys: HashMap<u64, Expected>,
    keys_max: usize,
    position: i64,
}

pub async fn verify(access: &Access, name: &str, path: &Path, keys_max: NonZeroUsize) -> Outcome<Vec<LocalCopy>> {
    let app = StoredApp::open(access, name).await?;
    let nothing = || {
        let message = format!(
            "{} has no local state of app `{name}`; name the folder that has the file `instance`, which is \
             flowstone-state/{name}/1 by default",
            path.display()
        );
        Failure::new(Exit::NotFound, message)
    };
    // Opening would create what is missing. `version` is the file by which `fjall` knows its database.
    if !path.join("instance").is_file() || !path.join("stores/version").is_file() {
        return Err(nothing());
    }
    let folder = Folder::take(name, Some(path)).map_err(|error| {
        Failure::from(error).advising("run `verify` as the app's user, once the process has stopped")
    })?;
    let stores = DiskStores::open(&folder.stores(), CACHE_BYTES, BUFFER_BYTES).map_err(damaged)?;
    let (names, mut copies) = (stores.names(), Vec::new());
    for (store, entry) in &app.manifest.stores {
        let partitions = access.partitions(&entry.changelog).await?;
        for partition in 0..partitions {
            let local_name = store_name(&entry.changelog, partition);
            if names.contains(&local_name) {
                let local = stores.open(&local_name).map_err(damaged)?;
                let copy = check(&app, &entry.changelog, partition, &*local, keys_max.get()).await?;
                copies.push(LocalCopy { store: store.clone(), partition, ..copy });
            }
        }
    }
    if copies.is_empty() { Err(nothing()) } else { Ok(copies) }
}

fn damaged(error: crate::Error) -> Failure {
    Failure::from(error).advising("remove that folder, and the app restores it")
}

async fn check(
    app: &StoredApp<'_>,
    topic: &str,
    partition: i32,
    local: &dyn Store,
    keys_max: usize,
) -> Outcome<LocalCopy> {
    let Some(stored) = StoredPosition::of(local).map_err(damaged)? else {
        let mut copy = LocalCopy { result: Verdict::Empty, ..LocalCopy::default() };
        let mut note_entry = |_: &[u8], _: &[u8]| {
            copy.result = Verdict::Outdated;
            false
        };
        local.scan(&[0], &[tag::POSITION], &mut note_entry).map_err(damaged)?;
        return Ok(copy);
    };
    let (access, position) = (app.access, stored.offset);
    let only = |result: Verdict| LocalCopy { position: Some(position), result, ..LocalCopy::default() };
    if stored.generation != app.manifest.generation || stored.topic_id != access.client.topic_id(topic).await? {
        return Ok(only(Verdict::Outdated));
    }
    let extent = access.extent(topic, partition).await?;
    if position > extent.end {
        return Ok(only(Verdict::Ahead));
    }
    let mut copy = only(Verdict::Equal);
    let mut pass = Pass { hasher: RandomState::new(), hashes: 0..=u64::MAX, keys: HashMap::new(), keys_max, position };
    loop {
        pass.keys.clear();
        let before = access.read(topic, partition, extent.start..position, |raw| pass.take(raw)).await?;
        // Only now: whatever has made compaction remove a record so far is before this end.
        let end = access.extent(topic, partition).await?.stable_end;
        let after = access.read(topic, partition, position..end, |raw| pass.take(raw)).await?;
        if before.iter().chain(&after).any(|removed_to| *removed_to > position) {
            return Ok(only(Verdict::Outdated));
        }
        // Compaction has removed tombstones meanwhile, perhaps of records that were read before.
        if before.len() > 1 {
            continue;
        }
        pass.compare(local, &mut copy).map_err(damaged)?;
        let (first, last) = (*pass.hashes.start(), *pass.hashes.end());
        let Some(next) = last.checked_add(1) else { return Ok(copy) };
        pass.hashes = next..=next.saturating_add(last - first);
    }
}

impl Pass {
    fn value_hash(&self, value: Option<&[u8]>) -> u64 {
        value.map_or(0, |value| self.hasher.hash_one(value).max(1))
    }

    /// Takes the next record of the changelog. If that makes too many keys, leaves half of them to a later pass.
    fn take(&mut self, raw: Raw<'_>) -> Outcome {
        let hash = raw.key.filter(|key| Changelog::stores_key(key)).map(|key| self.hasher.hash_one(key));
        if let Some(hash) = hash.filter(|hash| self.hashes.contains(hash)) {
            let value = (raw.offset < self.position).then(|| self.value_hash(raw.value));
            let expected = self.keys.entry(hash).or_default();
            *expected = Expected { value: value.unwrap_or(expected.value), offset: raw.offset };
        }
        while self.keys.len() > self.keys_max {
            let (first, last) = (*self.hashes.start(), self.hashes.start().midpoint(*self.hashes.end()));
            self.hashes = first..=last;
            self.keys.retain(|hash, _| *hash <= last);
        }
        Ok(())
    }

    /// Adds the keys of this pass to the counts of `copy`.
    fn compare(&mut self, local: &dyn Store, copy: &mut LocalCopy) -> Result<(), crate::Error> {
        local.scan(&[0], &[tag::POSITION], &mut |key, value| {
            let hash = self.hasher.hash_one(key);
            if self.hashes.contains(&hash) {
                match self.keys.remove(&hash) {
                    Some(it) if it.value == self.value_hash(Some(value)) => copy.equal += 1,
                    Some(it) if it.offset >= self.position => copy.unchecked += 1,
                    Some(it) => copy.differs(format!("{} differs from the record at offset {}", named(key), it.offset)),
                    None => copy.differs(format!("{} is not in the changelog", named(key))),
                }
            }
            true
        })?;
        for missing in self.keys.values().filter(|expected| expected.value != 0) {
            match missing.offset >= self.position {
                true => copy.unchecked += 1,
                false => copy.differs(format!("the record at offset {} is not in the copy", missing.offset)),
            }
        }
        Ok(())
    }
}

impl LocalCopy {
    fn differs(&mut self, example: String) {
        (self.result, self.different) = (Verdict::Different, self.different + 1);
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(example);
        }
    }
}

fn named(key: &[u8]) -> String {
    match key.split_first() {
        Some((&tag::VALUE, key)) => format!("key {}", key::shown(key)),
        _ => format!("entry {}", key::shown(key)),
    }
}
