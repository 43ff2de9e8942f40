//! The source of a snapshot transfer or a repair: serves checkpoints and log ranges to replicas on other brokers.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use flowstone_protocol::{Error, ErrorCode};
use flowstone_storage::checkpoint;

use super::Shard;
use super::state::slot::State;
use crate::effects::Event;
use crate::reply::Reply;
use crate::state_machine::Machine;
use crate::transport::{PullAnswer, PullRequest, PullWhat};

impl<M: Machine> Shard<M> {
    /// Serves another broker's request for a checkpoint or log range, reading on a thread pool. Replies with
    /// `OFFSET_OUT_OF_RANGE` if the data has been deleted here.
    pub(super) fn on_serve_pull(&mut self, request: PullRequest, reply: Reply<Result<PullAnswer, Error>>) {
        let partition = request.tp.partition;
        let refuse = |code, message: String| Error::new(code, message).with_partition(partition);
        // `NOT_LEADER` means that a running replica does not know the requested entries to be committed. It may be
        // waiting for the requester's vote. A replica that is not running waits for nothing, so it returns another
        // code.
        let index = self.by_partition.get(&request.tp).copied();
        let copied = index.filter(|_| request.what == PullWhat::Checkpoint);
        let tail_start = copied.and_then(|index| self.replica_to_offload(index)?.tail_start());
        let Some((index, State::Running(replica))) = index.map(|index| (index, &self.slots[index as usize].state))
        else {
            let message = "this broker has no open replica of the partition; try another broker".to_owned();
            return reply.send(Err(refuse(ErrorCode::LeaderNotReady, message)));
        };
        let own = replica.config().replica;
        if own != request.of {
            // After a recovery with data loss this replica may be in another group, with another history.
            let message =
                format!("this broker has replica {own}, not the requested replica {}; try another broker", request.of);
            return reply.send(Err(refuse(ErrorCode::LeaderNotReady, message)));
        }
        let log = replica.log();
        let known = log.committed_index();
        let committed = match request.what {
            PullWhat::Batches { committed: Some((index, term)), .. } if log.term_at(index) == Some(term) => {
                known.max(index)
            }
            _ => known,
        };
        let job: Box<dyn FnOnce() -> Result<PullAnswer, flowstone_storage::ReadError> + Send> = match request.what {
            PullWhat::Fingerprints { from, to, max_bytes, sum } => {
                drop(log);
                return self.serve_fingerprints(index, (from..to, max_bytes, sum), reply);
            }
            PullWhat::Recheck { from } => {
                drop(log);
                return self.serve_recheck(index, from, reply);
            }
            PullWhat::Checkpoint => {
                let (disk, (_, path)) = (Arc::clone(&self.disk), log.newest_checkpoint_file());
                // The copy leaves out what the archive has, as if this replica had deleted it.
                let (first_offset, first_index) = tail_start.unwrap_or((log.first_offset(), log.first_index()));
                let local_start = tail_start.unwrap_or(log.start_of_copy());
                let aborts_forgotten_to = replica.aborts_forgotten_to();
                Box::new(move || {
                    let bytes = checkpoint::read_file(&disk, &path)?;
                    Ok(PullAnswer::Checkpoint { bytes, first_index, first_offset, local_start, aborts_forgotten_to })
                })
            }
            PullWhat::Offsets { from, to, held, .. } if !log.is_compatible_with(held, from, to) => {
                let own = log.cleanness();
                drop(log);
                if let State::Running(replica) = &mut self.slots[index as usize].state {
                    replica.clean_for_copy(held.dropped_to);
                    // Only flushed entries below a checkpoint can be compacted.
                    self.event(index, Event::CheckpointNow);
                }
                let message = format!(
                    "copying could bring back deleted records: the source is compacted up to {} and has dropped \
                     tombstones up to {}, the requester up to {} and {}; restart the copy, try another broker, or try \
                     later",
                    own.clean_to, own.dropped_to, held.clean_to, held.dropped_to
                );
                return reply.send(Err(refuse(ErrorCode::OffsetOutOfRange, message)));
            }
            PullWhat::Offsets { from, to, max_bytes, .. } => match log.offset_range(from, to, max_bytes as usize) {
                Ok(ticket) => Box::new(move || {
                    let range = ticket.run()?;
                    Ok(PullAnswer::Offsets { bytes: range.bytes, next: range.next, cleanness: range.cleanness })
                }),
                Err(error) => {
                    let is_trimmed = from < log.local_start().0;
                    let code = if is_trimmed { ErrorCode::OffsetOutOfRange } else { ErrorCode::NotLeader };
                    return reply.send(Err(refuse(code, format!("{error}; try another broker"))));
                }
            },
            PullWhat::Batches { first, .. } if first < log.first_index() => {
                let message =
                    format!("the log begins at entry {}, after the requested entry {first}", log.first_index());
                return reply.send(Err(refuse(ErrorCode::OffsetOutOfRange, message)));
            }
            PullWhat::Batches { first, .. } if first > committed => {
                let message = format!(
                    "entry {first} is not known to be committed on this replica; try another broker, or try later"
                );
                return reply.send(Err(refuse(ErrorCode::NotLeader, message)));
            }
            PullWhat::Batches { first, last, max_bytes, .. } => {
                match log.range(first, last.min(committed), max_bytes as usize) {
                    Ok(ticket) => Box::new(move || {
                        let range = ticket.run()?;
                        Ok(PullAnswer::Batches { bytes: range.bytes, next: range.next, commit: known })
                    }),
                    Err(error) => return reply.send(Err(refuse(ErrorCode::StorageFailed, error.to_string()))),
                }
            }
        };
        drop(log);
        let port = Arc::clone(&self.port);
        let count = move |answer: &PullAnswer| {
            port.counters.served_bytes.fetch_add(answer.bytes().len() as u64, Ordering::Relaxed);
        };
        self.read_on_pool(index, move || job().inspect(count), reply);
    }
}
