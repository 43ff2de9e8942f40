//! Fuzz targets: functions that accept arbitrary bytes and must not panic. The crate in `tests/fuzz` runs them with
//! libFuzzer, and a test runs them on the inputs in `tests/fuzz/corpus`.

use bytes::{Buf, BufMut};
use flowstone_replication::GroupMessage;

use super::frames::reader::{Next, Reader};
use super::wire::{self, PREFIX_BYTES};

/// A fuzz target. It panics if it finds a defect.
pub type Target = fn(&[u8]);

/// The fuzz targets by name. The folder with a target's corpus has the same name.
pub const TARGETS: [(&str, Target); 1] = [("peer_frames", peer_frames)];

const FRAME_BYTES_MAX: usize = 1 << 20;

/// Reads the frames of a link between brokers. The result must not depend on how the bytes arrive, and the messages
/// must be the same after they were encoded and decoded again.
pub fn peer_frames(data: &[u8]) {
    let whole = read_frames(data, usize::MAX);
    let shown = format!("{whole:?}");
    for piece_bytes in [1, 7, 4_000] {
        assert_eq!(format!("{:?}", read_frames(data, piece_bytes)), shown, "in pieces of {piece_bytes} bytes");
    }
    for messages in whole.iter().flatten() {
        let mut encoded = wire::encode(messages);
        encoded.advance(PREFIX_BYTES);
        let again = wire::decode(encoded).expect("what was encoded can be decoded");
        assert_eq!(format!("{:?}", again.messages), format!("{messages:?}"));
    }
}

/// Returns the messages of each complete frame, up to the first frame that is refused.
pub(super) fn read_frames(mut data: &[u8], piece_bytes: usize) -> Vec<Result<Vec<GroupMessage>, String>> {
    let (mut reader, mut frames) = (Reader::new(), Vec::new());
    while frames.last().is_none_or(Result::is_ok) {
        let decoded = match reader.take(FRAME_BYTES_MAX) {
            Ok(Next::SignOfLife) => continue,
            Ok(Next::Small(content)) => wire::decode(content).map_err(|error| error.to_string()),
            Ok(Next::Large(content)) => wire::decode(content).map_err(|error| error.to_string()),
            Ok(Next::NeedsSpace(bytes)) => {
                reader.begin_large(bytes);
                continue;
            }
            Ok(Next::NeedsBytes) if data.is_empty() => break,
            Ok(Next::NeedsBytes) => {
                let mut room = reader.room();
                assert!(room.has_remaining_mut(), "the reader needs bytes, but takes none");
                let piece;
                (piece, data) = data.split_at(piece_bytes.min(data.len()).min(room.remaining_mut()));
                room.put_slice(piece);
                continue;
            }
            Err(error) => Err(error.message),
        };
        frames.push(decoded.map(|received| received.messages));
    }
    frames
}
