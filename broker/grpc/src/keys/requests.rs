//! Decodes the requests of an `Exchange` call, after counting their parts.

use bytes::buf::Chain;
use bytes::{Buf, Bytes};
use flowstone_api::ErrorStatus;
use flowstone_protocol::{Error, ErrorCode, pb};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use tonic::Status;

use crate::stream_requests::FromWire;

/// Most events and headers of one append. An empty one has 2 bytes in a request, and about 70 once it is decoded.
const PARTS_MAX: usize = 1 << 16;
/// Field numbers of `KeyRequest.append`, `Append.events` and `KeyEvent.headers`.
const PARTS_PATH: [u32; 3] = [7, 2, 2];

/// A request, and its size on the wire.
#[derive(Debug)]
pub(super) struct Received {
    pub(super) request: pb::KeyRequest,
    pub(super) bytes: usize,
}

impl FromWire for Received {
    fn from_wire(mut message: Chain<Bytes, Bytes>) -> Result<Self, Status> {
        let malformed = |error: DecodeError| Status::internal(error.to_string());
        let bytes = message.remaining();
        let message = message.copy_to_bytes(bytes);
        // The append itself counts as a part.
        if bytes > 2 * PARTS_MAX && count(&message, &PARTS_PATH).map_err(malformed)? > 1 + PARTS_MAX {
            let text = format!("an append has more than {PARTS_MAX} events and headers; send fewer");
            return Err(Error::new(ErrorCode::MessageTooLarge, text).to_status());
        }
        Ok(Self { request: pb::KeyRequest::decode(message).map_err(malformed)?, bytes })
    }
}

/// Counts the fields of `message` with the first number of `path`, their fields with the second number, and so on.
fn count(mut message: &[u8], path: &[u32]) -> Result<usize, DecodeError> {
    let Some((wanted, inner)) = path.split_first() else { return Ok(0) };
    let mut parts = 0;
    while !message.is_empty() {
        let (number, wire_type) = decode_key(&mut message)?;
        let mut field = message;
        skip_field(wire_type, number, &mut message, DecodeContext::default())?;
        if number == *wanted && wire_type == WireType::LengthDelimited {
            decode_varint(&mut field)?;
            parts += 1 + count(&field[..field.len() - message.len()], inner)?;
        }
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::pb::key_request::{Append, Call};

    use super::*;

    fn wire(events: usize, headers: usize) -> Vec<u8> {
        let event = pb::KeyEvent { headers: vec![pb::KeyHeader::default(); headers], ..Default::default() };
        let call = Some(Call::Append(Append { events: vec![event; events], ..Default::default() }));
        pb::KeyRequest { key: "ada".into(), call, ..Default::default() }.encode_to_vec()
    }

    #[test]
    fn append_with_too_many_parts_is_refused() {
        for (events, headers, is_taken) in [(PARTS_MAX, 0, true), (PARTS_MAX + 1, 0, false), (2, PARTS_MAX / 2, false)]
        {
            let received = Received::from_wire(Bytes::from(wire(events, headers)).chain(Bytes::new()));
            let refusal = received.err().and_then(|status| Error::from_status(&status)).map(|error| error.code);
            assert_eq!(refusal, (!is_taken).then_some(ErrorCode::MessageTooLarge), "{events} x {headers}");
        }
    }

    #[test]
    fn count_of_a_mutated_request_is_not_below_its_decoded_parts() {
        let valid = wire(3, 2);
        for (at, byte) in (0..valid.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut mutated = valid.clone();
            mutated[at] = byte;
            let counted = count(&mutated, &PARTS_PATH);
            if let Ok(pb::KeyRequest { call: Some(Call::Append(append)), .. }) = pb::KeyRequest::decode(&mutated[..]) {
                let parts: usize = append.events.iter().map(|event| 1 + event.headers.len()).sum();
                assert!(counted.is_ok_and(|counted| counted > parts), "{mutated:?}");
            }
        }
    }
}
