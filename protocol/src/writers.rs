//! Who may append to a partition: the payload of [`ControlType::Writers`](crate::ControlType::Writers).

use bytes::Bytes;
use prost::Message;

use crate::batch::BatchError;
use crate::ids::{LeaderEpoch, Offset};
use crate::internal::{WritersEntry, writers_entry};

/// Who may append records to a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writers {
    /// Producers may append, as in an ordinary topic.
    #[default]
    Clients,
    /// Only a copier may append. The partition is a mirror.
    Copier,
    /// The partition is frozen. It takes only the markers of transactions.
    Nobody,
}

/// Who may append to a partition, from one entry of its log on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WritersState {
    /// Who may append.
    pub writers: Writers,
    /// Number of the change in the cluster's metadata that has set `writers`; 0 before the first one. A leader with
    /// outdated metadata has a lower number, and so cannot undo a later change.
    pub version: u64,
    /// Leader epoch that the next copied batches have at their source; [`LeaderEpoch::NONE`] if unknown.
    pub source_epoch: LeaderEpoch,
    /// Number of offsets that the source deleted before they were copied.
    pub skipped_offsets: u64,
    /// Offset after the last of these; 0 if there is none. A repeated request does not count lower offsets again.
    pub skipped_to: Offset,
    /// End of the log at its promotion: the records below it are copies. `None` if no promotion has stored it.
    pub copied_to: Option<Offset>,
    /// Lowest offset of a new record after the promotion. The source is known to have used those below it.
    pub continues_at: Offset,
}

impl Default for WritersState {
    fn default() -> Self {
        Self {
            writers: Writers::Clients,
            version: 0,
            source_epoch: LeaderEpoch::NONE,
            skipped_offsets: 0,
            skipped_to: Offset::ZERO,
            copied_to: None,
            continues_at: Offset::ZERO,
        }
    }
}

impl WritersState {
    /// Encodes the state as the payload of a control batch.
    pub fn encode(&self) -> Bytes {
        WritersEntry::from(*self).encode_to_vec().into()
    }

    /// Decodes the payload of a control batch.
    pub fn decode(payload: &[u8]) -> Result<Self, BatchError> {
        let malformed = |_| BatchError::Control { problem: "its entry about the writers is malformed" };
        WritersEntry::decode(payload).map(Self::from).map_err(malformed)
    }
}

impl From<WritersState> for WritersEntry {
    fn from(state: WritersState) -> Self {
        let WritersState { writers, version, source_epoch, skipped_offsets, skipped_to, copied_to, continues_at } =
            state;
        let who = match writers {
            Writers::Clients => writers_entry::Who::Clients,
            Writers::Copier => writers_entry::Who::Copier,
            Writers::Nobody => writers_entry::Who::Nobody,
        };
        Self {
            who: who.into(),
            version,
            source_epoch: source_epoch.get(),
            skipped_offsets,
            skipped_to: skipped_to.get(),
            copied_to: copied_to.map(Offset::get),
            continues_at: continues_at.get(),
        }
    }
}

impl From<WritersEntry> for WritersState {
    fn from(entry: WritersEntry) -> Self {
        let WritersEntry { who, version, source_epoch, skipped_offsets, skipped_to, copied_to, continues_at } = entry;
        let writers = match writers_entry::Who::try_from(who) {
            Ok(writers_entry::Who::Clients) => Writers::Clients,
            Ok(writers_entry::Who::Copier) => Writers::Copier,
            // An unknown value must not open the partition.
            Ok(writers_entry::Who::Nobody) | Err(_) => Writers::Nobody,
        };
        Self {
            writers,
            version,
            source_epoch: LeaderEpoch::new(source_epoch),
            skipped_offsets,
            skipped_to: Offset::new(skipped_to),
            copied_to: copied_to.map(Offset::new),
            continues_at: Offset::new(continues_at),
        }
    }
}
