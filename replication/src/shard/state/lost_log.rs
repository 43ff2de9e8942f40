//! [`LostLog`]: answers suspect replicas in the place of a lost voter, which they would otherwise wait for.

use flowstone_protocol::{RaftIndex, ReplicaId, Term};
use flowstone_storage::checkpoint::CREATION_TERM;

use crate::peer::{PeerBody, PeerMessage};

/// Term of a lost replica, and the end of what it knows to be committed, or 0 if its log cannot be read. They outlast
/// its replacement, because it stays a voter until its successor has caught up.
#[derive(Debug)]
pub(crate) struct LostLog {
    pub(crate) replica: ReplicaId,
    pub(crate) term: Term,
    pub(crate) last_term: Term,
    pub(crate) last_index: RaftIndex,
    /// Whether a suspect replica has asked. No other replica needs an answer.
    pub(crate) is_asked: bool,
}

impl LostLog {
    /// Returns the answer to `message`, which is never a vote. A suspect replica gets the term for its question, and
    /// the log end for its campaign. The log end travels as a question itself, so it must not answer one.
    pub(crate) fn answer(&mut self, message: &PeerMessage) -> Option<PeerMessage> {
        if message.to != self.replica || !matches!(message.body, PeerBody::Vote { pre: true, .. }) {
            return None;
        }
        let (commit, commit_term) = (RaftIndex::new(0), Term::new(0));
        let (term, body) = if message.term == CREATION_TERM {
            self.is_asked = true;
            (self.term, PeerBody::VoteResponse { pre: true, reject: true, commit, commit_term })
        } else {
            let (last_term, last_index) = (self.last_term, self.last_index);
            (CREATION_TERM, PeerBody::Vote { pre: true, last_index, last_term, commit, commit_term, transfer: false })
        };
        self.is_asked.then_some(PeerMessage { from: self.replica, to: message.from, term, body })
    }
}
