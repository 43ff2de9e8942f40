//! Asks how far the erasures of all topics have got, and writes the receipt.

use bytes::Bytes;
use flowstone_client::Result;
use flowstone_client::keys::ErasureState;
use flowstone_notation::moment::now_ms;

use super::Eraser;
use crate::calls::several;
use crate::deleted::Deleted;
use crate::evidence::{Evidence, Remaining, had_records};
use crate::places;
use crate::receipt::{Place, Receipt, Replica, TopicReceipt};
use crate::scope::Topic;

impl Eraser {
    pub(super) async fn check(&self, may_search: bool) -> Receipt {
        let mut receipt = Receipt::new(self.client.cluster_id(), now_ms(), &self.keys, self.key_file.clone());
        receipt.warnings.extend_from_slice(&self.scope.warnings);

        let questions = self.scope.topics.iter().map(|topic| self.evidence(&topic.name)).collect();
        let answers = several(questions).await;
        // This follows the replicas' answers, so that a topic which is deleted meanwhile is listed.
        let deleted = Deleted::mark(&self.client, &self.scope, true).await;

        let keys: Vec<Bytes> = self.keys.iter().map(|key| key.bytes.clone()).collect();
        for (topic, answer) in self.scope.topics.iter().zip(&answers) {
            if let Ok(evidence) = answer {
                self.add_topic(&topic.name, evidence, &keys, &mut receipt).await;
            }
        }
        for name in self.scope.gone.iter().chain(&self.scope.gone_letters) {
            let copies = self.client.mirrors().erasing().copies_of_gone(name, &keys).await;
            places::add_copies(&self.scope, name, copies, &mut receipt);
        }

        // A search reads every topic in full. So it waits until there is an erasure, and all replicas are done.
        let are_replicas_done = answers.iter().flatten().all(|evidence| evidence.awaited().is_none());
        let searches = may_search && receipt.has_erasure() && are_replicas_done;
        for (topic, answer) in self.scope.topics.iter().zip(answers) {
            let checked = match answer {
                Ok(evidence) if searches => self.search_remaining(topic, &evidence, &mut receipt).await.map(Some),
                Ok(_) => Ok(None),
                Err(error) => Err(deleted.explain(&topic.name, error)),
            };
            receipt.topics.push(self.topic_receipt(&topic.name, checked));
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

    /// Adds the replicas, the copies and the tables of a living topic.
    async fn add_topic(&self, topic: &str, evidence: &Evidence, keys: &[Bytes], receipt: &mut Receipt) {
        add_evidence(topic, evidence, receipt);

        let copies = places::copies_of(&self.client, topic, evidence, keys).await;
        places::add_copies(&self.scope, topic, copies, receipt);
        receipt.places.extend(places::tables_of(&self.client, topic, evidence).await.places);
    }

    /// Searches a topic for the records that the keys still have.
    async fn search_remaining(&self, topic: &Topic, evidence: &Evidence, receipt: &mut Receipt) -> Result<Remaining> {
        let name = &topic.name;
        let mut search = self.new_search(topic).await;
        self.finish_search(topic, &mut search).await?;

        receipt.warnings.extend(search.foreign_letters());
        if let Some(gap) = search.gap() {
            return Err(gap);
        }

        // The search's own sentence has both keys, and a receipt may have to be without them.
        if search.similar().is_some() {
            receipt.warnings.push(format!("{name} keeps keys that are similar to a named one; a dry run shows one"));
        }
        if let Some(detail) = search.undecoded() {
            receipt.places.push(Place::new(name, "unknown", "keys", ErasureState::Unknown, detail));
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
