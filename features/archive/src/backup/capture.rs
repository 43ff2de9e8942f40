//! The controller's calls to the brokers for one backup, in the order that makes the backup consistent.
//!
//! 1. `Progress` of queues and groups. Their effects were committed before, so all later steps see them.
//! 2. `Pause`: every commit is now in all its partitions or in none, and stays so.
//! 3. `Offsets` of these commits, and the metadata. The cuts will have the records below each offset.
//! 4. `Cut`.
//! 5. `Resume`.
//! 6. `Save`: the slow work, while the cluster goes on. It captures the schemas, which were registered before the
//!    records that name them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use futures::future::join_all;
use prost::Message;

use super::calls::{Entry, Request, Response, Step};
use super::cluster::{Report, report};
use super::participant::Participant;
use super::save::Saver;
use super::{progress, wire};
use crate::env::timeout;

/// What the brokers have done for a backup.
#[derive(Debug, Default)]
pub(super) struct Answers {
    /// The transaction coordinators that led and paused throughout.
    pub(super) paused: Vec<Entry>,
    /// The content of each file that was written.
    pub(super) saved: BTreeMap<BrokerId, Vec<Entry>>,
    /// Why a broker has left out partitions, or has written no file.
    pub(super) failures: BTreeMap<BrokerId, String>,
}

/// The brokers that take part in one backup. A broker that fails a step takes no further part: its call may still
/// arrive, out of order.
pub(super) struct Round<'a> {
    here: &'a Participant,
    backup: BackupId,
    /// Each broker with its session, which is 0 before the first step.
    sessions: BTreeMap<BrokerId, u64>,
    answers: Answers,
}

impl<'a> Round<'a> {
    pub(super) fn new(here: &'a Participant, backup: BackupId) -> Self {
        let (mut sessions, mut answers) = (BTreeMap::new(), Answers::default());
        here.saver.cluster.table().with(|table| {
            for broker in table.brokers() {
                // Waiting for a broker that is down would use up the pause.
                if broker.fenced && broker.id != here.saver.cluster.me() {
                    answers.failures.insert(broker.id, "it is down".to_owned());
                } else {
                    sessions.insert(broker.id, 0);
                }
            }
        });
        Self { here, backup, sessions, answers }
    }

    /// Runs the step `Progress`. Returns false if an injected bug has left it out.
    pub(super) async fn capture_progress(&mut self) -> bool {
        let is_skipped =
            [Bug::ProgressAtCut, Bug::ProgressAfterPause, Bug::CutBeforeOffsets].into_iter().any(is_injected);
        if !is_skipped {
            self.step_progress().await;
        }
        !is_skipped
    }

    async fn step_progress(&mut self) {
        let topics = self.here.saver.cluster.table().with(progress::wanted);
        self.step(Request { queue_topics: topics.into_iter().collect(), ..request(Step::Progress) }).await;
    }

    /// Runs the steps from `Pause` to `Resume`, and returns the metadata that belongs to the cuts.
    pub(super) async fn capture(&mut self, with_objects: &BTreeSet<TopicPartition>) -> MetadataTable {
        let published = self.here.saver.cluster.table();
        let pauses = published.with(|table| table.topic_named(InternalTopic::Transactions.name()).is_some());
        if pauses {
            self.step(request(Step::Pause)).await;
        }
        if is_injected(Bug::ProgressAfterPause) {
            self.step_progress().await;
        }
        let table = published.with(MetadataTable::clone);
        let cut = Request { with_objects: with_objects.iter().map(|tp| (*tp).into()).collect(), ..request(Step::Cut) };
        if is_injected(Bug::CutBeforeOffsets) {
            self.step(cut).await;
            self.step(request(Step::Offsets)).await;
        } else {
            self.step(request(Step::Offsets)).await;
            self.step(cut).await;
        }
        if pauses {
            let resumed = self.step(request(Step::Resume)).await;
            self.answers.paused = resumed.into_iter().flat_map(|(_, response)| response.entries).collect();
        }
        table
    }

    /// Waits until every broker has written its file, or has failed.
    pub(super) async fn save(mut self, progress: &Report) -> Answers {
        let env = &self.here.saver.env;
        let timing = self.here.saver.timing();
        let until = env.elapsed() + timing.part + timing.store + timing.call;
        let mut counts = BTreeMap::new();
        while !self.sessions.is_empty() && env.elapsed() < until {
            for (broker, response) in self.step(request(Step::Save)).await {
                counts.insert(broker, (response.done as usize, response.total as usize));
                if response.is_saved {
                    self.sessions.remove(&broker);
                    self.answers.saved.insert(broker, response.entries);
                    self.answers.failures.extend((!response.failure.is_empty()).then_some((broker, response.failure)));
                }
            }
            let (done, total) = counts.values().fold((0, 0), |sum, next| (sum.0 + next.0, sum.1 + next.1));
            report(progress, "uploading the partitions' newest records", done, total);
        }
        self.answers.failures.extend(self.sessions.keys().map(|broker| (*broker, "it took too long".to_owned())));
        self.answers
    }

    /// Calls all brokers at once, and returns the responses of those that succeed.
    async fn step(&mut self, request: Request) -> Vec<(BrokerId, Response)> {
        let calls = self.sessions.iter().map(|(broker, session)| {
            let request = Request { backup: wire::show_backup(self.backup), session: *session, ..request.clone() };
            call(self.here, *broker, request.encode_to_vec().into())
        });
        let results = join_all(calls).await;
        let mut responses = Vec::new();
        for (broker, result) in std::mem::take(&mut self.sessions).into_keys().zip(results) {
            match result {
                Ok(response) => {
                    self.sessions.insert(broker, response.session);
                    responses.push((broker, response));
                }
                Err(error) => drop(self.answers.failures.insert(broker, error.message)),
            }
        }
        responses
    }
}

fn request(step: Step) -> Request {
    Request { step: step.into(), ..Request::default() }
}

async fn call(here: &Participant, to: BrokerId, request: Bytes) -> Result<Response, Error> {
    let Saver { env, cluster, .. } = &here.saver;
    let timing = here.saver.timing();
    let answered = async {
        if to == cluster.me() { here.answer(request).await } else { cluster.call(to, request, timing.call).await }
    };
    let answer = timeout(&**env, timing.call, answered).await;
    let answer = answer.ok_or_else(|| Error::new(ErrorCode::TimedOut, "it did not answer in time"))??;
    Response::decode(answer)
        .map_err(|error| Error::new(ErrorCode::Internal, format!("its answer is malformed: {error}")))
}
