//! Decides which keys stay in a dead-letter topic that the request has not named.
//!
//! The same key can mean somebody else in another topic. An erasure takes all records of a key in a partition, so a key
//! stays wherever one of its records has come from elsewhere. The letters' headers decide, since the queue that wrote
//! them may be deleted, changed, or hidden from the user.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_client::{Client, Error, ErrorCode};
use flowstone_protocol::{ErrorCode as Code, pb};

use crate::calls::error;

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
        let mut origins = self.clone();
        let mut has_former_names = false;
        for name in left.origins.iter().filter(|name| !self.own.contains(*name)) {
            has_former_names |= origins.add_if_former(client, name).await;
        }
        if has_former_names { origins.read(client, topic, partition, hits).await } else { left }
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
        let is_free = client.keys(name).metadata().await.is_err_and(|error| error.code() == ErrorCode::UnknownTopic);
        let are_all_own = namesakes.related_topics.iter().all(|renamed| self.is_own(renamed));
        if !(is_free && are_all_own && namesakes.places.is_empty()) {
            self.shared.insert(name.to_owned());
        }
        self.others.remove(name);
        self.own.insert(name.to_owned());
        true
    }

    async fn read(&self, client: &Client, topic: &str, partition: i32, hits: &Hits) -> Left {
        let mut left = Left::default();
        let mut wanted = BTreeSet::new();
        let mut names = BTreeSet::new();
        let mut count = 0_u64;
        let mut note = |key: &[u8], origin: &str| {
            let Some(&named) = hits.get(key) else { return };
            if self.may_be_own(origin) {
                wanted.insert(named);
            }
            if !self.is_own(origin) {
                left.keys.insert(named);
                count += 1;
                if names.len() < NAMED_MAX {
                    left.origins.extend((!origin.is_empty()).then(|| origin.to_owned()));
                    names.insert(if origin.is_empty() { "a producer" } else { origin }.escape_debug().to_string());
                }
            }
        };
        let read = client.admin().visit_dead_letters(topic, partition, &mut note).await;
        let remedy = format!("to erase them wherever they came from, name {topic} as a topic too");
        if let Err(failure) = read {
            let code = match failure.code() {
                ErrorCode::PermissionDenied => Code::PermissionDenied,
                _ if failure.is_retriable() => Code::TimedOut,
                _ => Code::StorageFailed,
            };
            let why = failure.message();
            let message =
                format!("dead letters stay in partition {partition}, as their origin cannot be read ({why}); {remedy}");
            left.keys.extend(hits.values().copied());
            left.error = Some(error(code, message));
        } else if count > 0 {
            let names = Vec::from_iter(names).join(", ");
            left.foreign =
                Some(format!("{topic}/{partition} keeps {count} record(s) with the same key from {names}; {remedy}"));
            if !wanted.is_disjoint(&left.keys) {
                let message = format!(
                    "dead letters stay in partition {partition}, as an erasure would also take those with the same \
                     key from {names}; {remedy}"
                );
                left.error = Some(error(Code::Unsupported, message));
            }
        }
        left
    }
}
