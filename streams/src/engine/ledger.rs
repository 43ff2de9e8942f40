//! The records of the topic `APP.tasks`: how far the tasks of one number have read, and which state belongs to that.
//!
//! Keys are `input/TOPIC` and `store/NAME`, values are JSON. No record names a task, so a later version of the app may
//! group its inputs differently.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Raw;
use crate::error::{Error, ErrorKind, Result};
use crate::store::Pair;

/// A task's progress in one partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct InputRecord {
    pub(crate) topic_id: String,
    pub(crate) offset: i64,
    pub(crate) leader_epoch: i32,
    /// The firm time.
    pub(crate) time: i64,
    /// The provisional time, if it is ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) provisional: Option<i64>,
    /// The time of the last record, if that was a jump.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) jump: Option<i64>,
    /// For a source whose time matters: the time of the clock since which it has had no record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) silent_since: Option<i64>,
    /// For a shuffle: the firm time of each partition of each input that writes to it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) writers: BTreeMap<String, Vec<i64>>,
    /// For the same partitions: the provisional time, and when they were caught up.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) writers_ahead: BTreeMap<String, Vec<(i64, i64)>>,
    /// Records that came too late for a step of the task. Only its first input counts them.
    #[serde(default)]
    pub(crate) late: u64,
    /// A key that has much of the partition's newest records, with its share in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hot_key: Option<(String, u8)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreRecord {
    /// How many commits have changed the store. `None` if an operator has accepted whatever its changelog holds.
    pub(crate) commits: Option<u64>,
}

/// The newest records of one partition of `APP.tasks`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) inputs: BTreeMap<String, InputRecord>,
    pub(crate) stores: BTreeMap<String, StoreRecord>,
}

fn pair(key: String, value: &impl Serialize) -> Pair {
    (key.into_bytes(), serde_json::to_vec(value).expect("text and numbers can be written to memory"))
}

impl InputRecord {
    pub(crate) fn encode(&self, topic: &str) -> Pair {
        pair(format!("input/{topic}"), self)
    }
}

impl StoreRecord {
    pub(crate) fn encode(&self, name: &str) -> Pair {
        pair(format!("store/{name}"), self)
    }
}

impl Ledger {
    /// Builds the ledger from a partition's records, in order. Keys that this version does not know are skipped.
    pub(crate) fn of<'a>(records: impl IntoIterator<Item = Raw<'a>>) -> Result<Self> {
        let newest: BTreeMap<_, _> = records.into_iter().filter_map(|raw| Some((raw.key?, raw))).collect();
        let mut ledger = Self::default();
        for (key, Raw { value, offset, .. }) in newest {
            let (key, Some(value)) = (String::from_utf8_lossy(key), value) else { continue };
            let unreadable = |error| {
                let message = format!("the record at offset {offset} of the app's topic `.tasks` is damaged: {error}");
                Error::new(ErrorKind::Positions, message)
            };
            if let Some(topic) = key.strip_prefix("input/") {
                ledger.inputs.insert(topic.to_owned(), serde_json::from_slice(value).map_err(unreadable)?);
            } else if let Some(name) = key.strip_prefix("store/") {
                ledger.stores.insert(name.to_owned(), serde_json::from_slice(value).map_err(unreadable)?);
            }
        }
        Ok(ledger)
    }
}
