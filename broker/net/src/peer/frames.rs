//! Links that carry Raft messages in plain frames, without HTTP/2. They share the peer port with gRPC.
//!
//! ```text
//!   sender:    | preface, with the link's number | hello  | messages or signs of life ...        |
//!   receiver:  | preface, with a number of links | answer | signs of life ... | answer with error |
//!
//!   preface:   | F5 "flow" 00 01 | number |
//!   frame:     | kind | length, 4, big-endian | content |
//! ```
//!
//! The contents are those of the gRPC streams: `StreamMessage` from the sender, and `StreamAnswer` from the receiver.
//! The sender waits for the first answer, which accepts or refuses the link.
//!
//! Reading order: `reader` and `writer` (bytes), `pulse` (dead links), `outlet` and `outgoing` (the sender), `incoming`
//! (the receiver).

pub(super) mod incoming;
pub(super) mod outgoing;
pub(super) mod outlet;
mod pulse;
pub(super) mod reader;
mod writer;

/// First byte of a link. It begins neither TLS, nor HTTP, nor a request of Kafka's protocol.
pub(super) const FIRST_BYTE: u8 = 0xf5;
/// Beginning of what each side sends. The last two bytes are the version of the format.
const MAGIC: [u8; 7] = [FIRST_BYTE, b'f', b'l', b'o', b'w', 0, 1];
const PREFACE_BYTES: usize = MAGIC.len() + 1;

/// Kind of a frame with a protobuf message. Its prefix is the same as gRPC's.
const MESSAGE: u8 = 0;
/// Kind of an empty frame that only shows that the link works.
const SIGN_OF_LIFE: u8 = 1;

/// Returns a preface. The sender's `number` is 0 for votes, and counts the links for appends from 1. The receiver's is
/// how many links for appends it can make use of.
pub(super) fn preface(number: u8) -> [u8; PREFACE_BYTES] {
    let mut preface = [number; PREFACE_BYTES];
    preface[..MAGIC.len()].copy_from_slice(&MAGIC);
    preface
}

/// Returns the number in a preface; `None` if the bytes are no preface.
fn number_in(preface: [u8; PREFACE_BYTES]) -> Option<u8> {
    let [magic @ .., number] = preface;
    (magic == MAGIC).then_some(number)
}
