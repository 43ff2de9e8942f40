//! Fuzz targets: functions that accept arbitrary bytes and must not panic. The crate in `tests/fuzz` runs them with
//! libFuzzer, and a test runs them on the inputs in `tests/fuzz/corpus`.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use flowstone_parcels::{ParcelId, Reference};
use flowstone_protocol::batch::verify_crc;
use flowstone_protocol::{BrokerId, Compression, RecordBatchBuilder, Timestamp};
use flowstone_replication::{GroupMessage, PeerBody};
use flowstone_storage::EntryBody;

use super::frames::reader::{Next, Reader};
use super::references::{ParcelMemory, Parcels};
use super::wire::{self, PREFIX_BYTES};

/// A fuzz target. It panics if it finds a defect.
pub type Target = fn(&[u8]);

/// The fuzz targets by name. The folder with a target's corpus has the same name.
pub const TARGETS: [(&str, Target); 1] = [("peer_frames", peer_frames)];

const FRAME_BYTES_MAX: usize = 1 << 20;

/// Reads the frames of a link between brokers. The result must not depend on how the bytes arrive, and the messages
/// must be the same after they were encoded and decoded again, with references or without. No batch may be damaged or
/// missing, whatever an entry refers to.
pub fn peer_frames(data: &[u8]) {
    let parcels = OneParcel::new().loaded();
    let whole = read_with(&parcels, data, usize::MAX);
    let shown = format!("{whole:?}");
    for piece_bytes in [1, 7, 4_000] {
        assert_eq!(format!("{:?}", read_frames(data, piece_bytes)), shown, "in pieces of {piece_bytes} bytes");
    }
    for messages in whole.iter().flatten() {
        messages.iter().for_each(assert_batches_are_whole);
        for referrer in [None, Some(parcels.referrer(BrokerId::new(1)))] {
            let mut encoded = wire::encode_referring(messages, referrer);
            encoded.advance(PREFIX_BYTES);
            let again = decode(&parcels, encoded).expect("what was encoded can be decoded");
            assert_eq!(format!("{again:?}"), format!("{messages:?}"));
        }
    }
}

fn assert_batches_are_whole(message: &GroupMessage) {
    let PeerBody::Append { entries, .. } = &message.message.body else { return };
    for entry in entries {
        if let EntryBody::Batch(batch) = &entry.body {
            verify_crc(batch).expect("a delivered batch is whole");
        }
    }
}

/// The memory of a broker with one parcel. Its only section has the same batch twice.
#[derive(Clone)]
pub(super) struct OneParcel(pub(super) Bytes);

impl OneParcel {
    pub(super) const ID: ParcelId = ParcelId::new(1 << 64 | 2);

    pub(super) fn new() -> Self {
        let mut batch = RecordBatchBuilder::new(Compression::None);
        batch.append(Timestamp::new(0), None, Some(&[7; 3_000]), []).expect("a small record fits");
        Self(batch.build().repeat(2).into())
    }

    pub(super) fn loaded(self) -> Parcels {
        let parcels = Parcels::default();
        parcels.set(Arc::new(self));
        parcels
    }
}

impl ParcelMemory for OneParcel {
    fn reference(&self, _to: BrokerId, batch: &Bytes) -> Option<Reference> {
        let position = batch.as_ptr().addr().checked_sub(self.0.as_ptr().addr()).filter(|at| *at < self.0.len())?;
        Some(Reference { parcel: Self::ID, section: 0, position: position as u32, length: batch.len() as u32 })
    }

    fn resolve(&self, &Reference { parcel, section, position, length }: &Reference) -> Option<Bytes> {
        let batch = self.0.get(position as usize..)?.get(..length as usize)?;
        (parcel == Self::ID && section == 0).then(|| self.0.slice_ref(batch))
    }
}

fn decode(parcels: &Parcels, content: impl Buf) -> Result<Vec<GroupMessage>, String> {
    let mut received = wire::decode(content).map_err(|error| error.to_string())?;
    parcels.resolve(&mut received.messages, &received.references, FRAME_BYTES_MAX, |_, _| ())?;
    Ok(received.messages)
}

/// Returns the messages of each complete frame, up to the first frame that is refused.
pub(super) fn read_frames(data: &[u8], piece_bytes: usize) -> Vec<Result<Vec<GroupMessage>, String>> {
    read_with(&OneParcel::new().loaded(), data, piece_bytes)
}

fn read_with(parcels: &Parcels, mut data: &[u8], piece_bytes: usize) -> Vec<Result<Vec<GroupMessage>, String>> {
    let (mut reader, mut frames) = (Reader::new(), Vec::new());
    while frames.last().is_none_or(Result::is_ok) {
        let decoded = match reader.take(FRAME_BYTES_MAX) {
            Ok(Next::SignOfLife) => continue,
            Ok(Next::Small(content)) => decode(parcels, content),
            Ok(Next::Large(content)) => decode(parcels, content),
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
        frames.push(decoded);
    }
    frames
}
