//! Keeps who may append to a partition, and refuses producers in a mirror and in a frozen partition.

use flowstone_protocol::{ErrorCode, Writers, WritersState};
use flowstone_replication::Admission;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::{Producers, refuse};

impl Producers {
    /// Makes a leader treat the partition as a mirror until its log has an entry about the writers. This never changes
    /// the committed state, because the first copied batch follows such an entry.
    pub fn begin_as_mirror(&mut self) {
        self.began_as_mirror = true;
    }

    /// Makes a leader refuse producers until its log has a change of the writers from the metadata. A restored log has
    /// none at first.
    pub fn begin_frozen(&mut self) {
        self.began_frozen = true;
    }

    /// Returns who may append, including the leader's uncommitted entries.
    pub fn writers(&self) -> WritersState {
        let logged = self.proposed_writers.as_deref().or(self.committed.writers.as_deref());
        let writers = if self.began_as_mirror { Writers::Copier } else { Writers::Clients };
        let state = logged.copied().unwrap_or(WritersState { writers, ..WritersState::default() });
        let is_freeze_due = self.began_frozen && state.version == 0 && state.writers == Writers::Clients;
        if is_freeze_due { WritersState { writers: Writers::Nobody, ..state } } else { state }
    }

    /// Updates the leader's view with an entry about the writers that is not committed yet.
    pub fn set_writers(&mut self, state: WritersState) {
        self.proposed_writers = Some(Box::new(state));
    }

    pub(super) fn commit_writers(&mut self, payload: &[u8]) {
        match WritersState::decode(payload) {
            Ok(state) => self.committed.writers = Some(Box::new(state)),
            Err(error) => tracing::error!(%error, "cannot decode who may append to a partition; the entry is ignored"),
        }
    }

    /// Returns whether a batch after this entry about the writers is a copy. Its transaction belongs to another cluster,
    /// and the copier has left out all aborted batches. So it opens none here.
    pub(super) fn is_copy(state: Option<&WritersState>) -> bool {
        state.is_some_and(|state| state.writers == Writers::Copier) && !is_injected(Bug::MirrorTracksProducers)
    }

    /// Turns the decision about a producer's batch into a refusal if producers may not append. A batch that is in the
    /// log keeps its answer: the producer must not take it for lost.
    pub(super) fn unless_read_only(&self, admission: Admission) -> Admission {
        let why = match self.writers().writers {
            Writers::Clients => return admission,
            Writers::Copier => "the topic is a mirror, and takes records only from its copier; write to its source",
            Writers::Nobody => "the topic is frozen; `flowstone topic unfreeze` makes it writable again",
        };
        let may_be_stored = match &admission {
            Admission::Append => false,
            Admission::Duplicate { .. } => true,
            Admission::Refuse(error) => matches!(error.code, ErrorCode::DuplicateSequence | ErrorCode::Overloaded),
        };
        if may_be_stored || is_injected(Bug::WriteWhileFrozen) {
            return admission;
        }
        refuse(ErrorCode::TopicReadOnly, why.to_owned())
    }

    /// Refuses a marker in a mirror, where it would take an offset of the source. The error is retriable: a broker adds
    /// the partition to a transaction only after the promotion, whose entry this leader has yet to append.
    pub(super) fn refuse_marker_in_mirror(&self) -> Option<Admission> {
        let why = "the partition is still a mirror; try again when its promotion is complete";
        (self.writers().writers == Writers::Copier).then(|| refuse(ErrorCode::LeaderNotReady, why.to_owned()))
    }

    /// Lets the metadata of a restored topic decide again who may append. It has its own versions, and may be neither
    /// frozen nor a mirror. The source epoch stays, so that a copier can continue.
    pub(super) fn restore_writers(&mut self) {
        if let Some(state) = &mut self.committed.writers {
            state.version = 0;
            if state.writers != Writers::Copier || !self.began_as_mirror {
                state.writers = Writers::Clients;
            }
        }
    }
}
