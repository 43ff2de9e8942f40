//! Translates the acknowledgements of `ShareFetch` and `ShareAcknowledge` to settlements, and their results back.

use std::collections::BTreeMap;

use flowstone_coordination::metadata::queues::Queue;
use flowstone_kafka::messages::{AcknowledgementBatch, ShareTopic};
use flowstone_kafka::{ApiKey, ErrorCode as Code};
use flowstone_protocol::{Offset, TopicPartition};
use flowstone_queues::{Outcome, Settlement};

use super::partitions::{faults, partition_of};
use super::refusals::Refused;
use crate::call::Call;
use crate::errors::code;
use crate::share::worker::{Collected, Wanted, Worker};

// Types of acknowledgements in Kafka's protocol.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

/// The result of each partition's acknowledgements.
pub(super) type Results = BTreeMap<TopicPartition, Refused>;

/// The acknowledgements of one request.
pub(super) struct Acknowledgements {
    valid: Vec<(TopicPartition, Vec<Settlement>)>,
    refused: Results,
}

impl Acknowledgements {
    /// Checks the acknowledgements in `topics`. `may_renew` is the request's `is_renew_ack`.
    pub(super) fn parse(call: &Call, queue: Option<&Queue>, topics: &[ShareTopic], may_renew: bool) -> Self {
        let mut batches: BTreeMap<_, Vec<&AcknowledgementBatch>> = BTreeMap::new();
        for topic in topics {
            for partition in topic.partitions.iter().filter(|it| !it.acknowledgement_batches.is_empty()) {
                let tp = partition_of(topic.topic_id, partition.partition_index);
                batches.entry(tp).or_default().extend(&partition.acknowledgement_batches);
            }
        }
        let (mut valid, mut refused) = (Vec::new(), faults(call, queue, &mut batches.keys()));
        batches.retain(|tp, _| !refused.contains_key(tp));
        for (tp, batches) in batches {
            match settlements(&batches, may_renew) {
                Ok(settlements) => valid.push((tp, settlements)),
                Err(mistake) => {
                    refused.insert(tp, Refused::invalid(mistake));
                }
            }
        }
        Self { valid, refused }
    }

    /// Takes releases for interruptions if the request `closes` its session. A closing client may release all records
    /// that it has not run, and these have not failed.
    pub(super) fn closing(mut self, closes: bool) -> Self {
        let settlements = self.valid.iter_mut().filter(|_| closes).flat_map(|(_, settlements)| settlements);
        for released in settlements.filter(|it| matches!(it.outcome, Outcome::Release(_))) {
            released.outcome = Outcome::Interrupt;
        }
        self
    }

    /// Settles the records, and waits for further ones if they are `wanted`. A session without a worker has no locks.
    pub(super) async fn exchange(self, worker: Option<&mut Worker>, wanted: Option<Wanted>) -> (Results, Collected) {
        let Self { valid, refused: mut results } = self;
        let Some(worker) = worker else {
            let refused = Refused::new(Code::INVALID_RECORD_STATE, "the share session has no locked records");
            results.extend(valid.into_iter().map(|(tp, _)| (tp, refused.clone())));
            return (results, Collected::default());
        };
        let mut collected = worker.exchange(valid, wanted).await;
        for (tp, result) in std::mem::take(&mut collected.settled) {
            // In `ShareFetch` too, this field has the codes of `ShareAcknowledge`.
            let refused =
                result.err().map(|error| Refused::new(code(ApiKey::ShareAcknowledge, 1, &error), error.message));
            results.insert(tp, refused.unwrap_or_default());
        }
        (results, collected)
    }
}

/// Returns the settlements of one partition's batches, or what is wrong with them.
fn settlements(batches: &[&AcknowledgementBatch], may_renew: bool) -> Result<Vec<Settlement>, &'static str> {
    let (mut settlements, mut last) = (Vec::new(), -1);
    for AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types } in batches {
        if *first_offset <= last || last_offset < first_offset {
            return Err("the acknowledged offsets must ascend from 0 or more, and must not overlap");
        }
        let (mut first, offsets) = (Offset::new(*first_offset), last_offset.abs_diff(*first_offset) + 1);
        if types.len() != 1 && types.len() as u64 != offsets {
            return Err("a batch of acknowledgements must have one type, or one for each offset");
        }
        let mut runs = types.chunk_by(|a, b| a == b).peekable();
        while let Some(run) = runs.next() {
            let count = if types.len() == 1 { offsets } else { run.len() as u64 };
            settlements.push(Settlement { first, count, lock: None, outcome: outcome(run[0], may_renew)? });
            // The last run may end at the highest offset.
            if runs.peek().is_some() {
                first = first.plus(run.len() as i64);
            }
        }
        last = *last_offset;
    }
    Ok(settlements)
}

fn outcome(acknowledge_type: i8, may_renew: bool) -> Result<Outcome, &'static str> {
    Ok(match acknowledge_type {
        // Only offsets with records are locked, so the client has failed to read this one.
        GAP => Outcome::Reject("the Kafka client found no record at this offset".to_owned()),
        ACCEPT => Outcome::Accept,
        RELEASE => Outcome::Release(None),
        REJECT => Outcome::Reject(String::new()),
        RENEW if may_renew => Outcome::Renew,
        RENEW => return Err("a request that renews locks must set `IsRenewAck`, which needs version 2"),
        _ => return Err("the type of an acknowledgement is unknown"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses batches of (first offset, last offset, types) to (first offset, count, outcome).
    fn parsed(batches: &[(i64, i64, &[i8])]) -> Option<Vec<(i64, u64, Outcome)>> {
        let batch = |&(first_offset, last_offset, types): &(i64, i64, &[i8])| AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: types.to_vec(),
        };
        let batches: Vec<_> = batches.iter().map(batch).collect();
        let settlements = settlements(&batches.iter().collect::<Vec<_>>(), false).ok()?;
        Some(settlements.into_iter().map(|it| (it.first.get(), it.count, it.outcome)).collect())
    }

    #[test]
    fn equal_types_in_a_row_become_one_settlement() {
        let expected = [(3, 2, Outcome::Accept), (5, 1, Outcome::Release(None)), (9, 4, Outcome::Accept)];
        assert_eq!(parsed(&[(3, 5, &[1, 1, 2]), (9, 12, &[1])]), Some(expected.into()));
    }

    #[test]
    fn batches_are_refused_or_cover_exactly_their_offsets() {
        let offsets = [i64::MIN, -1, 0, 1, 2, i64::MAX - 1, i64::MAX];
        let types: [&[i8]; 8] = [&[], &[1], &[0, 3], &[2, 2], &[1, 2, 1], &[4], &[5], &[-1]];
        let pairs = offsets.iter().flat_map(|first| offsets.map(|last| (*first, last)));
        for ((first, last), types) in pairs.flat_map(|pair| types.map(|types| (pair, types))) {
            let count = i128::from(last) - i128::from(first) + 1;
            let fits = first >= 0 && count > 0 && (types.len() == 1 || types.len() as i128 == count);
            let is_valid = fits && types.iter().all(|it| (0..=3).contains(it));
            let covered = parsed(&[(first, last, types)]).map(|all| (all[0].0, all.iter().map(|it| it.1).sum::<u64>()));
            assert_eq!(covered, is_valid.then_some((first, count as u64)), "{first} {last} {types:?}");
            assert_eq!(parsed(&[(first, last, types), (last, last, &[1])]), None, "overlap at {last}");
        }
    }
}
