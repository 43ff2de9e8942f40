//! Finds out what a forced recovery would keep of this broker's replicas.
//!
//! A damaged replica is read completely, which can take longer than a call may wait. So a background thread reads it,
//! and the result is kept until the files change. There is at most one result for each partition.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{MachineRules, PartitionMachine};
use flowstone_protocol::peer::ReplicaSurvey;
use flowstone_protocol::{Error, ErrorCode, Offset, ReplicaId, TopicPartition};
use flowstone_replication::{Role, SurveyJob};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot, watch};

use super::calls::group;
use super::open::OpenPartition;

/// Time for which a call waits for the reading. It then answers that the survey is pending.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum number of replicas that are read at once. Others wait.
const AT_ONCE: usize = 4;
/// Maximum number of gaps that a survey lists.
const GAPS_MAX: usize = 1_000;

/// A replica and the fingerprint of its files.
type Subject = (ReplicaId, u64);
/// Yields `None` until the reading has ended.
type Reading = watch::Receiver<Option<Result<ReplicaSurvey, Error>>>;

#[derive(Debug)]
struct Known {
    subject: Subject,
    reading: Reading,
    /// The log's end when the reading began; `None` for a repeated reading.
    end: Option<Offset>,
}

impl Known {
    /// Returns whether appends have turned a damaged end into a gap. The partition would then store a wrong lost range.
    fn is_outdated(&self, end: Offset) -> bool {
        self.end.is_some_and(|before| before < end)
            && matches!(&*self.reading.borrow(), Some(Ok(survey)) if survey.is_end_lost)
    }
}

/// The surveys of damaged replicas that are under way or done.
#[derive(Debug)]
pub struct Surveys {
    /// The latest reading of each partition. Nothing awaits inside the lock.
    known: Mutex<HashMap<TopicPartition, Known>>,
    turns: Arc<Semaphore>,
}

impl Default for Surveys {
    fn default() -> Self {
        Self { known: Mutex::default(), turns: Arc::new(Semaphore::new(AT_ONCE)) }
    }
}

impl Surveys {
    /// Returns what a recovery from `partition` would keep. Reads no file of a replica that works, unless it has found
    /// damage.
    pub(crate) async fn of(&self, partition: &OpenPartition) -> Result<ReplicaSurvey, Error> {
        let status = partition.replica.status();
        let is_open = !matches!(status.role, Role::Opening | Role::Pulling);
        let unreadable = partition.replica.unreadable().filter(|_| is_open);
        if is_open && unreadable.is_none() {
            let view = group(&partition.replica).await?;
            return Ok(ReplicaSurvey {
                log_start: status.log_start.get(),
                end_offset: status.end_offset.get(),
                last_term: view.last_term.get(),
                last_index: view.last.get(),
                ..ReplicaSurvey::default()
            });
        }
        let job = partition.replica.survey_job().await?;
        let looked = tokio::task::spawn_blocking(move || (job.fingerprint(), job)).await;
        let (files, job) = looked.map_err(|_| Error::shutting_down())?;
        // The only replica goes on taking writes. If each began a new reading, none would ever be used.
        let files = match unreadable.filter(|_| !partition.has_peers()) {
            Some(offsets) => {
                BuildHasherDefault::<DefaultHasher>::default().hash_one((offsets.start().get(), offsets.end().get()))
            }
            None => files,
        };
        let mut reading = self.reading(partition, files, job);
        let result = match tokio::time::timeout(WAIT_MAX, reading.wait_for(Option::is_some)).await {
            Ok(done) => done.ok().and_then(|result| Option::clone(&result)),
            Err(_) => return Ok(ReplicaSurvey { is_pending: true, ..ReplicaSurvey::default() }),
        };
        // The operator may remove the cause of a failure without changing a file.
        result.unwrap_or_else(|| Err(Error::shutting_down())).inspect_err(|_| {
            self.known.lock().remove(&partition.tp);
        })
    }

    /// Returns the reading of these files, and begins it if there is none.
    fn reading(&self, partition: &OpenPartition, files: u64, job: SurveyJob) -> Reading {
        let (mut known, subject) = (self.known.lock(), (partition.replica_id, files));
        let end = partition.replica.status().end_offset;
        let end = match known.get(&partition.tp).filter(|earlier| earlier.subject == subject) {
            Some(earlier) if !earlier.is_outdated(end) => return earlier.reading.clone(),
            Some(_) => None,
            None => Some(end),
        };
        let (done, reading) = watch::channel(None);
        let kind = InternalTopic::named(&partition.topic).filter(|_| partition.internal);
        let (machine, _) = PartitionMachine::behind(kind, &MachineRules::default());
        let turns = Arc::clone(&self.turns);
        tokio::spawn(async move {
            let _turn = turns.acquire().await;
            done.send_replace(Some(read(job, machine).await));
        });
        known.insert(partition.tp, Known { subject, reading: reading.clone(), end });
        reading
    }
}

/// Runs `job` on a thread of its own, for which a stopping broker does not wait.
pub(crate) async fn read(job: SurveyJob, mut machine: PartitionMachine) -> Result<ReplicaSurvey, Error> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("survey".to_owned()).spawn(move || {
        let surveyed = job.run(&mut machine).map(|survey| ReplicaSurvey {
            is_pending: false,
            has_read_files: true,
            log_start: survey.log_start.get(),
            end_offset: survey.end_offset.get(),
            last_term: survey.last_term.get(),
            last_index: survey.last_index.get(),
            gap_bounds: survey.gaps.iter().take(GAPS_MAX).flat_map(|gap| [gap.start.get(), gap.end.get()]).collect(),
            lost_offsets: survey.gaps.iter().map(|gap| gap.end.get().abs_diff(gap.start.get())).sum(),
            is_end_lost: survey.is_end_lost,
            missing_entries: survey.missing_entries,
            is_state_lost: survey.is_state_lost,
            aborted_transactions: survey.aborted_transactions as u64,
            set_aside: match survey.damaged_files.is_empty() {
                true => String::new(),
                false => job.damaged_dir().display().to_string(),
            },
        });
        // The job holds the lock of the data directory.
        drop(job);
        drop(done.send(surveyed));
    });
    thread.map_err(|error| Error::new(ErrorCode::Overloaded, format!("cannot start a thread: {error}; try again")))?;
    result.await.map_err(|_| Error::new(ErrorCode::Internal, "reading the replica has failed; see the broker's log"))?
}
