//! Queues a group member's offset commits, retries them, and delivers the results to waiting callers.
//!
//! The queue holds the commits oldest first. A commit stays queued until it succeeds or fails for good. A new commit is
//! merged into the last one if that has not been sent yet:
//!
//! ```text
//!   | sent | sent | refused, will be sent again | not sent yet |  <- new commits
//! ```
//!
//! The committed offset of a partition must not move back. So a commit that is sent again omits the partitions that a
//! later commit contains.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};

use flowstone_protocol::pb;
use tokio::sync::oneshot;

use super::membership::Part;
use crate::error::{Error, Result};
use crate::offsets::LogPosition;

/// Maximum number of offset commits in flight; the broker allows 64. At the limit, further commits are merged into a
/// single queued commit, which is sent once an earlier one is answered.
pub(super) const COMMITS_IN_FLIGHT_MAX: usize = 16;

/// Consumer offsets to commit, by partition.
pub(super) type Offsets = BTreeMap<Part, LogPosition>;

/// Errors of failed offset commits, by partition.
pub(super) type Failures = BTreeMap<Part, Error>;

/// Sends the result of a commit to the program that waits for it.
pub(super) type ReplySender = oneshot::Sender<Result<()>>;

/// A group member's pending offset commits, oldest first: those in flight, then those not sent yet.
#[derive(Debug, Default)]
pub(super) struct Commits {
    queue: VecDeque<Commit>,
    last_request: u64,
    /// The metadata that each later commit of a partition carries.
    pub(super) metadata: BTreeMap<Part, String>,
}

/// An offset commit that is queued or awaiting the coordinator's response.
#[derive(Debug, Default)]
struct Commit {
    attempt: Attempt,
    offsets: Offsets,
    /// Partitions dropped from this commit, for example because they were reassigned, each with the error to report.
    failures: Failures,
    /// Error of the last attempt, if the commit will be sent again.
    trouble: Option<Error>,
    replies: Vec<Arc<Reply>>,
}

/// Whether an offset commit is waiting to be sent, was sent, or must be sent again. Every commit returns to `Waiting`
/// when the member opens a new stream to the coordinator.
#[derive(Clone, Copy, Debug, Default)]
enum Attempt {
    /// Not sent yet, because too many commits are in flight or the coordinator is not connected.
    #[default]
    Waiting,
    /// The commit was sent with this request id and member epoch.
    Sent { request_id: u64, epoch: i32 },
    /// The coordinator refused the commit because it was sent under `epoch`, an outdated member epoch. The commit is
    /// sent again once the member has a newer epoch.
    Stale { epoch: i32 },
}

/// The pending reply to a caller that waits for an offset commit. If that commit must be resent, a later commit with
/// newer offsets may take over some of its partitions. The reply then waits for both commits, and is an error if one of
/// the caller's partitions fails in either.
#[derive(Debug)]
struct Reply {
    sender: ReplySender,
    /// Partitions whose offsets the waiting caller asked to commit.
    parts: BTreeSet<Part>,
    failure: OnceLock<Error>,
}

impl Reply {
    fn new(sender: ReplySender, parts: BTreeSet<Part>) -> Arc<Self> {
        Arc::new(Self { sender, parts, failure: OnceLock::new() })
    }

    /// Records the result of one of the offset commits that this reply waits for. Only `failures` of the reply's own
    /// partitions count. After the last of these commits, sends the reply: the first failure, or success.
    fn settle(self: Arc<Self>, failures: &Failures) {
        if let Some((_, failure)) = failures.iter().find(|(part, _)| self.parts.contains(part)) {
            self.failure.get_or_init(|| failure.clone());
        }
        if let Some(Self { sender, failure, .. }) = Arc::into_inner(self) {
            // The receiver may have been dropped.
            let _ = sender.send(failure.into_inner().map_or(Ok(()), Err));
        }
    }
}

impl Commit {
    fn is_waiting(&self) -> bool {
        matches!(self.attempt, Attempt::Waiting)
    }

    /// Sends the offset commit's result to all waiting callers. If the commit failed for a partition that none of them
    /// asked to commit, returns that error, because it would otherwise go unreported.
    fn settle(self) -> Option<Error> {
        let Self { failures, replies, .. } = self;
        let is_asked_for = |part: &Part| replies.iter().any(|reply| reply.parts.contains(part));
        let unasked = failures.iter().find(|(part, _)| !is_asked_for(part)).map(|(_, error)| error.clone());
        replies.into_iter().for_each(|reply| reply.settle(&failures));
        unasked
    }
}

