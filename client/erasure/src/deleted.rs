//! The deleted topics that an erasure covers. It cannot reach their records, so it marks and names them.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::copies::Copies;
use flowstone_client::keys::ErasureState::{Pending, Unknown};
use flowstone_client::{Client, Error, ErrorCode, Result};
use flowstone_protocol::pb;
use futures::FutureExt;

use crate::calls::{ask_each, unknown_topic};
use crate::receipt::{DELETED_TOPIC, Place, sentence};
use crate::scope::Scope;

/// The cluster's answer for each name that a request covers.
pub(crate) struct Deleted(BTreeMap<String, Result<Copies>>);

impl Deleted {
    /// Looks the deleted topics up. Unless `dry_run` is set, only an administrator can bring them back afterwards.
    pub(crate) async fn mark(client: &Client, scope: &Scope, dry_run: bool) -> Self {
        let living = scope.topics.iter().map(|topic| &topic.name);
        let names: BTreeSet<&String> = living.chain(&scope.deleted).chain(&scope.gone).collect();

        let mut calls = Vec::new();
        for name in names {
            let request = pb::MarkDeletedTopicsRequest {
                topic: name.clone(),
                has_dead_letters: scope.has_dead_letters,
                validate_only: dry_run,
            };
            calls.push(async move { (name.clone(), client.mark_deleted_topics(&request).await) }.boxed());
        }
        Self(ask_each(calls).await.into_iter().collect())
    }

    /// Returns why the deleted topics of `name` are unknown, or are not marked.
    pub(crate) fn error(&self, name: &str) -> Option<Error> {
        self.0.get(name)?.as_ref().err().cloned()
    }

    /// Adds the deleted topics of `name` to an `error` that says that there is no such topic.
    pub(crate) fn explain(&self, name: &str, error: Error) -> Error {
        if error.code() != ErrorCode::UnknownTopic {
            return error;
        }
        let Some(Ok(copies)) = self.0.get(name) else { return error };
        let Some(newest) = copies.places.iter().max_by_key(|place| place.until_ms) else { return error };

        unknown_topic(name, format!("{}; {}", error.message(), sentence(newest.until_ms, &newest.detail)))
    }

    /// Returns a place for each deleted topic, and for each name whose deleted topics are unknown.
    pub(crate) fn places(&self) -> Vec<Place> {
        let mut places = Vec::new();
        let mut listed_ids = BTreeSet::new();
        for (name, answer) in &self.0 {
            let copies = match answer {
                Ok(copies) => copies,
                Err(error) => {
                    let detail = format!("deleted topics cannot be listed: {}", error.message());
                    places.push(Place::new(name, "unknown", "deleted topics", Unknown, detail));
                    continue;
                }
            };

            for deleted in &copies.places {
                // Several names can lead to one deleted topic.
                if listed_ids.insert(&deleted.name) {
                    let place = Place::new(name, DELETED_TOPIC, &deleted.name, Pending, deleted.detail.clone());
                    places.push(Place { until_ms: deleted.until_ms, ..place });
                }
            }
        }
        places
    }

    /// Names the deleted topics.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for place in self.places().iter().filter(|place| place.kind == DELETED_TOPIC) {
            warnings.push(sentence(place.until_ms, &place.detail));
        }
        warnings
    }
}
