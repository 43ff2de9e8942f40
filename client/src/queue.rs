//! Queues: any number of workers share every partition of some topics, and settle each record by itself.
//!
//! ```no_run
//! # async fn send(_: &flowstone_client::ConsumerRecord) -> std::io::Result<()> { Ok(()) }
//! # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
//! let mut worker = client.queue("mail").jobs_max(16).start().await?;
//! while let Some(job) = worker.next_job().await {
//!     let job = job?;
//!     tokio::spawn(async move {
//!         match send(job.record()).await {
//!             Ok(()) => job.accept().await,
//!             Err(_) => job.release().await,
//!         }
//!     });
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A delivered record is locked for its worker. Delivery is at least once: a record comes again until a worker accepts
//! or rejects it, or until it has had the queue's number of deliveries. [`Admin`](crate::Admin) creates queues.
//! [`Transaction::accept`](crate::Transaction::accept) finishes a job together with its output, exactly once.
//!
//! # Internals
//! `queue/machine.rs` decides, with the time as an argument. A task (`queue/session.rs`) runs the streams around it, so
//! that renewals do not depend on the program. [`Worker`], [`Queue::take`] and [`Queue::settle`] each have one session.

pub(crate) mod claim;
mod decode;
mod job;
mod link;
mod machine;
mod receipt;
mod session;
mod shared;
mod stateless;
mod troubles;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::pb;

use self::machine::{Purpose, Settings};
use self::shared::Handle;
use crate::cluster::Cluster;
use crate::error::{Error, ErrorCode, Result};
use crate::retry::FOREVER;

pub use crate::record::delay::{DELAY_MAX, DELIVER_AT_HEADER, check_deliver_at};
pub use job::{Confirmation, Job};
pub use receipt::{Outcome, Receipt, Settled};
pub use stateless::{Taken, TakenJob};
pub use worker::Worker;

/// Largest [`Queue::jobs_max`], and largest number of jobs in one [`Queue::take`] or [`Queue::settle`].
pub const JOBS_MAX: usize = 20_000;

/// Longest name of a worker that brokers accept.
const NAME_BYTES_MAX: usize = 255;

/// A queue, with the settings for working on it; made by [`Client::queue`](crate::Client::queue). Cheap to clone.
#[derive(Clone, Debug)]
#[must_use = "nothing is delivered before start() or take()"]
pub struct Queue {
    cluster: Arc<Cluster>,
    name: String,
    worker_name: String,
    /// Whether the program has chosen `worker_name`. If not, each session adds a random number to it.
    has_own_name: bool,
    jobs_max: usize,
    jobs_total: u64,
    bytes_max: usize,
    renew_for: Duration,
}

impl Queue {
    pub(crate) fn new(cluster: Arc<Cluster>, name: String, client_id: &str) -> Self {
        let prefix = if client_id.is_empty() { "worker" } else { &client_id[..client_id.floor_char_boundary(200)] };
        Self {
            cluster,
            name,
            worker_name: prefix.to_owned(),
            has_own_name: false,
            jobs_max: 1,
            jobs_total: u64::MAX,
            bytes_max: 64 << 20,
            renew_for: Duration::from_secs(3600),
        }
    }

    /// Sets how many [`Job`]s of a worker may be unsettled at a time; 1 by default, and at most [`JOBS_MAX`]. Each round
    /// of deliveries waits for the broker's disk, so short jobs need a high number for a high rate.
    pub fn jobs_max(mut self, jobs: usize) -> Self {
        self.jobs_max = jobs;
        self
    }

    /// Makes a worker [stop](Worker::stop) after this many jobs. There is no such limit by default.
    pub fn jobs_total(mut self, jobs: u64) -> Self {
        self.jobs_total = jobs;
        self
    }

    /// Sets the size of keys, values and headers at which a worker prefetches no further records, and which
    /// [`take`](Self::take) does not exceed with a second record; 64 MiB by default.
    pub fn bytes_max(mut self, bytes: usize) -> Self {
        self.bytes_max = bytes.max(1);
        self
    }

    /// Sets the name in the queue's description, of at most 255 bytes. By default it is the client id and a random
    /// number.
    pub fn worker_name(mut self, name: impl Into<String>) -> Self {
        (self.worker_name, self.has_own_name) = (name.into(), true);
        self
    }

    /// Sets for how long a worker renews the lock of a running job; one hour by default. The lock then expires, so that
    /// another worker gets a job that hangs.
    pub fn renew_for(mut self, duration: Duration) -> Self {
        self.renew_for = duration.min(FOREVER);
        self
    }

    /// Starts a worker. It gets no record before the first call of [`Worker::next_job`].
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `PERMISSION_DENIED`; `INVALID_REQUEST` for an invalid setting; `GROUP_FULL` if the queue has
    /// too many workers; `TIMED_OUT` if no broker answers.
    pub async fn start(self) -> Result<Worker> {
        worker::start(&self).await
    }

    /// Takes up to `count` jobs and leaves them locked, for a program that keeps no [`Worker`]. Nothing renews their
    /// locks. Any client can [`settle`](Self::settle) them by their receipts.
    ///
    /// The call returns as soon as it has jobs, and otherwise waits for `wait`. Even without a wait it asks every
    /// leader, which takes some tens of milliseconds. It looks for up to two seconds if the queue has records that a
    /// leader is slow to deliver. Without a job, it also waits up to 15 seconds for a leader to connect, and as long
    /// for a lock that is being stored. If the future is dropped, its records are given back, and their deliveries do
    /// not count.
    ///
    /// # Errors
    /// As [`start`](Self::start); `INVALID_REQUEST` unless `count` is 1 to [`JOBS_MAX`]. If no leader can be asked, the
    /// reason for one of them.
    pub async fn take(&self, count: usize, wait: Duration) -> Result<Taken> {
        stateless::take(self, count, wait.min(FOREVER)).await
    }

    /// Settles jobs by their receipts, and returns a result for each, in the same order. After an error, that outcome
    /// may or may not be stored, and may be sent again.
    ///
    /// # Errors
    /// As [`start`](Self::start); `INVALID_REQUEST` for more than [`JOBS_MAX`] receipts. Nothing is settled then.
    pub async fn settle(&self, settlements: &[(Receipt, Outcome)]) -> Result<Vec<Result<Settled>>> {
        stateless::settle(self, settlements).await
    }

    /// Starts a session for `jobs_max` jobs at a time.
    fn open(&self, purpose: Purpose, jobs_max: usize) -> Result<Handle> {
        if !(1..=JOBS_MAX).contains(&jobs_max) {
            return Err(invalid(format!("the number of jobs must be 1 to {JOBS_MAX}, not {jobs_max}")));
        }
        if self.worker_name.len() > NAME_BYTES_MAX {
            return Err(invalid(format!("a worker's name has at most {NAME_BYTES_MAX} bytes; choose a shorter one")));
        }
        let worker_name = match self.has_own_name {
            true => self.worker_name.clone(),
            false => format!("{}-{:08x}", self.worker_name, rand::random::<u32>()),
        };
        let settings = Settings {
            purpose,
            jobs_max,
            jobs_total: if purpose == Purpose::Work { self.jobs_total } else { u64::MAX },
            bytes_max: self.bytes_max,
            renew_for: self.renew_for,
            patience: self.cluster.request_timeout(),
            seed: rand::random(),
        };
        let join = pb::JoinQueue { queue: self.name.clone(), worker_name, only_settles: purpose == Purpose::Settle };
        Ok(session::spawn(self.cluster.clone(), join, settings))
    }
}

fn invalid(message: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, message)
}
