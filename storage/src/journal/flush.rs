//! One flush of the journal: it claims room in a file, and then writes and flushes its entries.
//!
//! Flushes that overlap use different files. The system flushes a file as a whole, so they would otherwise wait for
//! each other's pages, and one could receive the write error of another.

use super::files::{NoRoom, Room};
use super::{Append, Journal};
use crate::testing::injected_bugs::{Bug, is_injected};

/// Room for the entries of one flush. No other flush uses its file until [`Journal::write`] has returned.
#[derive(Debug)]
pub(crate) struct Claim {
    room: Room,
    /// Number of appends that fit.
    pub(crate) count: usize,
    bytes: u64,
}

impl Journal {
    /// Claims room for as many of the first `appends` as fit into one file. Does not wait for the disk.
    pub(crate) fn claim<'a>(&self, appends: impl Iterator<Item = &'a Append>) -> Result<Claim, NoRoom> {
        let mut sizes = appends.map(|append| append.entry().stored_bytes());
        let first = sizes.next().ok_or(NoRoom::Full)?;
        let room = self.state().files.claim(first)?;
        let mut claim = Claim { room, count: 1, bytes: first };
        for bytes in sizes {
            if claim.bytes + bytes > claim.room.bytes {
                break;
            }
            (claim.count, claim.bytes) = (claim.count + 1, claim.bytes + bytes);
        }
        Ok(claim)
    }

    /// Writes and flushes the `appends` for which room was claimed. Returns whether they are durable. If not, their
    /// segments must be flushed.
    pub(crate) fn write<'a>(&self, claim: Claim, appends: impl Iterator<Item = &'a Append> + Clone) -> bool {
        let Claim { room, count, bytes } = claim;
        let mut entries = Vec::with_capacity(bytes as usize);
        appends.clone().for_each(|append| append.entry().encode(&mut entries));
        assert_eq!(entries.len() as u64, bytes, "the room was claimed for other entries");
        let flushed = room.file.write_at(&entries, room.position).and_then(|()| room.file.sync_data_first());
        let mut state = self.state();
        if !state.files.is_current(room.number) {
            // A renewal has retired the file meanwhile, and may have removed it.
            return is_injected(Bug::TrustRetiredJournal);
        }
        if let Err(error) = flushed
            && !is_injected(Bug::IgnoreFailedJournal)
        {
            state.files.abandon(room.number);
            state.metrics.failures += 1;
            drop(state);
            tracing::warn!(
                path = %self.file_path(room.number).display(), %error,
                "cannot write to the journal: the waiting logs are flushed one by one, and another file is used"
            );
            return false;
        }
        state.files.written(&room, bytes, appends.map(|append| (&append.segment, append.entry().end())));
        state.metrics.flushes += 1;
        state.metrics.overlaps += u64::from(room.overlaps);
        state.metrics.entries += count as u64;
        true
    }

    /// Counts flushes of logs that were meant for the journal, and that it could not take.
    pub(crate) fn note_refused(&self, count: usize) {
        self.state().metrics.refusals += count as u64;
    }
}
