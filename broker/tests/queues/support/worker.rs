//! A worker that is one `Work` stream. It sends only what its test says, and renews nothing.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use flowstone_api::queues_client::QueuesClient;
use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{Error, ErrorCode, Record, pb};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;

use super::{channel, records_of};
use crate::queues::world::{World, error_of, soon};

/// A locked record.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) topic_id: Bytes,
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) lock: u64,
    pub(crate) deliveries: u32,
    pub(crate) is_alone: bool,
    pub(crate) record: Record,
}

#[derive(Debug)]
pub(crate) struct Worker {
    requests: Option<mpsc::UnboundedSender<pb::WorkRequest>>,
    responses: Streaming<pb::WorkResponse>,
    request_count: u64,
    settled: HashMap<u64, pb::JobsSettled>,
    /// What has arrived, and was not taken.
    pub(crate) jobs: VecDeque<Job>,
    pub(crate) joined: pb::JoinedQueue,
    pub(crate) troubles: Vec<Error>,
    pub(crate) revoked: Option<u32>,
    pub(crate) throttled_ms: u32,
}

impl Job {
    pub(crate) fn value(&self) -> &str {
        str::from_utf8(self.record.value.as_deref().unwrap_or_default()).expect("text")
    }
}

pub(crate) fn values(jobs: &[Job]) -> Vec<&str> {
    jobs.iter().map(Job::value).collect()
}

/// Returns a request that gives `outcome` to jobs of one partition.
pub(crate) fn settle_jobs(jobs: &[Job], outcome: JobOutcome) -> pb::SettleJobs {
    let settlement = |job: &Job| pb::JobSettlement {
        first: job.offset,
        count: 1,
        lock: job.lock,
        outcome: outcome.into(),
        ..Default::default()
    };
    let settlements = jobs.iter().map(settlement).collect();
    pb::SettleJobs {
        topic_id: jobs[0].topic_id.clone(),
        partition: jobs[0].partition,
        settlements,
        ..Default::default()
    }
}

impl Worker {
    /// Joins a queue at a broker, on a connection of its own.
    pub(crate) async fn join(world: &World, broker: i32, queue: &str) -> Self {
        Self::join_on(channel(world, broker), queue).await.expect("joined")
    }

    pub(crate) async fn join_on(channel: Channel, queue: &str) -> Result<Self, Error> {
        let join = Some(pb::JoinQueue { queue: queue.into(), worker_name: "tester".into(), only_settles: false });
        Self::open(channel, pb::WorkRequest { join, ..Default::default() }).await
    }

    /// Opens a stream with this first request, and waits for the first response.
    pub(crate) async fn open(channel: Channel, first: pb::WorkRequest) -> Result<Self, Error> {
        let (requests, receiver) = mpsc::unbounded_channel();
        requests.send(first).expect("the receiver exists");
        let mut calls = QueuesClient::new(channel).max_decoding_message_size(128 << 20);
        let responses = soon("a stream", calls.work(UnboundedReceiverStream::new(receiver))).await.map_err(error_of)?;
        let mut worker = Self {
            requests: Some(requests),
            responses: responses.into_inner(),
            request_count: 0,
            settled: HashMap::new(),
            jobs: VecDeque::new(),
            joined: pb::JoinedQueue::default(),
            troubles: Vec::new(),
            revoked: None,
            throttled_ms: 0,
        };
        worker.receive().await?;
        Ok(worker)
    }

    pub(crate) fn send(&self, request: pb::WorkRequest) {
        // If the stream has ended, the next response says why.
        drop(self.requests.as_ref().expect("not closed").send(request));
    }

    pub(crate) fn credit(&self, credit: u32) {
        self.send(pb::WorkRequest { credit, ..Default::default() });
    }

    /// Asks for `count` jobs, and waits for them.
    pub(crate) async fn take(&mut self, count: u32) -> Vec<Job> {
        self.credit(count);
        self.delivered(count as usize).await
    }

