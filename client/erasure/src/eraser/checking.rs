//! Asks how far the erasures of all topics have got, and writes the receipt.

use bytes::Bytes;
use flowstone_client::Result;
use flowstone_client::keys::ErasureState;
use flowstone_notation::moment::now_ms;
use futures::FutureExt;

use super::Eraser;
use crate::calls::{ask_each, work_on_each};
use crate::deleted::Deleted;
use crate::evidence::{Evidence, Remaining, had_records};
use crate::places;
use crate::receipt::{Place, Receipt, Replica, TopicReceipt};
use crate::scope::Topic;

/// What the search of one topic adds to a receipt.
#[derive(Default)]
struct Notes {
    warnings: Vec<String>,
    places: Vec<Place>,
}

impl Eraser {
    pub(super) async fn check(&self, may_search: bool) -> Receipt {
        let mut receipt = Receipt::new(self.client.cluster_id(), now_ms(), &self.keys, self.key_file.clone());
        receipt.warnings.extend_from_slice(&self.scope.warnings);

        let answers = self.all_evidence().await;
        // This follows the replicas' answers, so that a topic which is deleted meanwhile is listed.
        let deleted = Deleted::mark(&self.client, &self.scope, true).await;

        let keys: Vec<Bytes> = self.keys.iter().map(|key| key.bytes.clone()).collect();
        self.add_topics(&answers, &keys, &mut receipt).await;
        for name in self.scope.gone.iter().chain(&self.scope.gone_letters) {
            let copies = self.client.mirrors().erasing().copies_of_gone(name, &keys).await;
            places::add_copies(&self.scope, name, copies, &mut receipt);
        }

        // A search reads every topic in full. So it waits until there is an erasure, and all replicas are done.
        let are_replicas_done = answers.iter().flatten().all(|evidence| evidence.awaited().is_none());
        let searches = may_search && receipt.has_erasure() && are_replicas_done;
        let mut jobs = Vec::new();
        for (topic, answer) in self.scope.topics.iter().zip(answers) {
            let answer = answer.map_err(|error| deleted.explain(&topic.name, error));
            let job = async move {
                let mut notes = Notes::default();
                let checked = match answer {
                    Ok(evidence) if searches => self.search_remaining(topic, &evidence, &mut notes).await.map(Some),
                    answer => answer.map(|_| None),
                };
                (self.topic_receipt(&topic.name, checked), notes)
            };
            jobs.push(job.boxed());
        }
        for (topic, notes) in work_on_each(jobs).await {
            receipt.topics.push(topic);
            receipt.warnings.extend(notes.warnings);
            receipt.places.extend(notes.places);
        }
        for name in &self.scope.gone {
            receipt.topics.push(self.topic_receipt(name, Ok(None)));
        }
        for (pattern, error) in &self.scope.failed_patterns {
            receipt.topics.push(self.topic_receipt(pattern, Err(error.clone())));
        }

        receipt.places.extend(deleted.places());
        places::add_unreached(&self.scope, &mut receipt);
        receipt.add_up();
        receipt
    }

    /// Asks the replicas of each topic.
    pub(super) async fn all_evidence(&self) -> Vec<Result<Evidence>> {
        let questions = Vec::from_iter(self.scope.topics.iter().map(|topic| self.evidence(&topic.name)));
        ask_each(questions).await
    }

    /// Adds the replicas, the copies and the tables of the topics that have evidence.
    async fn add_topics(&self, answers: &[Result<Evidence>], keys: &[Bytes], receipt: &mut Receipt) {
        let mut jobs = Vec::new();
        for (Topic { name, .. }, answer) in self.scope.topics.iter().zip(answers) {
            let Ok(evidence) = answer else { continue };
            let job = async move {
                let copies = places::copies_of(&self.client, name, evidence, keys).await;
                (name, evidence, copies, places::tables_of(&self.client, name, evidence).await)
            };
            jobs.push(job.boxed());
        }
        for (name, evidence, copies, tables) in work_on_each(jobs).await {
            add_evidence(name, evidence, receipt);
            places::add_copies(&self.scope, name, copies, receipt);
            receipt.places.extend(tables.places);
        }
    }

    /// Searches a topic for the records that the keys still have.
    async fn search_remaining(&self, topic: &Topic, evidence: &Evidence, notes: &mut Notes) -> Result<Remaining> {
        let name = &topic.name;
        let mut search = self.new_search(topic).await;
        self.finish_search(topic, &mut search).await?;

        notes.warnings.extend(search.foreign_letters());
        if let Some(gap) = search.gap() {
            return Err(gap);
        }

        // The search's own sentence has both keys, and a receipt may have to be without them.
        if search.similar().is_some() {
            notes.warnings.push(format!("{name} keeps keys that are similar to a named one; a dry run shows one"));
        }
        if let Some(detail) = search.undecoded() {
            notes.places.push(Place::new(name, "unknown", "keys", ErasureState::Unknown, detail));
        }
        evidence.remaining(&search).await
    }

    fn topic_receipt(&self, topic: &str, checked: Result<Option<Remaining>>) -> TopicReceipt {
        let (remaining, check_error) = match checked {
            Ok(remaining) => (remaining, None),
            Err(error) => (None, Some(error)),
        };
        TopicReceipt {
            topic: topic.to_owned(),
            missed_records: remaining.map(|remaining| remaining.missed),
            newer_records: remaining.map(|remaining| remaining.newer),
            error: self.failed.get(topic).cloned().or(check_error),
        }
    }
}

fn add_evidence(topic: &str, evidence: &Evidence, receipt: &mut Receipt) {
    for (&(_, index), erasure) in &evidence.erasures {
        let key = &mut receipt.keys[index];
        key.had_records |= had_records(erasure);
        key.erased_records = key.erased_records.zip(erasure.records).map(|(sum, records)| sum + records);
        key.erased_at_ms = key.erased_at_ms.max(erasure.begun_at);
        receipt.tombstone_until_ms = receipt.tombstone_until_ms.max(erasure.tombstone_until);
    }

    for state in evidence.replicas.values() {
        receipt.replicas.push(Replica { topic: topic.to_owned(), state: state.clone() });
    }
}
