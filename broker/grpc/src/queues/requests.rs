//! Decodes and checks the requests of a `Work` stream.
//!
//! A decoded settlement takes up to thirty times its size on the wire. So a request stays encoded, and each of its
//! `SettleJobs` is decoded when the session has space for it.

use std::time::Duration;

use bytes::buf::Chain;
use bytes::{Buf, Bytes};
use flowstone_broker_node::routing::parse_tp;
use flowstone_broker_queues::accepts::Accepting;
use flowstone_protocol::{Error, ErrorCode, Offset, TopicPartition, pb};
use flowstone_queues::{LockId, OPEN_MAX, Outcome, REASON_BYTES_MAX, Settlement};
use prost::encoding::{DecodeContext, decode_key, message, skip_field};
use prost::{DecodeError, Message};
use tonic::Status;

use crate::stream_requests::FromWire;

/// Field number of `WorkRequest.settles`.
const SETTLES_FIELD: u32 = 2;
/// Maximum number of settlements for one partition in one request. Each open record can be renewed and settled.
const SETTLEMENTS_MAX: usize = 2 * OPEN_MAX;

/// The fields of a `WorkRequest` apart from `settles`.
#[derive(Message)]
pub(super) struct Head {
    #[prost(message, optional, tag = "1")]
    pub(super) join: Option<pb::JoinQueue>,
    #[prost(bool, tag = "3")]
    pub(super) revoke: bool,
    #[prost(uint32, tag = "4")]
    pub(super) credit: u32,
}

/// A `WorkRequest`.
pub(super) struct Received {
    pub(super) head: Head,
    /// The part of the message that may have further `settles`.
    rest: Bytes,
    pub(super) bytes: usize,
}

impl FromWire for Received {
    fn from_wire(mut message: Chain<Bytes, Bytes>) -> Result<Self, Status> {
        let rest = message.copy_to_bytes(message.remaining());
        let head = Head::decode(&rest[..]).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Self { head, bytes: rest.len(), rest })
    }
}

impl Received {
    /// Returns the next of the request's `settles`.
    pub(super) fn next_settle(&mut self) -> Result<Option<pb::SettleJobs>, Error> {
        self.decode_settle().map_err(|error| {
            invalid(format!("a message on this stream is not a WorkRequest: {error}; check how the client encodes it"))
        })
    }

    fn decode_settle(&mut self) -> Result<Option<pb::SettleJobs>, DecodeError> {
        while self.rest.has_remaining() {
            let (field, wire_type) = decode_key(&mut self.rest)?;
            if field == SETTLES_FIELD {
                let mut settle = pb::SettleJobs::default();
                message::merge(wire_type, &mut settle, &mut self.rest, DecodeContext::default())?;
                return Ok(Some(settle));
            }
            skip_field(wire_type, field, &mut self.rest, DecodeContext::default())?;
        }
        Ok(None)
    }
}

/// Checks a request to settle jobs, and returns its partition and its settlements. `accepting` is its transaction.
pub(super) fn settlements(
    settle: &pb::SettleJobs,
    accepting: Option<&Accepting>,
) -> Result<(TopicPartition, Vec<Settlement>), Error> {
    let (tp, count) = (parse_tp(&settle.topic_id, settle.partition)?, settle.settlements.len());
    if count > SETTLEMENTS_MAX {
        return Err(invalid(format!("a request has {count} settlements, more than {SETTLEMENTS_MAX}; split it")));
    }
    Ok((tp, settle.settlements.iter().map(|it| settlement(it, accepting)).collect::<Result<_, _>>()?))
}

fn settlement(it: &pb::JobSettlement, accepting: Option<&Accepting>) -> Result<Settlement, Error> {
    let mixed = || invalid("a request must have `transaction` exactly if all its outcomes are ACCEPT_IN_TRANSACTION");
    let outcome = match pb::JobOutcome::try_from(it.outcome) {
        Ok(pb::JobOutcome::AcceptInTransaction) => accepting.ok_or_else(mixed)?.outcome(),
        _ if accepting.is_some() => return Err(mixed()),
        Ok(pb::JobOutcome::Accept) => Outcome::Accept,
        Ok(pb::JobOutcome::Release) if it.is_interrupted => Outcome::Interrupt,
        Ok(pb::JobOutcome::Release) => Outcome::Release(it.delay_ms.map(Duration::from_millis)),
        Ok(pb::JobOutcome::Reject) => {
            Outcome::Reject(it.reason[..it.reason.floor_char_boundary(REASON_BYTES_MAX)].to_owned())
        }
        Ok(pb::JobOutcome::Renew) => Outcome::Renew,
        Ok(pb::JobOutcome::GiveBack) => Outcome::GiveBack,
        Ok(pb::JobOutcome::Unspecified) | Err(_) => {
            let message = format!("the outcome {} is not known; use a value of `JobOutcome`", it.outcome);
            return Err(invalid(message));
        }
    };
    Ok(Settlement { first: Offset::new(it.first), count: it.count.into(), lock: Some(LockId(it.lock)), outcome })
}

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidRequest, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a message as a session does.
    fn in_parts(wire: &[u8]) -> Option<pb::WorkRequest> {
        let mut received = Received::from_wire(Bytes::copy_from_slice(wire).chain(Bytes::new())).ok()?;
        let settles = std::iter::from_fn(|| received.next_settle().transpose()).collect::<Result<_, _>>().ok()?;
        let Head { join, revoke, credit } = received.head;
        Some(pb::WorkRequest { join, settles, revoke, credit })
    }

    #[test]
    fn request_with_any_changed_byte_decodes_as_in_the_generated_code() {
        let settlement = pb::JobSettlement {
            first: 7,
            count: 2,
            lock: 9,
            outcome: 3,
            delay_ms: Some(1),
            reason: "no".into(),
            is_interrupted: true,
        };
        let settle = pb::SettleJobs {
            request_id: 1,
            topic_id: vec![1; 16].into(),
            partition: 2,
            settlements: vec![settlement; 2],
            transaction: None,
        };
        let join = Some(pb::JoinQueue { queue: "mail".into(), worker_name: "w".into(), only_settles: true });
        let request = pb::WorkRequest { join, settles: vec![settle; 2], revoke: true, credit: 300 };
        let wire = request.encode_to_vec();
        assert_eq!(in_parts(&wire), Some(request));
        for at in 0..wire.len() {
            assert_eq!(in_parts(&wire[..at]), pb::WorkRequest::decode(&wire[..at]).ok(), "cut at {at}");
            for byte in 0..=u8::MAX {
                let mut changed = wire.clone();
                changed[at] = byte;
                assert_eq!(in_parts(&changed), pb::WorkRequest::decode(&changed[..]).ok(), "{byte} at {at}");
            }
        }
    }
}
