//! Session of a consumer group's member: one stream on which the member joins, receives its assignment, sends
//! heartbeats and commits offsets.
//!
//! ```text
//!   client --messages--> session --calls--> coordinator
//!      ^                   |  ^                  |
//!      +--- a few answers -+  +---- wake --------+
//! ```
//!
//! The session turns the member's messages into calls to the coordinator, and queues a few answers for the client. The
//! coordinator wakes the session when the member's state may have changed.
//!
//! Each session is one task. Assignments are not queued: the session builds the newest assignment from the group's
//! committed state when the stream has space for it. A member that does not read its answers therefore uses memory for
//! at most [`ANSWERS_MAX`] answers and [`COMMITS_MAX`] commits. While the queue of answers is full, the session also
//! stops reading the member's messages. The member's heartbeats then no longer arrive, so the coordinator removes it
//! from the group.

use std::sync::Arc;
use std::time::Duration;

use flowstone_api::ErrorStatus;
use flowstone_broker_net::sockets::receiving::CallReservations;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::groups::calls::members::{Joined, Membership, join};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_coordination::groups::commands::{Join, Subscription};
use flowstone_coordination::groups::tasks::{Readiness, TaskReport};
use flowstone_protocol::pb::session_request::Request as Asked;
use flowstone_protocol::pb::session_response::Response as Told;
use flowstone_protocol::{Error, ErrorCode, Offset, pb};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use prost::Message;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{parse_offsets, parse_partitions, to_errors, to_partitions};
use crate::calls::unreadable;

/// Maximum number of responses queued for sending on the gRPC stream of one consumer group member.
const ANSWERS_MAX: usize = 4;
/// Maximum number of commits of one session that are in progress at the same time.
const COMMITS_MAX: usize = 64;
/// Maximum time from the start of the stream until its first message, `join`, arrives.
const JOIN_MAX: Duration = Duration::from_secs(30);

type Answers = mpsc::Sender<Result<pb::SessionResponse, Status>>;

/// Spawns the task that handles the request stream of one consumer group member. Returns the stream of responses to
/// that member.
pub(super) fn begin(
    node: Arc<Node>,
    caller: Caller,
    requests: Streaming<pb::SessionRequest>,
    held: CallReservations,
) -> ReceiverStream<Result<pb::SessionResponse, Status>> {
    let (answers, stream) = mpsc::channel(ANSWERS_MAX);
    tokio::spawn(async move {
        node.metrics.received(Api::Groups, 0);
        let ended = run(&node, &caller, requests, &held, &answers).await;
        if let Err(error) = ended {
            node.metrics.refused(Api::Groups, &error);
            // If the client is gone or does not read, it gets no error, only the end of the stream.
            drop(answers.try_send(Err(error.to_status())));
        }
    });
    ReceiverStream::new(stream)
}

/// State of the session (gRPC stream) of one consumer group member.
struct Session<'a> {
    node: &'a Arc<Node>,
    caller: &'a Caller,
    member: Membership,
    answers: &'a Answers,
    /// Last assignment that was sent to the member; `None` before the first one.
    told: Option<pb::Assignment>,
    /// Version of the member's state at the time when the member was last sent a complete assignment. The version is
    /// the offset of the `__consumer_offsets` record that holds the state.
    seen: Option<Offset>,
    commits: FuturesUnordered<BoxFuture<'a, pb::Committed>>,
}

/// Reason why the session of a consumer group member ends.
enum End {
    /// The client closed the stream, or the member left the group.
    Gone,
    /// The session ends with this error. Either the membership has ended, or the member must reconnect on a new stream,
    /// possibly to another broker.
    Over(Error),
}

