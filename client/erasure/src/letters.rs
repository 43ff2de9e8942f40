//! Decides which keys stay in a dead-letter topic that the request has not named.
//!
//! The same key can mean somebody else in another topic. An erasure takes all records of a key in a partition, so a key
//! stays wherever one of its records has come from elsewhere. The letters' headers decide, since the queue that wrote
//! them may be deleted, changed, or hidden from the user.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_client::{Client, Error, ErrorCode};
use flowstone_protocol::{ErrorCode as Code, pb};

use crate::calls::{error, is_free};

/// Number of other topics that a message names.
const NAMED_MAX: usize = 10;

/// The stored keys that a search has found, each with the index of its named key.
pub(crate) type Hits = BTreeMap<Bytes, usize>;

/// The topics that the header of a dead letter can name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Origins {
    /// Those in which the keys are erased.
    pub(crate) own: BTreeSet<String>,
    /// Those of `own` that have dead letters of other topics. A letter of such a letter does not name the first topic.
    /// A former name is here if another topic has had it too.
    pub(crate) shared: BTreeSet<String>,
    /// The other topics that a queue is known to read.
    pub(crate) others: BTreeSet<String>,
}

/// What an erasure leaves in one partition.
#[derive(Debug, Default)]
pub(crate) struct Left {
    /// Indexes of the named keys that stay, with all their forms.
    pub(crate) keys: BTreeSet<usize>,
    /// The first few of the other topics that their letters name.
    origins: BTreeSet<String>,
    /// A sentence that names the records from elsewhere. It has no key.
    pub(crate) foreign: Option<String>,
    /// Why letters stay that should be erased, or may do so.
    pub(crate) error: Option<Error>,
}

/// Where the letters of the found keys in one partition have come from.
#[derive(Default)]
struct Tally {
    /// Indexes of the named keys that have a letter of an own topic, or may have one.
    with_own_letters: BTreeSet<usize>,
    /// Indexes of those that have a record from elsewhere.
    with_foreign_letters: BTreeSet<usize>,
    foreign_letters: u64,
    /// The first few origins of those records. The empty one stands for a producer, which names no topic.
    foreign_origins: BTreeSet<String>,
}

impl Origins {
    fn is_own(&self, origin: &str) -> bool {
        self.own.contains(origin) && !self.shared.contains(origin)
    }

    /// A mirror may have put a prefix before the name that its letters have.
    fn may_be_own(&self, origin: &str) -> bool {
        !origin.is_empty() && !self.others.contains(origin) && self.own.iter().any(|topic| topic.ends_with(origin))
    }

    /// Reads a partition in which a search has found `hits`, and returns what must stay.
    pub(crate) async fn left(&self, client: &Client, topic: &str, partition: i32, hits: &Hits) -> Left {
        let left = self.read(client, topic, partition, hits).await;

        // What seems to be another topic may be an own one under an earlier name.
        let mut with_former_names = self.clone();
        let mut has_former_names = false;
        for name in &left.origins {
            if !self.own.contains(name) {
                has_former_names |= with_former_names.add_if_former(client, name).await;
            }
        }

        if has_former_names { with_former_names.read(client, topic, partition, hits).await } else { left }
    }

    /// Adds `name` if one of the own topics had it before it was undeleted. Returns whether that is so. A user who may
    /// not erase under that name is not told, and the letters stay with a warning.
    async fn add_if_former(&mut self, client: &Client, name: &str) -> bool {
        let request =
            pb::MarkDeletedTopicsRequest { topic: name.to_owned(), has_dead_letters: false, validate_only: true };
        let Ok(namesakes) = client.mark_deleted_topics(&request).await else { return false };
        if !namesakes.related_topics.iter().any(|renamed| self.own.contains(renamed)) {
            return false;
        }

        let is_free = is_free(client, name).await;
        let are_all_own = namesakes.related_topics.iter().all(|renamed| self.is_own(renamed));
        let has_deleted_namesake = !namesakes.places.is_empty();
        if !is_free || !are_all_own || has_deleted_namesake {
            self.shared.insert(name.to_owned());
        }

        self.others.remove(name);
        self.own.insert(name.to_owned());
        true
    }

    async fn read(&self, client: &Client, topic: &str, partition: i32, hits: &Hits) -> Left {
        let mut tally = Tally::default();
        let mut note = |stored: &[u8], origin: &str| {
            if let Some(&key) = hits.get(stored) {
                tally.add(self, key, origin);
            }
        };
        let visited = client.admin().visit_dead_letters(topic, partition, &mut note).await;

        match visited {
            Ok(()) => tally.into_left(topic, partition),
            Err(failure) => Left {
                keys: hits.values().copied().collect(),
                origins: tally.foreign_topics(),
                foreign: None,
                error: Some(unreadable(topic, partition, &failure)),
            },
        }
    }
}

impl Tally {
    /// Counts one letter of the named key with the index `key`.
    fn add(&mut self, origins: &Origins, key: usize, origin: &str) {
        if origins.may_be_own(origin) {
            self.with_own_letters.insert(key);
        }
        if origins.is_own(origin) {
            return;
        }

        self.with_foreign_letters.insert(key);
        self.foreign_letters += 1;
        if self.foreign_origins.len() < NAMED_MAX {
            self.foreign_origins.insert(origin.to_owned());
        }
    }

    fn foreign_topics(&self) -> BTreeSet<String> {
        self.foreign_origins.iter().filter(|origin| !origin.is_empty()).cloned().collect()
    }

    /// Returns the foreign origins for a message. Anyone who may write can choose their text.
    fn foreign_names(&self) -> String {
        let mut names = BTreeSet::new();
        for origin in &self.foreign_origins {
            let name = if origin.is_empty() { "a producer" } else { origin };
            names.insert(name.escape_debug().to_string());
        }
        Vec::from_iter(names).join(", ")
    }

    fn into_left(self, topic: &str, partition: i32) -> Left {
        let count = self.foreign_letters;
        if count == 0 {
            return Left::default();
        }

        let names = self.foreign_names();
        let remedy = remedy(topic);
        let foreign = format!("{topic}/{partition} keeps {count} record(s) with the same key from {names}; {remedy}");

        let keeps_own_letters = !self.with_own_letters.is_disjoint(&self.with_foreign_letters);
        let refusal = keeps_own_letters.then(|| {
            let message = format!(
                "dead letters stay in partition {partition}, as an erasure would also take those with the same key \
                 from {names}; {remedy}"
            );
            error(Code::Unsupported, message)
        });

        Left { origins: self.foreign_topics(), keys: self.with_foreign_letters, foreign: Some(foreign), error: refusal }
    }
}

/// Explains that all found letters stay, because reading them has ended with `failure`.
fn unreadable(topic: &str, partition: i32, failure: &Error) -> Error {
    let code = match failure.code() {
        ErrorCode::PermissionDenied => Code::PermissionDenied,
        _ if failure.is_retriable() => Code::TimedOut,
        _ => Code::StorageFailed,
    };
    let why = failure.message();
    let remedy = remedy(topic);
    error(code, format!("dead letters stay in partition {partition}, as their origin cannot be read ({why}); {remedy}"))
}

fn remedy(topic: &str) -> String {
    format!("to erase them wherever they came from, name {topic} as a topic too")
}
