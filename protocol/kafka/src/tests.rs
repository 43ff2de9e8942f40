//! Tests of all APIs and versions. They are unit tests because they need the crate's private API list and random
//! message generators.

mod foreign;
mod malformed;
pub(crate) mod random;
mod sharing;

use bytes::{Buf, Bytes};

use crate::Frame;

/// Returns a frame as a broker receives it: in one piece, and without its length.
fn received(mut frame: Frame) -> Bytes {
    assert_eq!(frame.get_i32() as usize, frame.remaining(), "the frame's length");
    frame.copy_to_bytes(frame.remaining())
}
