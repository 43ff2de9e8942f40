//! All that is needed to carry out a plan, as a text: `base64url( protobuf | CRC-32 )`.
//!
//! A ticket is not signed: it grants nothing.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use prost::Message;
use serde::{Serialize, Serializer};

use super::{PartitionChoice, invalid};
use crate::error::{Error, Result};

/// Age at which a ticket expires. By default, partitions remember its producer for twice as long.
pub(super) const HOURS_MAX: i64 = 12;
/// A placement is stored as its index here.
const PLACEMENTS: [PartitionChoice; 3] = [PartitionChoice::Auto, PartitionChoice::Keep, PartitionChoice::Key];

/// Stands for the records of one [`ResendPlan`](super::ResendPlan). Its text can be given to another process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket(pub(super) Fields);

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Fields {
    /// Milliseconds since 1970.
    #[prost(int64, tag = "1")]
    pub(super) planned_at: i64,
    #[prost(string, tag = "2")]
    pub(super) topic: String,
    #[prost(string, tag = "3")]
    pub(super) to: String,
    #[prost(message, repeated, tag = "4")]
    pub(super) spans: Vec<Span>,
    #[prost(string, tag = "5")]
    pub(super) criteria: String,
    #[prost(uint32, tag = "6")]
    pub(super) placement: u32,
    /// Covers both topics' ids, and the offset and new partition of each record.
    #[prost(fixed32, tag = "7")]
    pub(super) digest: u32,
    #[prost(int64, tag = "8")]
    pub(super) producer_id: i64,
    #[prost(int32, tag = "9")]
    pub(super) producer_epoch: i32,
    /// Size at which a batch is full. Every attempt must cut the same batches.
    #[prost(uint32, tag = "10")]
    pub(super) batch_bytes: u32,
}

/// The offsets `start..end` of a partition.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Span {
    #[prost(int32, tag = "1")]
    pub(super) partition: i32,
    #[prost(int64, tag = "2")]
    pub(super) start: i64,
    #[prost(int64, tag = "3")]
    pub(super) end: i64,
}

impl Ticket {
    /// Returns the topic whose records are sent.
    pub fn topic(&self) -> &str {
        &self.0.topic
    }

    /// Returns the target.
    pub fn to(&self) -> &str {
        &self.0.to
    }

    /// Returns the text that was given to [`Resend::criteria`](super::Resend::criteria).
    pub fn criteria(&self) -> &str {
        &self.0.criteria
    }
}

impl Fields {
    pub(super) fn number_of(placement: PartitionChoice) -> u32 {
        PLACEMENTS.iter().position(|it| *it == placement).expect("every placement is listed") as u32
    }

    pub(super) fn chosen_placement(&self) -> PartitionChoice {
        PLACEMENTS[self.placement as usize]
    }

    pub(super) fn has_expired(&self, now_ms: i64) -> bool {
        now_ms.saturating_sub(self.planned_at) > HOURS_MAX * 3_600_000
    }

    fn is_valid(&self) -> bool {
        (self.placement as usize) < PLACEMENTS.len()
            && self.producer_id >= 0
            && self.spans.iter().all(|span| (0..span.end).contains(&span.start))
    }
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.0.encode_to_vec();
        bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
        f.write_str(&BASE64.encode(bytes))
    }
}

impl FromStr for Ticket {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let bytes = BASE64.decode(text).unwrap_or_default();
        let intact = bytes.split_last_chunk().filter(|(body, sum)| crc32fast::hash(body) == u32::from_le_bytes(**sum));
        let fields = intact.and_then(|(body, _)| Fields::decode(body).ok()).filter(Fields::is_valid);
        fields.map(Self).ok_or_else(|| invalid("the ticket is damaged; pass it on exactly as a preview gave it".into()))
    }
}

impl Serialize for Ticket {
    fn serialize<S: Serializer>(&self, to: S) -> std::result::Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_is_read_back_unless_it_is_changed_cut_or_invalid() {
        let spans = vec![Span { partition: 2, start: 5, end: 9 }];
        let fields = Fields { planned_at: 7, criteria: "ä".into(), placement: 2, spans, ..Fields::default() };
        let text = Ticket(fields.clone()).to_string();
        assert_eq!(text.parse().ok(), Some(Ticket(fields.clone())));
        for at in 0..text.len() {
            let other = if text[at..].starts_with('A') { 'B' } else { 'A' };
            assert!(format!("{}{other}{}", &text[..at], &text[at + 1..]).parse::<Ticket>().is_err(), "{at}");
            assert!(text[..at].parse::<Ticket>().is_err(), "{at}");
        }
        for invalid in [Fields { placement: 3, ..fields.clone() }, Fields { producer_id: -1, ..fields.clone() }] {
            assert!(Ticket(invalid).to_string().parse::<Ticket>().is_err());
        }
        assert_eq!([43_200_007, 43_200_008].map(|now| fields.has_expired(now)), [false, true]);
    }
}
