//! Commands that read and change what queues have delivered of a partition.

use bytes::Bytes;
use flowstone_deliveries::{Generation, Loaded, QueueId};
use flowstone_protocol::internal::Deliveries;
use flowstone_protocol::{Error, ErrorCode, Offset, Term, Writers};
use prost::Message;

use super::Producers;

/// Command about the queues of a partition. Its reply comes once all earlier entries of the log are committed.
#[derive(Debug)]
pub enum QueueCommand {
    /// Reads a queue's state.
    Load(QueueId),
    /// Appends an entry, if it is based on the queue's newest state. After any error, the entry may or may not be in
    /// the log, so the caller must load the state again.
    Write {
        /// The term in which the state was loaded.
        term: Term,
        entry: Deliveries,
    },
    /// Lists the queues that have a committed state.
    List,
    /// Deletes a queue's state, unless it is newer than `known` or has an uncommitted entry.
    Remove {
        queue: QueueId,
        /// The highest generation in the caller's metadata.
        known: Generation,
    },
    /// Asks for the offset after the last record that was deleted below this log start.
    RecordsEnd(Offset),
}

/// Reply to a [`QueueCommand`].
#[derive(Debug)]
pub enum QueueReply {
    Loaded(Loaded),
    /// Answers [`QueueCommand::Write`] and [`QueueCommand::Remove`].
    Written,
    Listed(Vec<(QueueId, Generation)>),
    RecordsEnd(Offset),
}

impl Producers {
    /// Returns the payload of the `Deliveries` entry that `command` appends, if any.
    pub(crate) fn queue_entry(&self, command: &QueueCommand) -> Option<Bytes> {
        let payload = match command {
            QueueCommand::Write { term, entry } => {
                self.admit_queue_entry(*term, entry).ok().map(|()| entry.encode_to_vec())
            }
            QueueCommand::Remove { queue, known } => self.queues.removal(*queue, *known).map(|it| it.encode_to_vec()),
            QueueCommand::Load(_) | QueueCommand::List | QueueCommand::RecordsEnd(_) => None,
        };
        payload.map(Bytes::from)
    }

    /// Returns the reply to `command`, before its entry is appended.
    pub(crate) fn queue_reply(&self, command: &QueueCommand) -> Result<QueueReply, Error> {
        match command {
            QueueCommand::Load(queue) => self.queues.load(*queue).map(QueueReply::Loaded),
            QueueCommand::Write { term, entry } => self.admit_queue_entry(*term, entry).map(|()| QueueReply::Written),
            QueueCommand::List => {
                Ok(QueueReply::Listed(self.queues.queues().map(|(queue, state)| (queue, state.generation)).collect()))
            }
            QueueCommand::Remove { .. } => Ok(QueueReply::Written),
            QueueCommand::RecordsEnd(log_start) => Ok(QueueReply::RecordsEnd(self.records_end(*log_start))),
        }
    }

    /// Checks that `entry` may be appended. A copy cannot follow a promotion, however late it arrives.
    fn admit_queue_entry(&self, term: Term, entry: &Deliveries) -> Result<(), Error> {
        self.queues.admit(term, entry)?;
        if entry.copied.is_some() && self.writers().writers != Writers::Copier {
            let text = "the partition is no mirror, so it takes no copied progress of a queue";
            return Err(Error::new(ErrorCode::NotAMirror, text));
        }
        Ok(())
    }

    /// Lets queues write entries, as long as the replica leads in `term`.
    pub(crate) fn lead_queues(&mut self, term: Term) {
        self.queues.lead(term);
    }

    /// Notes a `Deliveries` entry that this leader has appended.
    pub(crate) fn queue_entry_appended(&mut self, payload: &[u8]) {
        self.queues.appended(payload);
    }
}