    /// Waits for `count` jobs, without giving credit.
    pub(crate) async fn delivered(&mut self, count: usize) -> Vec<Job> {
        self.receive_until(|worker| worker.jobs.len() >= count).await;
        self.jobs.drain(..count).collect()
    }

    /// Gives `outcome` to jobs of one partition, and checks that all had their locks.
    pub(crate) async fn settle(&mut self, jobs: &[Job], outcome: JobOutcome) {
        assert_eq!(self.try_settle(settle_jobs(jobs, outcome)).await, Ok(Vec::new()));
    }

    pub(crate) async fn accept(&mut self, jobs: &[Job]) {
        self.settle(jobs, JobOutcome::Accept).await;
    }

    /// Accepts jobs of one partition in a transaction. Returns whether all had their locks.
    pub(crate) async fn accept_in(&mut self, transaction: pb::TransactionRef, jobs: &[Job]) -> Result<bool, Error> {
        let settle =
            pb::SettleJobs { transaction: Some(transaction), ..settle_jobs(jobs, JobOutcome::AcceptInTransaction) };
        Ok(self.try_settle(settle).await?.is_empty())
    }

    /// Sends a request until the leader and any coordinator are ready, and returns the records that were refused.
    pub(crate) async fn try_settle(&mut self, settle: pb::SettleJobs) -> Result<Vec<pb::RefusedJobs>, Error> {
        let attempts = async {
            loop {
                let request_id = self.begin_settle(settle.clone());
                match self.settled(request_id).await {
                    Err(error)
                        if matches!(error.code, ErrorCode::LeaderNotReady | ErrorCode::ConcurrentTransactions) => {}
                    result => return result,
                }
            }
        };
        soon("a loaded partition", attempts).await
    }

    /// Sends a request, and returns its id for [`Self::settled`].
    pub(crate) fn begin_settle(&mut self, settle: pb::SettleJobs) -> u64 {
        self.request_count += 1;
        let settles = vec![pb::SettleJobs { request_id: self.request_count, ..settle }];
        self.send(pb::WorkRequest { settles, ..Default::default() });
        self.request_count
    }

    pub(crate) async fn settled(&mut self, request_id: u64) -> Result<Vec<pb::RefusedJobs>, Error> {
        self.receive_until(|worker| worker.settled.contains_key(&request_id)).await;
        let settled = self.settled.remove(&request_id).expect("it has arrived");
        settled.error.map_or(Ok(settled.refused), |error| Err(Error::from_detail(&error)))
    }

    pub(crate) async fn receive_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            assert_eq!(self.receive().await, Ok(true), "the stream has ended");
        }
    }

    /// Closes the sending half.
    pub(crate) fn close(&mut self) {
        self.requests = None;
    }

    /// Waits for the end of the stream.
    pub(crate) async fn ended(&mut self) -> Result<(), Error> {
        while self.receive().await? {}
        Ok(())
    }

    /// Takes one response. Returns false at the end of the stream.
    async fn receive(&mut self) -> Result<bool, Error> {
        let Some(response) = soon("a response", self.responses.message()).await.map_err(error_of)? else {
            return Ok(false);
        };
        if let Some(joined) = response.joined {
            self.joined = joined;
        }
        for pb::JobDelivery { topic_id, partition, batches, jobs, is_alone } in response.deliveries {
            let mut records = records_of(&batches).into_iter();
            for pb::LockedJobs { first, count, lock, deliveries } in jobs {
                for offset in first..first + i64::from(count) {
                    let record = records.find(|record| record.offset.get() == offset).expect("each job has its record");
                    let topic_id = topic_id.clone();
                    self.jobs.push_back(Job { topic_id, partition, offset, lock, deliveries, is_alone, record });
                }
            }
        }
        self.settled.extend(response.settled.into_iter().map(|settled| (settled.request_id, settled)));
        self.troubles.extend(response.troubles.iter().map(Error::from_detail));
        self.revoked = response.revoked.or(self.revoked);
        self.throttled_ms += response.throttled_ms;
        Ok(true)
    }
}
