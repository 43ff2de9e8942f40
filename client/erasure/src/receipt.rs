//! The evidence of an erasure, and the rules by which its parts add up.

use flowstone_client::Error;
use flowstone_client::keys::ErasureState::{self, Done, Pending, Unknown};
use flowstone_client::keys::ReplicaErasure;
use flowstone_notation::moment::rfc3339;
use serde::Serialize;

use crate::key::Key;
use crate::key_file::Account;
use crate::report::code_and_message;

/// The kind of a deleted topic's place.
pub(crate) const DELETED_TOPIC: &str = "deleted_topic";
/// The kinds of a table's place, and of a topic that shares records and is not erased.
pub(crate) const TABLE: &str = "table";
pub(crate) const RELATED_TOPIC: &str = "topic";

/// How far the latest erasures of some keys have got. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Receipt {
    /// Id of the cluster.
    pub cluster_id: String,
    /// When the brokers were asked, by the caller's clock.
    pub checked_at_ms: i64,
    /// Whether an erasure has found records. If not, `done` below does not mean that any were erased.
    pub had_records: bool,
    /// Whether the records are gone from all replicas, from the objects that later backups use, from the tables, and
    /// from this cluster's topics that share them. Backups and mirrors count only for `all_copies`.
    pub records: ErasureState,
    /// Whether the tombstones are gone from there too. They have the keys' own bytes.
    pub tombstone: ErasureState,
    /// Time until which a tombstone stays for consumers; `None` if none has to stay.
    pub tombstone_until_ms: Option<i64>,
    /// Whether records and tombstones are also gone from all `places`. What is `out_of_reach` does not count.
    pub all_copies: ErasureState,
    /// When the last of the `places` lets go; `None` if all have, or if something is pending without a time.
    pub all_copies_by_ms: Option<i64>,
    /// The keys, in the order of the request.
    pub keys: Vec<KeyReceipt>,
    /// The topics.
    pub topics: Vec<TopicReceipt>,
    /// The replicas of each partition that has an erasure. Each has the worst state of all keys, and the highest end.
    pub replicas: Vec<Replica>,
    /// The backups and holds that still have something, the mirrors, the tables, the deleted topics that can come back,
    /// and topics that share records or have had the same name.
    pub places: Vec<Place>,
    /// Sentences that name the copies which the cluster can neither erase nor check.
    pub out_of_reach: Vec<String>,
    /// Sentences that say what the receipt may lack.
    pub warnings: Vec<String>,
    /// What has become of the lines of the file of keys; `None` if the keys came from no file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<Account>,
    /// Whether a mirror was ordered to erase one of the keys. This cluster may have had no record of it.
    #[serde(skip)]
    pub(crate) is_ordered: bool,
}

/// One key of a [`Receipt`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct KeyReceipt {
    /// The key; `None` after [`Receipt::without_keys`].
    pub key: Option<Key>,
    /// SHA-256 of the key as it was named, in hex.
    pub sha256: String,
    /// Whether an erasure of it has found records.
    pub had_records: bool,
    /// Number of the records that its latest erasures have found; `None` if one has not counted them.
    pub erased_records: Option<u64>,
    /// When its latest erasure began; `None` without one, or if it has not stored its time.
    pub erased_at_ms: Option<i64>,
}

/// One topic of a [`Receipt`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct TopicReceipt {
    /// Name of the topic, or a pattern that matches none.
    pub topic: String,
    /// Number of the keys' records that no erasure covers; `None` if the topic was not searched.
    pub missed_records: Option<u64>,
    /// Number of the records that were written after their key's erasure; `None` if the topic was not searched.
    pub newer_records: Option<u64>,
    /// Why the topic could not be erased or checked.
    #[serde(serialize_with = "code_and_message")]
    pub error: Option<Error>,
}

/// One replica of a [`Receipt`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Replica {
    /// Topic of the replica.
    pub topic: String,
    /// How far the replica has got.
    #[serde(flatten)]
    pub state: ReplicaErasure,
}

/// A copy of a topic's records outside its replicas.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Place {
    /// The topic whose records it has.
    pub topic: String,
    /// `backup`, `hold`, `replaced_objects`, `mirror`, `table`, `topic`, `deleted_topic`, or `unknown` for copies that
    /// could not be checked.
    pub kind: &'static str,
    /// Its name or number.
    pub name: String,
    /// Whether the records are gone from it.
    pub records: ErasureState,
    /// Whether the tombstones are gone too. For a mirror, this includes its backups.
    pub all: ErasureState,
    /// When it lets go at the latest; `None` if it has no such time.
    pub until_ms: Option<i64>,
    /// What keeps the records, and what to do.
    pub detail: String,
}

impl Receipt {
    /// Returns whether the cluster is known to have no erasure of any key in any topic.
    pub fn is_never_erased(&self) -> bool {
        !self.has_erasure() && self.topics.iter().all(|topic| topic.error.is_none())
    }

    /// Returns whether a replica has an erasure of a key, or a mirror was ordered to erase one.
    pub fn has_erasure(&self) -> bool {
        !self.replicas.is_empty() || self.is_ordered
    }

