//! Requests: writes that any process may repeat, and that a partition stores only once.
//!
//! A batch of a request uses the fields of a producer, so that replicas recognize it by its header alone:
//!
//! | field | has |
//! |---|---|
//! | producer id | the request's id |
//! | producer epoch | the fingerprint of its records. It is below -1, which no producer's epoch is |
//! | base sequence | the number of its records for this partition that come before the batch |

use crate::ids::{ProducerEpoch, ProducerId};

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
