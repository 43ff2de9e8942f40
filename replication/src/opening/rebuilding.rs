//! Connects a replica's state machine to the rebuilding of its damaged log, for a forced recovery and for its dry run.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, ControlRecord, Error, ErrorCode, Marker, Offset, RaftIndex, Timestamp};
use flowstone_storage::{
    AbortedTransaction, DataDir, KEYS_DIR_NAME, OpenError, Rebuild, Replay, ReplicaIdentity, Survey,
};

use crate::state_machine::{Machine, MachineBody, MachineEntry};

/// Finds out what a forced recovery would keep of a damaged replica. Its methods wait for the disk.
#[derive(Debug)]
pub struct SurveyJob {
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) dir: Arc<Path>,
    pub(crate) identity: ReplicaIdentity,
    /// Flushed index of the replica's hard state; `None` if it is unknown.
    pub(crate) flushed: Option<RaftIndex>,
    pub(crate) now: Timestamp,
}

impl SurveyJob {
    /// Reads the whole log, and changes no file. `machine` gets the state with which the partition would continue.
    ///
    /// # Errors
    /// `INVALID_REQUEST` with the reason why the files cannot be used.
    pub fn run<M: Machine>(&self, machine: &mut M) -> Result<Survey, Error> {
        let refused = |why: String| Error::new(ErrorCode::InvalidRequest, why);
        self.data_dir.journal().settle(self.identity.topic_partition).map_err(|error| refused(error.to_string()))?;
        self.plan(machine).map(|rebuild| rebuild.survey().clone()).map_err(|error| refused(error.to_string()))
    }

    /// Returns a number that changes when a file of the log does.
    pub fn fingerprint(&self) -> u64 {
        let (disk, mut hasher) = (self.data_dir.disk(), DefaultHasher::new());
        let mut names = disk.read_dir(&self.dir).unwrap_or_default();
        names.sort_unstable();
        for path in names.iter().filter(|name| *name != KEYS_DIR_NAME).map(|name| self.dir.join(name)) {
            (&path, disk.file_len(&path).ok(), disk.modified(&path).ok()).hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns the folder that would get the damaged files.
    pub fn damaged_dir(&self) -> PathBuf {
        self.data_dir.damaged_dir(self.identity.topic_partition, self.identity.replica)
    }

    /// Plans the new log. The journal must be settled.
    pub(super) fn plan<M: Machine>(&self, machine: &mut M) -> Result<Rebuild, OpenError> {
        Rebuild::plan(self.data_dir.disk(), &self.dir, self.identity, self.flushed, &mut Replayed(machine), self.now)
    }
}

struct Replayed<'a, M>(&'a mut M);

impl<M: Machine> Replay for Replayed<'_, M> {
    fn restore(&mut self, state: &[u8]) -> Result<(), String> {
        self.0.restore(state).map_err(|error| error.message)
    }

    fn apply(&mut self, index: RaftIndex, header: &BatchHeader, batch: &[u8], control: Option<&ControlRecord>) {
        let is_read = control.is_none() && (self.0.reads_records() || header.attributes.is_control());
        let records = is_read.then(|| Bytes::copy_from_slice(batch));
        let body = match (control, &records) {
            (Some(control), _) => MachineBody::Control { ctype: control.ctype, payload: &control.payload },
            (None, Some(records)) => MachineBody::Records(records),
            (None, None) => MachineBody::Header,
        };
        let term = header.leader_epoch.term().unwrap_or_default();
        self.0.committed(&MachineEntry { index, term, base_offset: header.base_offset, header, body });
    }

    fn tolerates_gaps(&self) -> bool {
        self.0.tolerates_gaps()
    }

    fn orphan_transactions(&mut self, offset: Offset) -> Vec<Marker> {
        self.0.orphan_transactions(offset);
        self.0.orphan_aborts()
    }

    fn aborted(&self, offsets: Range<Offset>) -> Vec<AbortedTransaction> {
        self.0.aborted_transactions(offsets.start, offsets.end, usize::MAX)
    }

    fn aborts_forgotten_to(&self) -> Offset {
        self.0.aborts_forgotten_to()
    }

    fn state(&self) -> Result<Bytes, String> {
        self.0.failure().map_or_else(|| Ok(self.0.checkpoint()), |error| Err(error.message))
    }
}