async fn run(
    node: &Arc<Node>,
    caller: &Caller,
    mut requests: Streaming<pb::SessionRequest>,
    held: &CallReservations,
    answers: &Answers,
) -> Result<(), Error> {
    let mut drain = node.drain.clone();
    let first = tokio::select! {
        first = tokio::time::timeout(JOIN_MAX, requests.message()) => first,
        () = drained(&mut drain) => return Err(Error::shutting_down()),
    };
    let first = first.map_err(|_| {
        Error::new(
            ErrorCode::TimedOut,
            "no `join` arrived on this stream in time; send it as soon as the stream is open",
        )
    })?;
    let first =
        first.map_err(|status| broken(node, &status).unwrap_or_else(|| Error::new(ErrorCode::TimedOut, "gone")))?;
    held.release();
    let Some(pb::SessionRequest { request: Some(Asked::Join(mut asked)) }) = first else {
        return Err(Error::new(ErrorCode::InvalidRequest, "a session begins with `join`"));
    };
    let report = TaskReport::new(asked.standbys, parse_readiness(asked.readiness.take().unwrap_or_default())?)?;
    let instance = asked.instance_id.clone();
    let Joined { member, epoch, session_timeout_ms, heartbeat_interval } =
        join(node, caller, parse_join(asked)?, report).await?;
    let joined = pb::Joined {
        member_id: member.id.to_string(),
        member_epoch: epoch,
        session_timeout_ms,
        heartbeat_interval_ms: i32::try_from(heartbeat_interval.as_millis()).unwrap_or(i32::MAX).max(1),
    };
    let mut session =
        Session { node, caller, member, answers, told: None, seen: None, commits: FuturesUnordered::new() };
    let end = match session.tell(Told::Joined(joined)).await {
        Ok(()) => session.serve(&mut requests, held).await,
        Err(end) => end,
    };
    session.member.disconnect();
    if let End::Over(error) = end {
        let error = session.member.reason_for_end(&instance, error);
        node.metrics.refused(Api::Groups, &error);
        let told = pb::SessionResponse { response: Some(Told::Ended(error.to_detail())) };
        // If the client does not read, it gets no error, only the end of the stream.
        drop(answers.try_send(Ok(told)));
    }
    Ok(())
}

impl Session<'_> {
    async fn serve(&mut self, requests: &mut Streaming<pb::SessionRequest>, held: &CallReservations) -> End {
        let mut drain = self.node.drain.clone();
        let mut topics = self.node.table.changes();
        let mut permissions = self.caller.watch();
        let mut asked = true;
        loop {
            // Marks the changes as seen before the state is read. A change during the read then wakes the session
            // again.
            topics.borrow_and_update();
            let is_whole = match self.tell_assignment().await {
                Ok(is_whole) => is_whole,
                Err(end) => return end,
            };
            tokio::select! {
                // The next iteration reads the state.
                () = self.member.session.wake.notified() => {}
                Ok(()) = topics.changed(), if !is_whole => {}
                () = self.answers.closed() => return End::Gone,
                () = drained(&mut drain) => return End::Over(Error::shutting_down()),
                changed = permissions.changed() => {
                    if let Err(error) = changed.and_then(|()| self.member.check_permission(self.caller)) {
                        return self.answer_commits().await.err().unwrap_or(End::Over(error));
                    }
                }
                Some(committed) = self.commits.next(), if !self.commits.is_empty() => {
                    if let Err(end) = self.tell(Told::Committed(committed)).await {
                        return end;
                    }
                }
                request = requests.message(), if asked && self.commits.len() < COMMITS_MAX => match request {
                    Ok(Some(request)) => {
                        let taken = self.take(request).await;
                        held.release();
                        if let Err(end) = taken {
                            return end;
                        }
                    }
                    // The client has only closed its sending half. Its commits are still answered, and its membership
                    // ends when the session timeout expires.
                    Ok(None) => asked = false,
                    Err(status) => return broken(self.node, &status).map_or(End::Gone, End::Over),
                },
            }
            if !asked && self.commits.is_empty() {
                return End::Gone;
            }
        }
    }

    /// Sends a message to the member. Returns the reason if the session ends before the message is sent.
    async fn tell(&mut self, told: Told) -> Result<(), End> {
        let told = pb::SessionResponse { response: Some(told) };
        let bytes = told.encoded_len();
        let mut drain = self.node.drain.clone();
        let sending = self.answers.send(Ok(told));
        tokio::pin!(sending);
        loop {
            tokio::select! {
                biased;
                sent = &mut sending => {
                    self.node.metrics.sent(Api::Groups, None, bytes);
                    return sent.map_err(|_| End::Gone);
                }
                () = self.member.session.wake.notified() => {
                    if let Some(why) = self.member.session.ended() {
                        return Err(End::Over(why.clone()));
                    }
                    // The change does not end the session. It is handled after this message.
                }
                () = drained(&mut drain) => return Err(End::Over(Error::shutting_down())),
            }
        }
    }

    /// Sends the member its assignment if it differs from the last one that was sent. Returns whether the assignment
    /// was complete: partitions are left out while this broker does not know the name of their topic.
    async fn tell_assignment(&mut self) -> Result<bool, End> {
        let Some(found) = self.member.assignment(self.node, self.seen).map_err(End::Over)? else { return Ok(true) };
        let assignment = pb::Assignment {
            member_epoch: found.member_epoch,
            group_epoch: found.group_epoch,
            partitions: to_partitions(found.partitions),
            pending: to_partitions(found.pending),
            standby_tasks: found.standby_tasks,
        };
        let is_news = self.told.as_ref().is_none_or(|told| {
            told.member_epoch != assignment.member_epoch
                || told.partitions != assignment.partitions
                || told.pending != assignment.pending
                || told.standby_tasks != assignment.standby_tasks
        });
        if is_news {
            self.tell(Told::Assignment(assignment.clone())).await?;
            self.told = Some(assignment);
        }
        if found.is_whole {
            self.seen = Some(found.changed_at);
        }
        Ok(found.is_whole)
    }

    async fn take(&mut self, request: pb::SessionRequest) -> Result<(), End> {
        self.node.metrics.received(Api::Groups, request.encoded_len());
        self.member.note_message();
        match request.request {
            Some(Asked::Heartbeat(heartbeat)) => self.take_heartbeat(heartbeat).await,
            Some(Asked::Commit(commit)) => {
                self.take_commit(commit).await;
                Ok(())
            }
            Some(Asked::Leave(leave)) => {
                self.answer_commits().await?;
                self.member.leave(self.node, leave.keep_place).await.map_err(End::Over)?;
                Err(End::Gone)
            }
            Some(Asked::Join(_)) => {
                let what = "this session has joined already; open another stream for another membership";
                Err(End::Over(Error::new(ErrorCode::InvalidRequest, what)))
            }
            None => {
                let what = "this broker does not support the request; check which release the broker runs";
                Err(End::Over(Error::new(ErrorCode::Unsupported, what)))
            }
        }
    }

    /// Waits until the member's commits in progress are finished and answered.
    async fn answer_commits(&mut self) -> Result<(), End> {
        while let Some(committed) = self.commits.next().await {
            self.tell(Told::Committed(committed)).await?;
        }
        Ok(())
    }

    async fn take_heartbeat(&mut self, heartbeat: pb::MemberHeartbeat) -> Result<(), End> {
        let owned = heartbeat.owned_set.then(|| parse_partitions(&heartbeat.owned)).transpose().map_err(End::Over)?;
        if let Some(readiness) = heartbeat.readiness {
            self.member.set_readiness(parse_readiness(readiness).map_err(End::Over)?);
        }
        let subscription = heartbeat.subscription.map(parse_subscription);
        let taken = self.member.heartbeat(self.node, self.caller, heartbeat.member_epoch, owned, subscription).await;
        let member_epoch = taken.map_err(End::Over)?;
        self.tell(Told::Heartbeat(pb::HeartbeatTaken { member_epoch })).await
    }

    async fn take_commit(&mut self, commit: pb::SessionCommit) {
        let all: Vec<_> = commit.offsets.iter().map(|offset| (offset.topic_id.clone(), offset.partition)).collect();
        let (offsets, mut errors) = parse_offsets(commit.offsets);
        let committing = self.member.commit(self.node, self.caller, commit.member_epoch, offsets).await;
        let request_id = commit.request_id;
        let committed = committing.map(move |committed| {
            match committed {
                Ok(refused) => errors.extend(to_errors(refused)),
                Err(error) => errors = all_failed(all, &error),
            }
            pb::Committed { request_id, errors }
        });
        self.commits.push(committed.boxed());
    }
}

