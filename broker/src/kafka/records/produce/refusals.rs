//! Keeps a transient refusal from turning into a sequence error for the batches that follow it.
//!
//! 1. A partition refuses a batch for now, for example during a leadership transfer.
//! 2. The producer's next batch is already in flight, and leaves a gap in the sequence numbers.
//! 3. After a sequence error, librdkafka starts a new epoch and renumbers the unacknowledged batches of all partitions.
//! 4. If one of those batches was stored, it is now stored twice.
//!
//! So the following batches get the error of the first one, and the client repeats all of them unchanged.

use std::collections::HashMap;

use flowstone_protocol::{Error, ErrorCode, TopicPartition};

/// An idempotent producer has at most five batches of a partition in flight. A gap after those is a real one.
const FOLLOWING_MAX: u8 = 4;
/// Maximum number of partitions whose refusals a connection remembers.
const PARTITIONS_MAX: usize = 4096;

/// The last transient refusal of each partition on one connection, and the number of batches that may still get it.
#[derive(Default)]
pub(super) struct Refusals(HashMap<TopicPartition, (ErrorCode, u8)>);

impl Refusals {
    /// Returns the result to send for a batch. Must be called in the order in which the batches arrived.
    pub(super) fn answer<T>(&mut self, tp: TopicPartition, result: Result<T, Error>) -> Result<T, Error> {
        let earlier = if self.0.is_empty() { None } else { self.0.remove(&tp) };
        let Err(error) = &result else { return result };
        if matches!(error.code, ErrorCode::OutOfOrderSequence | ErrorCode::UnknownProducer) {
            if let Some((code, left @ 1..)) = earlier {
                self.0.insert(tp, (code, left - 1));
                return Err(Error::new(code, "an earlier batch of this partition was refused; send both again"));
            }
        } else if error.is_retriable() && self.0.len() < PARTITIONS_MAX {
            self.0.insert(tp, (error.code, FOLLOWING_MAX));
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::ErrorCode::{BatchTooLarge, NotLeader, OutOfOrderSequence as Gap};
    use flowstone_protocol::{PartitionId, TopicId};

    use super::*;

    fn answers<const N: usize>(results: [(i32, Option<ErrorCode>); N]) -> [Option<ErrorCode>; N] {
        let mut refusals = Refusals::default();
        results.map(|(partition, code)| {
            let tp = TopicPartition { topic: TopicId::from_bytes([1; 16]), partition: PartitionId::new(partition) };
            refusals.answer(tp, code.map_or(Ok(()), |code| Err(Error::new(code, "")))).err().map(|error| error.code)
        })
    }

    #[test]
    fn four_gaps_after_transient_refusal_get_its_code() {
        let results = [NotLeader, Gap, Gap, Gap, Gap, Gap].map(|code| (0, Some(code)));
        assert_eq!(answers(results), [NotLeader, NotLeader, NotLeader, NotLeader, NotLeader, Gap].map(Some));
    }

    #[test]
    fn other_gaps_are_reported() {
        assert_eq!(answers([(0, Some(NotLeader)), (1, Some(Gap))])[1], Some(Gap));
        assert_eq!(answers([(0, Some(BatchTooLarge)), (0, Some(Gap))])[1], Some(Gap));
        assert_eq!(answers([(0, Some(NotLeader)), (0, None), (0, Some(Gap))])[2], Some(Gap));
    }
}