/// The coordinator's answer to a commit.
#[derive(Debug)]
pub(super) enum Answer {
    /// The commit was sent with an old member epoch. It is sent again with the current epoch.
    Stale,
    /// The commit failed with a retriable error, for example because the coordinator moved. It is resent after
    /// reconnecting or after the next heartbeat.
    Later(Error),
    /// The result is final: each offset was either stored or rejected. Call [`Ended::settle`] to notify the waiting
    /// callers.
    Ended(Ended),
}

/// An offset commit that the coordinator has answered. The callers that await it have not been notified yet.
#[derive(Debug)]
pub(super) struct Ended {
    commit: Commit,
    /// Error for each partition whose offset the coordinator refused to commit.
    pub(super) refused: Failures,
}

impl Ended {
    /// Returns the offsets that this commit has stored at the group coordinator, by partition.
    pub(super) fn stored(&self) -> &Offsets {
        &self.commit.offsets
    }

    /// Sends the offset commit's result to all waiting callers. If the commit failed for a partition that none of them
    /// asked to commit, returns that error, because it would otherwise go unreported.
    pub(super) fn settle(mut self) -> Option<Error> {
        self.commit.failures.extend(self.refused);
        self.commit.settle()
    }
}

impl Commits {
    /// Queues a commit of `offsets`, whose result is sent to `reply`, if given. Merges the commit with the last queued
    /// one if that has not been sent yet.
    pub(super) fn add(&mut self, offsets: Offsets, reply: Option<ReplySender>) {
        if !self.queue.back().is_some_and(|last| last.is_waiting() && last.failures.is_empty()) {
            self.queue.push_back(Commit::default());
        }
        if let Some(last) = self.queue.back_mut() {
            last.replies.retain(|reply| !reply.sender.is_closed());
            last.replies.extend(reply.map(|reply| Reply::new(reply, offsets.keys().cloned().collect())));
            last.offsets.extend(offsets);
        }
    }

    /// Marks queued commits as sent under member epoch `epoch`, up to the in-flight limit, and returns their requests.
    pub(super) fn requests(&mut self, epoch: i32) -> Vec<pb::SessionRequest> {
        let in_flight = self.queue.iter().filter(|commit| !commit.is_waiting()).count();
        let most = COMMITS_IN_FLIGHT_MAX.saturating_sub(in_flight);
        let mut requests = Vec::new();
        for commit in self.queue.iter_mut().filter(|commit| commit.is_waiting()).take(most) {
            self.last_request += 1;
            commit.attempt = Attempt::Sent { request_id: self.last_request, epoch };
            let offsets = commit.offsets.iter().map(|(part, at)| to_pb(part, *at, self.metadata.get(part))).collect();
            let request = pb::SessionCommit { request_id: self.last_request, member_epoch: epoch, offsets };
            let request = pb::session_request::Request::Commit(request);
            requests.push(pb::SessionRequest { request: Some(request) });
        }
        requests
    }

    /// Marks all pending commits for resending, in order, after the member has reconnected to the coordinator.
    pub(super) fn stream_began(&mut self) {
        for commit in &mut self.queue {
            commit.attempt = Attempt::Waiting;
        }
    }

    /// Handles a new member epoch, `epoch`: requeues the offset commits that the coordinator refused because their
    /// epoch was stale. Returns the errors of failed commits that no caller is waiting for.
    pub(super) fn epoch_began(&mut self, epoch: i32) -> Vec<Error> {
        let mut unasked = Vec::new();
        let mut at = 0;
        while let Some(commit) = self.queue.get(at) {
            let is_behind = matches!(commit.attempt, Attempt::Stale { epoch: sent } if sent != epoch);
            if is_behind && !self.wait_again(at, &mut unasked) {
                continue;
            }
            at += 1;
        }
        unasked
    }