async fn drained(drain: &mut watch::Receiver<bool>) {
    // An error means that the broker has shut down completely.
    drop(drain.wait_for(|drains| *drains).await);
}

fn all_failed(all: Vec<(bytes::Bytes, i32)>, error: &Error) -> Vec<pb::OffsetError> {
    let failed = all.into_iter().map(|(topic_id, partition)| pb::OffsetError {
        topic_id,
        partition,
        error: Some(error.to_detail()),
    });
    failed.collect()
}

/// Converts a failure to read a member's next message into the error to send back. Returns `None` if the client has
/// disconnected.
fn broken(node: &Node, status: &Status) -> Option<Error> {
    let bytes_max = node.config.limits.admin_request_bytes;
    unreadable(status, "SessionRequest", "limits.admin_request_bytes", bytes_max)
}

fn parse_join(asked: pb::JoinGroup) -> Result<Join, Error> {
    Ok(Join {
        group: asked.group.into(),
        member: asked.member_id.into(),
        epoch: asked.member_epoch,
        instance: asked.instance_id,
        client_id: asked.client_id,
        host: String::new(),
        identity: None,
        rack: asked.rack,
        subscription: Subscription { topics: asked.topics, pattern: asked.topic_pattern },
        assignor: asked.assignor,
        session_timeout_ms: asked.session_timeout_ms,
        rebalance_timeout_ms: asked.rebalance_timeout_ms,
        owned: parse_partitions(&asked.owned)?,
    })
}

fn parse_readiness(readiness: pb::Readiness) -> Result<Readiness, Error> {
    Readiness::new(readiness.tasks.into_iter().map(|lag| (lag.task, lag.records)))
}

fn parse_subscription(asked: pb::Subscription) -> Subscription {
    Subscription { topics: asked.topics, pattern: asked.topic_pattern }
}
