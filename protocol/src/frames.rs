//! Minimum size of HTTP/2 frames for gRPC messages.
//!
//! Brokers and clients use the HTTP/2 library `h2`. That library penalizes small frames: each unread DATA frame of `n <
//! 256` bytes adds `256 - n` to a counter of the connection. Once the counter exceeds half of the connection's
//! flow-control window, `h2` closes the connection with `too_many_data_frames`.
//!
//! Flow control must stop a fast sender before that happens. With frames of `n` bytes, flow control stops the sender
//! after `window / n` unread frames. The counter then stays below half of the window if `256 - n <= n / 2`.
//!
//! Frames that are too small for this condition are padded. The frame's last message gets an extra protobuf field that
//! no message type defines, so readers skip it.

use prost::bytes::{BufMut, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint};

/// Size in bytes below which the `h2` library counts an HTTP/2 DATA frame as small. If a connection has too many small
/// unread frames, `h2` closes it with `too_many_data_frames`.
const CHARGED_BELOW: usize = 256;
/// Size in bytes to which a smaller HTTP/2 DATA frame is padded if more frames may follow it. The `h2` library closes a
/// connection that has too many small unread frames.
pub const FRAME_BYTES_MIN: usize = 171;
/// Protobuf field number of the padding. It is reserved in all messages that may be padded.
const FILLER_FIELD: u32 = 15;
/// Size in bytes of the prefix of a gRPC message: a flag and the length.
pub const PREFIX_BYTES: usize = 5;

const _: () = assert!(CHARGED_BELOW - FRAME_BYTES_MIN <= FRAME_BYTES_MIN / 2);

/// Pads an HTTP/2 DATA frame to [`FRAME_BYTES_MIN`] by adding an unused field to its last gRPC message. `last` is the
/// position in the frame at which that message's gRPC prefix begins.
///
/// # Panics
/// If there is no complete prefix at `last`.
pub fn fill_frame(frame: &mut BytesMut, last: usize) {
    // The number and length of the field take up to three bytes.
    let Some(missing) = FRAME_BYTES_MIN.checked_sub(frame.len()).filter(|missing| *missing > 0) else { return };
    let filler = missing.saturating_sub(2);
    encode_key(FILLER_FIELD, WireType::LengthDelimited, frame);
    encode_varint(filler as u64, frame);
    frame.put_bytes(0, filler);
    // The frame is short, so its length fits into 32 bits.
    let length = (frame.len() - last - PREFIX_BYTES) as u32;
    frame[last + 1..last + PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::pb;

    #[test]
    fn padded_frame_has_minimum_size_and_same_messages() {
        for bytes in 0..2 * FRAME_BYTES_MIN {
            let message = pb::ProduceRequest { request_id: 1, batch: vec![7; bytes].into(), ..Default::default() };
            let mut frame = BytesMut::new();
            let mut last = 0;
            for _ in 0..2 {
                last = frame.len();
                frame.put_u8(0);
                frame.put_u32(message.encoded_len() as u32);
                message.encode(&mut frame).expect("room");
            }
            let before = frame.len();
            fill_frame(&mut frame, last);
            assert!(frame.len() >= FRAME_BYTES_MIN && frame.len() <= before.max(FRAME_BYTES_MIN + 2), "{bytes}");
            let (mut rest, mut read) = (&frame[..], 0);
            while !rest.is_empty() {
                let length = u32::from_be_bytes([rest[1], rest[2], rest[3], rest[4]]) as usize;
                assert_eq!(pb::ProduceRequest::decode(&rest[PREFIX_BYTES..PREFIX_BYTES + length]), Ok(message.clone()));
                rest = &rest[PREFIX_BYTES + length..];
                read += 1;
            }
            assert_eq!(read, 2);
        }
    }
}