    /// Marks the offset commit at queue index `at` for resending. Removes the partitions that a later commit also
    /// contains. The callers that await this commit then also wait for that later commit.
    ///
    /// Returns false if no partition is left to resend. The commit is then finished, and errors that no caller awaits
    /// are added to `unasked`.
    fn wait_again(&mut self, at: usize, unasked: &mut Vec<Error>) -> bool {
        let Some(mut commit) = self.queue.remove(at) else { return false };
        for later in self.queue.range_mut(at..) {
            let before = commit.offsets.len();
            commit.offsets.retain(|part, _| !later.offsets.contains_key(part));
            if commit.offsets.len() < before {
                later.replies.extend(commit.replies.iter().cloned());
            }
        }
        if commit.offsets.is_empty() {
            unasked.extend(commit.settle());
            return false;
        }
        commit.attempt = Attempt::Waiting;
        self.queue.insert(at, commit);
        true
    }

    /// Handles the coordinator's response to an offset commit. Returns the outcome, and the commit errors that no
    /// caller is waiting to receive. Returns `None` if the response matches no commit in flight.
    pub(super) fn answered(&mut self, answer: &pb::Committed) -> Option<(Answer, Vec<Error>)> {
        let is_it = |attempt: Attempt| match attempt {
            Attempt::Sent { request_id, epoch } if request_id == answer.request_id => Some(epoch),
            _ => None,
        };
        let (at, epoch) =
            self.queue.iter().enumerate().find_map(|(at, commit)| is_it(commit.attempt).map(|epoch| (at, epoch)))?;
        let mut unasked = Vec::new();
        let is_stale = |failed: &pb::OffsetError| {
            failed.error.as_ref().is_some_and(|detail| detail.code() == pb::ErrorCode::StaleMemberEpoch)
        };
        if answer.errors.iter().any(is_stale) {
            self.queue[at].attempt = Attempt::Stale { epoch };
            return Some((Answer::Stale, unasked));
        }
        let passing =
            |failed: &pb::OffsetError| failed.error.as_ref().map(Error::from_detail).filter(Error::is_retriable);
        if let Some(error) = answer.errors.iter().find_map(passing) {
            self.queue[at].trouble = Some(error.clone());
            self.wait_again(at, &mut unasked);
            return Some((Answer::Later(error), unasked));
        }
        let mut commit = self.queue.remove(at)?;
        let refusal = |failed: &pb::OffsetError| {
            let detail = failed.error.as_ref()?;
            Some(((failed.topic_id.clone(), failed.partition), Error::from_detail(detail)))
        };
        let refused: Failures = answer.errors.iter().filter_map(refusal).collect();
        commit.offsets.retain(|part, _| !refused.contains_key(part));
        Some((Answer::Ended(Ended { commit, refused }), unasked))
    }

    /// Fails the pending commits of the partitions that this member lost; `lost` holds the error for each partition.
    /// Returns the errors that no caller awaits, such as those of automatic commits.
    pub(super) fn lose(&mut self, lost: &Failures) -> Vec<Error> {
        for commit in &mut self.queue {
            for (part, error) in lost {
                if commit.offsets.remove(part).is_some() {
                    commit.failures.insert(part.clone(), error.clone());
                }
            }
        }
        let is_over = |commit: &Commit| commit.offsets.is_empty() && !commit.failures.is_empty();
        let (over, rest): (VecDeque<Commit>, _) = std::mem::take(&mut self.queue).into_iter().partition(is_over);
        self.queue = rest;
        over.into_iter().filter_map(Commit::settle).collect()
    }

    /// Fails all commits with this error. Returns the errors that no caller awaits, such as those of automatic commits.
    pub(super) fn fail(&mut self, error: &Error) -> Vec<Error> {
        let failed = std::mem::take(&mut self.queue).into_iter().filter_map(|mut commit| {
            let offsets = std::mem::take(&mut commit.offsets);
            commit.failures.extend(offsets.into_keys().map(|part| (part, error.clone())));
            commit.settle()
        });
        failed.collect()
    }

    /// Returns the error that is causing a pending offset commit to be retried, if any.
    pub(super) fn trouble(&self) -> Option<&Error> {
        self.queue.iter().find_map(|commit| commit.trouble.as_ref())
    }

    /// Returns whether an offset commit for this partition is queued or in flight.
    pub(super) fn has(&self, part: &Part) -> bool {
        self.queue.iter().any(|commit| commit.offsets.contains_key(part))
    }

    /// Returns whether no offset commit is queued or in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

fn to_pb(part: &Part, at: LogPosition, metadata: Option<&String>) -> pb::CommitOffset {
    pb::CommitOffset {
        topic_id: part.0.clone(),
        partition: part.1,
        offset: at.offset,
        leader_epoch: at.epoch,
        metadata: metadata.cloned().unwrap_or_default(),
    }
}
