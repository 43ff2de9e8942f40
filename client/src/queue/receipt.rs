//! The name of one delivery of one record, and the outcomes that it can have.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf, BufMut};
use flowstone_protocol::{PartitionId, TopicId, TopicPartition};

use crate::error::{Error, ErrorCode, Result};

/// First byte of a receipt. It also keeps the text from beginning with `-`, which commands would take for a flag.
const FORMAT: u8 = 1;
/// Size of the format, topic id, partition, offset and lock.
const FIELDS_BYTES: usize = 1 + 16 + 4 + 8 + 8;
const CHECKSUM_BYTES: usize = 3;

/// Names one delivery of one record. It is all that [`Queue::settle`](crate::Queue::settle) needs.
///
/// Its text has 54 letters, digits, `-` and `_`. The text includes a checksum, so parsing refuses a damaged one with
/// `INVALID_REQUEST`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Receipt {
    // In this order, sorting puts the records of one range side by side.
    pub(super) tp: TopicPartition,
    pub(super) lock: u64,
    pub(super) offset: i64,
}

/// What happens to a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The job is done.
    Accept,
    /// The job has failed. It comes again after the queue's back-off, unless this was its last delivery.
    Release,
    /// As `Release`, but with this delay.
    ReleaseAfter(Duration),
    /// The job can never succeed, and becomes a dead letter with this reason. The reason is cut after 256 bytes.
    Reject(String),
    /// The job still runs. Its lock gets its full time again.
    Renew,
    /// The job was never started. It is available at once, and this delivery does not count.
    GiveBack,
    /// The job was cut off, perhaps because of another job. As `Release`, but the job keeps an attempt in which it is
    /// its worker's only one.
    Interrupt,
}

/// What the leader has done with an [`Outcome`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Settled {
    /// The outcome has taken effect.
    Done,
    /// Nothing has changed, because the record was accepted or given up before: with this receipt, or by another
    /// worker.
    AlreadyFinished,
    /// Nothing has changed, because the lock has ended. Another worker has the record, or will get it.
    LockLost,
}

impl Receipt {
    /// Returns the id of the record's topic, as a UUID.
    pub fn topic_id(&self) -> String {
        self.tp.topic.to_string()
    }

    /// Returns the record's partition.
    pub fn partition(&self) -> i32 {
        self.tp.partition.get()
    }

    /// Returns the record's offset.
    pub fn offset(&self) -> i64 {
        self.offset
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::with_capacity(FIELDS_BYTES + CHECKSUM_BYTES);
        bytes.put_u8(FORMAT);
        bytes.put_u128(self.tp.topic.get());
        bytes.put_i32(self.partition());
        bytes.put_i64(self.offset);
        bytes.put_u64(self.lock);
        let checksum = checksum(&bytes);
        bytes.put_slice(&checksum);
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Receipt {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        parse(text).ok_or_else(|| {
            Error::new(ErrorCode::InvalidRequest, "the text is not a job's receipt; pass the receipt on unchanged")
        })
    }
}

fn parse(text: &str) -> Option<Receipt> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (mut fields, sum) = bytes.split_at_checked(FIELDS_BYTES)?;
    if sum != checksum(fields) || fields.get_u8() != FORMAT {
        return None;
    }
    let (topic, partition, offset, lock) = (fields.get_u128(), fields.get_i32(), fields.get_i64(), fields.get_u64());
    let tp = TopicPartition::new(TopicId::new(topic), PartitionId::new(partition));
    (partition >= 0 && offset >= 0).then_some(Receipt { tp, lock, offset })
}

fn checksum(fields: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [_, low @ ..] = crc32fast::hash(fields).to_be_bytes();
    low
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receipt(topic: u128, partition: i32, offset: i64, lock: u64) -> Receipt {
        Receipt { tp: TopicPartition::new(TopicId::new(topic), PartitionId::new(partition)), lock, offset }
    }

    #[test]
    fn text_round_trips_and_begins_with_a_letter() {
        for receipt in [receipt(0, 0, 0, 0), receipt(u128::MAX, i32::MAX, i64::MAX, u64::MAX), receipt(7, 1, 2, 3)] {
            let text = receipt.to_string();
            assert!(text.len() == 54 && text.starts_with('A'), "{text}");
            assert_eq!(text.parse::<Receipt>().unwrap(), receipt);
        }
    }

    #[test]
    fn changed_cut_or_extended_text_is_refused() {
        let text = receipt(0x1234 << 90, 3, 77, 0xfeed).to_string();
        let mut bad = vec![format!("{text}A"), format!("{text}AAAA"), format!("{text}=="), "ä".repeat(27)];
        bad.extend([receipt(1, -1, 0, 0).to_string(), receipt(1, 0, -1, 0).to_string()]);
        for at in 0..text.len() {
            bad.push(text[..at].to_owned());
            bad.extend((' '..='~').map(|other| format!("{}{other}{}", &text[..at], &text[at + 1..])));
        }
        for bad in bad.iter().filter(|bad| **bad != text) {
            assert_eq!(bad.parse::<Receipt>().unwrap_err().code(), ErrorCode::InvalidRequest, "{bad}");
        }
    }
}
