//! Requests: writes that any process may repeat, and that a partition stores only once.
//!
//! A batch of a request uses the fields of a producer, so that replicas recognize it by its header alone:
//!
//! | field | has |
//! |---|---|
//! | producer id | the request's id |
//! | producer epoch | the fingerprint of its records and their partitions. It is below -1, which no producer's epoch is |
//! | base sequence | the number of its records for this partition that come before the batch |

use crate::ids::{ProducerEpoch, ProducerId};

/// The base sequence of a batch that only asks whether a partition has a request. No such batch can be stored.
///
/// The answer is the offset of the request's first record there, or -1. It is `PRODUCER_FENCED` if the partition has the
/// request with another fingerprint.
pub const QUESTION_SEQUENCE: i32 = i32::MAX;

/// What all attempts of one request have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// A hash of the name that the sender has given to the request.
    pub id: u64,
    /// A hash of its records. It tells a repetition from another request with the same name.
    pub fingerprint: u64,
}

impl Request {
    /// Returns the producer id and epoch of the request's batches.
    pub fn as_producer(self) -> (ProducerId, ProducerEpoch) {
        let fingerprint = (self.fingerprint % i16::MAX as u64) as i16;
        (ProducerId::new((self.id & i64::MAX as u64) as i64), ProducerEpoch::new(-2 - fingerprint))
    }
}