    /// Returns a sentence for each deleted topic that may have the records, with its time and the command that purges it.
    pub fn deleted_topics(&self) -> impl Iterator<Item = String> {
        let places = self.places.iter().filter(|place| place.kind == DELETED_TOPIC);
        places.map(|place| sentence(place.until_ms, &place.detail))
    }

    /// Returns the tables and the other topics that keep `records` from being done.
    pub fn serving(&self) -> impl Iterator<Item = &Place> {
        self.places.iter().filter(|place| [TABLE, RELATED_TOPIC].contains(&place.kind) && place.records != Done)
    }

    /// Leaves the keys' own bytes out. Their hashes stay.
    #[must_use]
    pub fn without_keys(mut self) -> Self {
        for key in &mut self.keys {
            key.key = None;
        }
        self
    }

    pub(crate) fn new(cluster_id: String, checked_at_ms: i64, keys: &[Key], key_file: Option<Account>) -> Self {
        Self {
            cluster_id,
            checked_at_ms,
            had_records: false,
            records: Unknown,
            tombstone: Unknown,
            tombstone_until_ms: None,
            all_copies: Unknown,
            all_copies_by_ms: None,
            keys: keys.iter().map(KeyReceipt::new).collect(),
            topics: Vec::new(),
            replicas: Vec::new(),
            places: Vec::new(),
            out_of_reach: Vec::new(),
            warnings: key_file.as_ref().map(Account::warnings).unwrap_or_default(),
            key_file,
            is_ordered: false,
        }
    }

    /// Computes the overall states from the lists. Each is the worst state of its parts.
    pub(crate) fn add_up(&mut self) {
        self.had_records = self.keys.iter().any(|key| key.had_records);

        let has_failed = self.topics.iter().any(|topic| topic.error.is_some());
        self.records = if has_failed { Unknown } else { Done };
        self.tombstone = self.records;
        if self.topics.iter().any(|topic| topic.missed_records > Some(0)) {
            self.records = Pending;
        }
        for replica in &self.replicas {
            self.records = self.records.max(replica.state.records());
            self.tombstone = self.tombstone.max(replica.state.tombstone);
        }
        self.records = self.serving().map(|place| place.records).fold(self.records, Ord::max);

        let in_cluster = self.records.max(self.tombstone);
        self.all_copies = self.places.iter().map(|place| place.all).fold(in_cluster, Ord::max);
        // Until the cluster itself is done, each new backup is another copy.
        self.all_copies_by_ms = if in_cluster == Done { self.last_place_until_ms() } else { None };
    }

    /// Returns when the last of the places lets go; `None` if all have, or if one has no such time.
    fn last_place_until_ms(&self) -> Option<i64> {
        let mut last = None;
        for place in self.places.iter().filter(|place| place.all != Done) {
            last = last.max(Some(place.until_ms?));
        }
        last
    }
}

impl KeyReceipt {
    fn new(key: &Key) -> Self {
        Self {
            key: Some(key.clone()),
            sha256: key.sha256(),
            had_records: false,
            erased_records: Some(0),
            erased_at_ms: None,
        }
    }
}

impl Place {
    pub(crate) fn new(topic: &str, kind: &'static str, name: &str, state: ErasureState, detail: String) -> Self {
        Self { topic: topic.into(), kind, name: name.into(), records: state, all: state, until_ms: None, detail }
    }
}

/// Joins a place's `detail` and its time.
pub(crate) fn sentence(until_ms: Option<i64>, detail: &str) -> String {
    match until_ms {
        Some(until_ms) => format!("until {}, {detail}", rfc3339(until_ms)),
        None => detail.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_delay_only_all_copies_and_a_bad_topic_delays_the_records() {
        let place = |state, until_ms| Place { until_ms, ..Place::new("t", "backup", "1", state, String::new()) };
        for (places, missed, has_failed, wanted) in [
            (vec![place(Done, None)], 0, false, (Done, Done, None)),
            (vec![place(Pending, Some(9)), place(Pending, Some(5))], 0, false, (Done, Pending, Some(9))),
            (vec![place(Pending, Some(9)), place(Pending, None)], 0, false, (Done, Pending, None)),
            (vec![place(Unknown, None)], 0, false, (Done, Unknown, None)),
            (vec![place(Pending, Some(9))], 1, false, (Pending, Pending, None)),
            (vec![Place { kind: RELATED_TOPIC, ..place(Pending, None) }], 0, false, (Pending, Pending, None)),
            (vec![], 0, true, (Unknown, Unknown, None)),
        ] {
            let error = has_failed.then(|| Error::other("refused"));
            let topic = TopicReceipt { topic: "t".into(), missed_records: Some(missed), newer_records: Some(1), error };
            let mut receipt = Receipt { places, topics: vec![topic], ..Receipt::new(String::new(), 0, &[], None) };
            receipt.add_up();
            assert_eq!((receipt.records, receipt.all_copies, receipt.all_copies_by_ms), wanted, "{receipt:?}");
        }
    }
}
