//! Says what a search has found, and what it may have missed.

use flowstone_client::Error;
use flowstone_protocol::ErrorCode as Code;
use flowstone_registry::ErrorKind;

use super::Search;
use super::partition::Partition;
use crate::calls::error;
use crate::key::Key;
use crate::report::Found;

impl Search {
    /// Returns the records that an erasure takes.
    pub(crate) fn found(&self) -> Vec<Found> {
        let mut found = Vec::new();
        for (partition, searched) in (0..).zip(&self.partitions) {
            for (stored, hit) in searched.erased_hits() {
                found.push(Found {
                    key: self.keys[hit.key].clone(),
                    stored: Key::bytes(stored),
                    form: hit.form.clone(),
                    partition,
                    records: hit.records,
                });
            }
        }
        found
    }

    /// Names the dead letters of other topics that stay.
    pub(crate) fn foreign_letters(&self) -> Vec<String> {
        self.partitions.iter().filter_map(|partition| partition.left.as_ref()?.foreign.clone()).collect()
    }

    /// Returns why some records could not be examined or must stay, if another request or user could erase them.
    pub(crate) fn gap(&self) -> Option<Error> {
        self.partitions.iter().enumerate().find_map(|(number, partition)| gap_in(number, partition))
    }

    /// Says that the topic has keys which seem to have a schema, but not one of this registry.
    pub(crate) fn undecoded(&self) -> Option<String> {
        if self.partitions.iter().all(|partition| partition.undecoded.is_none()) {
            return None;
        }
        Some(format!(
            "{} has keys that name a schema but cannot be decoded; use the registry of their producer, or give the \
             key's bytes in base64",
            self.topic.topic()
        ))
    }

    /// Names a stored key that is similar to a named one. The sentence has both keys.
    pub(crate) fn similar(&self) -> Option<String> {
        let (index, text) = self.partitions.iter().find_map(|partition| partition.similar.first_key_value())?;
        let topic = self.topic.topic();
        let named = &self.keys[*index];
        let stored = Key::text(text);
        Some(format!(
            "{topic} keeps keys that are similar to `{named}`, such as `{stored}`; to erase one, name it as shown"
        ))
    }
}

fn gap_in(number: usize, partition: &Partition) -> Option<Error> {
    if let Some(damage) = &partition.damage {
        let message = format!("partition {number} was not searched to its end: {}", damage.message());
        return Some(error(Code::StorageFailed, message));
    }
    if let Some(refusal) = partition.left.as_ref().and_then(|left| left.error.as_ref()) {
        return Some(refusal.clone());
    }
    if partition.is_unread {
        let message = "this user may not read the topic, so only the usual encodings of a key are found, and others stay; \
                       allow `read` on it, or give the key's bytes in base64";
        return Some(error(Code::PermissionDenied, message));
    }

    let why = partition.undecoded.as_ref()?;
    let code = match why.kind() {
        ErrorKind::Denied => Code::PermissionDenied,
        _ if why.is_outage() => Code::TimedOut,
        // No other request would decode these keys, so they are only a doubt.
        _ => return None,
    };
    Some(error(code, format!("keys with a schema could not be decoded, so their records stay: {why}")))
}
