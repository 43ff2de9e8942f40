//! State machine of one consumer group member. It tracks which partitions the member owns, which it must release, and
//! what to send to the coordinator next. It does no I/O: callers pass in the time and carry out the returned actions.
//!
//! In this example, the coordinator replaces partition `a` with partition `d` in the member's assignment:
//!
//! ```text
//!   assigned:  [a b c] -> [b c d]
//!   owned:      a b c  ->  a b c d    `d` is new, and `a` is being released: its records are no longer returned
//!                      ->    b c d    the program has finished the records of `a`
//! ```

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::pb;
use flowstone_protocol::pb::session_request::Request as Say;
use flowstone_protocol::pb::session_response::Response as Heard;

use crate::error::{Error, ErrorCode};

/// A partition, as (topic id, partition number).
pub(crate) type Part = (Bytes, i32);

/// An action that the caller of [`Membership`] must carry out.
#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    /// Send this request to the group coordinator.
    Send(Box<pb::SessionRequest>),
    /// Start reading this partition, which the member now owns. The string is the topic's name.
    Begin(Part, String),
    /// Stop returning records of this partition to the application. Call [`Membership::released`] once the application
    /// has processed the records that it already received.
    Revoke(Part),
    /// The partition may be assigned to another member. Offsets must not be committed for it any more.
    Lost(Part),
}

/// State of the session after a message from the coordinator.
#[derive(Debug)]
pub(crate) enum SessionStatus {
    /// The member's session with the group coordinator continues.
    Up,
    /// The stream to the coordinator has failed; the member should reconnect and rejoin.
    Again(Error),
    /// The membership has ended permanently.
    Over(Error),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// There is no stream to the coordinator.
    Away,
    /// The join request was sent, but not answered yet.
    Joining,
    /// The coordinator has accepted the join, but has not sent the assignment yet. In this phase the member must not
    /// report which partitions it owns. The coordinator would treat any assigned partition that the report lacks as
    /// released.
    Joined,
    /// The member has received its assignment.
    Assigned,
}

/// Client-side state machine of a group member: its epoch, its partitions and its heartbeat timers.
#[derive(Debug)]
pub(crate) struct Membership {
    /// The join request. Its epoch and owned partitions are filled in each time it is sent.
    join: pb::JoinGroup,
    phase: Phase,
    /// The member epoch that the coordinator assigned; 0 until the first is assigned.
    epoch: i32,
    /// Member epoch that this static member had when its session timed out; 0 if the session has not timed out. The
    /// member rejoins with this epoch. If it joined as a new member, it would fence any newer consumer that has the
    /// same instance id.
    epoch_before: i32,
    /// Partitions that the coordinator assigned to the member.
    assigned: BTreeSet<Part>,
    /// Tasks whose state the coordinator wants this member to copy.
    standby_tasks: Vec<i32>,
    /// Whether the member's partitions stay reserved for it after it leaves. At first true for static members.
    pub(crate) keeps_place: bool,
    /// Whether the member's current subscription has been sent to the coordinator.
    is_subscribed: bool,
    /// Whether the member's current readiness has been sent to the coordinator.
    is_readiness_sent: bool,
    /// Partitions that the member owns, including those that it is releasing.
    owned: BTreeSet<Part>,
    /// Revoked partitions that the member has not released yet; a subset of `owned`. Their records are no longer
    /// returned to the application.
    revoking: BTreeSet<Part>,
    session_timeout: Duration,
    heartbeat_interval: Duration,
    /// Time at which the last message from the coordinator arrived. The member counts its session timeout from this
    /// time. The coordinator started its own timer for this member no later, so it may expire the session first.
    heard: Instant,
    /// Time of the last message to the coordinator.
    said: Instant,
}

/// Session timeout that applies until the coordinator's join response supplies the real value.
const FIRST_SESSION_TIMEOUT: Duration = Duration::from_secs(45);
const FIRST_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// Time limit for the coordinator to answer a join request.
const JOIN_PATIENCE: Duration = Duration::from_secs(9);

impl Membership {
    pub(crate) fn new(join: pb::JoinGroup, now: Instant) -> Self {
        Self {
            keeps_place: !join.instance_id.is_empty(),
            join,
            phase: Phase::Away,
            epoch: 0,
            epoch_before: 0,
            assigned: BTreeSet::new(),
            standby_tasks: Vec::new(),
            is_subscribed: true,
            is_readiness_sent: true,
            owned: BTreeSet::new(),
            revoking: BTreeSet::new(),
            session_timeout: FIRST_SESSION_TIMEOUT,
            heartbeat_interval: FIRST_HEARTBEAT_INTERVAL,
            heard: now,
            said: now,
        }
    }

    /// Returns the member epoch, with which offsets are committed.
    pub(crate) fn epoch(&self) -> i32 {
        self.epoch
    }

    pub(crate) fn member_id(&self) -> &str {
        &self.join.member_id
    }

    pub(crate) fn group(&self) -> &str {
        &self.join.group
    }

    /// Returns the time without heartbeats after which the coordinator removes the member.
    pub(crate) fn session_timeout(&self) -> Duration {
        self.session_timeout
    }

    /// Returns whether the group coordinator has accepted the join request that this member sent on its current gRPC
    /// stream.
    pub(crate) fn is_member(&self) -> bool {
        matches!(self.phase, Phase::Joined | Phase::Assigned)
    }

    /// Returns whether the member owns exactly its assigned partitions, and its consumer knows the next offset to read
    /// in each. `held` is the number of partitions for which the consumer knows that offset.
    pub(crate) fn is_settled(&self, held: usize) -> bool {
        self.phase == Phase::Assigned && self.owned == self.assigned && self.owned.len() == held
    }

    /// Returns whether the coordinator assigned no partitions to this member.
    pub(crate) fn has_none(&self) -> bool {
        self.phase == Phase::Assigned && self.owned.is_empty()
    }

    /// Returns the topics that the member subscribes to by name.
    pub(crate) fn topics(&self) -> &[String] {
        &self.join.topics
    }

    /// Returns the join request to send on a newly opened stream to the coordinator. The request resumes the existing
    /// membership, if there is one.
    pub(crate) fn connected(&mut self, now: Instant) -> Step {
        self.phase = Phase::Joining;
        self.said = now;
        (self.is_subscribed, self.is_readiness_sent) = (true, true);
        let member_epoch = self.epoch.max(self.epoch_before);
        let join = pb::JoinGroup { member_epoch, owned: by_topic(&self.owned), ..self.join.clone() };
        send(Say::Join(join))
    }

    /// Records that the stream to the coordinator broke. The membership lasts until the session timeout.
    pub(crate) fn broken(&mut self) {
        self.phase = Phase::Away;
    }

    /// Handles a message from the group coordinator. Returns the actions to perform and the status of the member's
    /// session. Ignores responses to offset commits, which the caller must handle.
    pub(crate) fn heard(&mut self, response: pb::SessionResponse, now: Instant) -> (Vec<Step>, SessionStatus) {
        self.heard = now;
        match response.response {
            Some(Heard::Joined(joined)) => {
                self.phase = Phase::Joined;
                if !joined.member_id.is_empty() {
                    self.join.member_id = joined.member_id;
                }
                (self.epoch, self.epoch_before) = (joined.member_epoch, 0);
                let span = |ms: i32, least: u64| Duration::from_millis(u64::try_from(ms).unwrap_or(0).max(least));
                self.session_timeout = span(joined.session_timeout_ms, 10);
                self.heartbeat_interval = span(joined.heartbeat_interval_ms, 1).min(self.session_timeout / 2);
                let behind = !std::mem::replace(&mut self.is_subscribed, true);
                let subscription = behind.then(|| self.tell_subscription(now));
                (subscription.into_iter().chain(self.tell_readiness(now)).collect(), SessionStatus::Up)
            }
            Some(Heard::Assignment(assignment)) => (self.assigned(assignment, now), SessionStatus::Up),
            Some(Heard::Heartbeat(_) | Heard::Committed(_)) | None => (Vec::new(), SessionStatus::Up),
            Some(Heard::Ended(detail)) => self.ended(Error::from_detail(&detail)),
        }
    }

    fn assigned(&mut self, assignment: pb::Assignment, now: Instant) -> Vec<Step> {
        self.epoch = assignment.member_epoch;
        self.standby_tasks = assignment.standby_tasks;
        let mut steps = Vec::new();
        let mut assigned = BTreeSet::new();
        for topic in assignment.partitions {
            for partition in topic.partitions {
                let part = (topic.topic_id.clone(), partition);
                if self.owned.insert(part.clone()) {
                    steps.push(Step::Begin(part.clone(), topic.topic.clone()));
                }
                assigned.insert(part);
            }
        }
        for part in self.owned.difference(&assigned) {
            if self.revoking.insert(part.clone()) {
                steps.push(Step::Revoke(part.clone()));
            }
        }
        self.assigned = assigned;
        if self.phase == Phase::Joined {
            self.phase = Phase::Assigned;
        }
        // Report at once which partitions the member keeps, which are new and which it is still releasing.
        steps.push(self.tell_owned(now));
        steps
    }

    /// Gives up ownership of the revoked partitions `parts`, because the application has processed all records that it
    /// received from them. Returns the heartbeat that reports this to the coordinator, if one must be sent.
    pub(crate) fn released(&mut self, parts: &[Part], now: Instant) -> Option<Step> {
        let mut is_news = false;
        for part in parts {
            if self.revoking.remove(part) {
                self.owned.remove(part);
                is_news = true;
            }
        }
        (is_news && self.phase == Phase::Assigned).then(|| self.tell_owned(now))
    }

    fn tell_owned(&mut self, now: Instant) -> Step {
        self.said = now;
        send(Say::Heartbeat(pb::MemberHeartbeat {
            owned: by_topic(&self.owned),
            owned_set: true,
            member_epoch: self.epoch,
            ..Default::default()
        }))
    }

    /// Returns the tasks whose state the coordinator wants this member to copy.
    pub(crate) fn standby_tasks(&self) -> &[i32] {
        &self.standby_tasks
    }

    /// Changes the member's readiness. Returns the heartbeat that reports it, if it differs and the member has joined.
    pub(crate) fn report(&mut self, readiness: pb::Readiness, now: Instant) -> Option<Step> {
        self.is_readiness_sent &= self.join.readiness.as_ref() == Some(&readiness);
        self.join.readiness = Some(readiness);
        self.tell_readiness(now)
    }

    fn tell_readiness(&mut self, now: Instant) -> Option<Step> {
        if self.is_readiness_sent || !self.is_member() {
            return None;
        }
        (self.is_readiness_sent, self.said) = (true, now);
        let (member_epoch, readiness) = (self.epoch, self.join.readiness.clone());
        Some(send(Say::Heartbeat(pb::MemberHeartbeat { member_epoch, readiness, ..Default::default() })))
    }

    /// Changes the member's subscription. Returns the heartbeat that reports the change to the coordinator. Returns
    /// `None` if the member has not joined yet; the subscription is then sent with or after the join request.
    pub(crate) fn subscribe(&mut self, topics: Vec<String>, pattern: String, now: Instant) -> Option<Step> {
        (self.join.topics, self.join.topic_pattern) = (topics, pattern);
        if !self.is_member() {
            // The next join request contains the subscription, or it is sent after the answer to the current join
            // request.
            self.is_subscribed = false;
            return None;
        }
        Some(self.tell_subscription(now))
    }

    fn tell_subscription(&mut self, now: Instant) -> Step {
        self.said = now;
        let (topics, topic_pattern) = (self.join.topics.clone(), self.join.topic_pattern.clone());
        send(Say::Heartbeat(pb::MemberHeartbeat {
            member_epoch: self.epoch,
            subscription: Some(pb::Subscription { topics, topic_pattern }),
            ..Default::default()
        }))
    }

    fn ended(&mut self, error: Error) -> (Vec<Step>, SessionStatus) {
        self.phase = Phase::Away;
        match error.code() {
            ErrorCode::UnknownMember | ErrorCode::StaleMemberEpoch => (self.lose_all(), SessionStatus::Again(error)),
            _ if error.is_retriable() => (Vec::new(), SessionStatus::Again(error)),
            _ => (self.lose_all(), SessionStatus::Over(error)),
        }
    }

    /// Drops all partitions. The member then joins again as a new member.
    pub(crate) fn lose_all(&mut self) -> Vec<Step> {
        (self.epoch, self.epoch_before) = (0, 0);
        self.assigned.clear();
        if self.phase == Phase::Assigned {
            self.phase = Phase::Joined;
        }
        self.revoking.clear();
        std::mem::take(&mut self.owned).into_iter().map(Step::Lost).collect()
    }

    /// Returns a heartbeat if one is due. Drops all partitions if the coordinator has been silent for the session
    /// timeout, because it may have removed this member.
    pub(crate) fn tick(&mut self, now: Instant) -> Vec<Step> {
        if self.epoch > 0 && now.saturating_duration_since(self.heard) >= self.session_timeout {
            let epoch = self.epoch;
            let steps = self.lose_all();
            if !self.join.instance_id.is_empty() {
                self.epoch_before = epoch;
            }
            return steps;
        }
        if self.is_member() && now.saturating_duration_since(self.said) >= self.heartbeat_interval {
            self.said = now;
            return vec![send(Say::Heartbeat(pb::MemberHeartbeat { member_epoch: self.epoch, ..Default::default() }))];
        }
        Vec::new()
    }

    /// Returns when [`Membership::tick`] must be called next.
    pub(crate) fn next_tick(&self) -> Instant {
        let expiry = self.heard + self.session_timeout;
        match self.phase {
            Phase::Joined | Phase::Assigned => expiry.min(self.said + self.heartbeat_interval),
            // A member without an epoch owns nothing that could expire.
            _ if self.epoch == 0 => self.heard.max(self.said) + Duration::from_secs(3600),
            _ => expiry,
        }
    }

    /// Returns the time at which the stream to the coordinator counts as broken if nothing arrives; `None` while
    /// disconnected. The allowed silence is three heartbeat intervals, but at most half the session timeout. It may be
    /// longer while a join request is unanswered.
    pub(crate) fn stream_deadline(&self) -> Option<Instant> {
        let patience = (self.heartbeat_interval * 3).min(self.session_timeout / 2).max(Duration::from_millis(100));
        match self.phase {
            Phase::Away => None,
            Phase::Joining => Some(self.heard.max(self.said) + patience.max(JOIN_PATIENCE)),
            Phase::Joined | Phase::Assigned => Some(self.heard + patience),
        }
    }
}

fn send(request: Say) -> Step {
    Step::Send(Box::new(pb::SessionRequest { request: Some(request) }))
}

fn by_topic(parts: &BTreeSet<Part>) -> Vec<pb::TopicPartitions> {
    let mut topics: Vec<pb::TopicPartitions> = Vec::new();
    for (topic_id, partition) in parts {
        match topics.last_mut().filter(|last| last.topic_id == topic_id) {
            Some(last) => last.partitions.push(*partition),
            None => topics.push(pb::TopicPartitions {
                topic_id: topic_id.clone(),
                partitions: vec![*partition],
                topic: String::new(),
            }),
        }
    }
    topics
}

#[cfg(test)]
mod tests {
    use super::*;

    const T: &[u8] = &[7; 16];

    fn part(partition: i32) -> Part {
        (Bytes::from_static(T), partition)
    }

    fn topics(partitions: &[i32]) -> Vec<pb::TopicPartitions> {
        let topic_id = Bytes::from_static(T);
        vec![pb::TopicPartitions { topic_id, partitions: partitions.to_vec(), topic: "t".to_owned() }]
    }

    struct Member {
        membership: Membership,
        now: Instant,
    }

    impl Member {
        fn joined() -> Self {
            let now = Instant::now();
            let join = pb::JoinGroup { group: "g".into(), member_id: "m".into(), ..Default::default() };
            let mut member = Self { membership: Membership::new(join, now), now };
            let Step::Send(request) = member.membership.connected(now) else { panic!("a join") };
            assert!(
                matches!(request.request, Some(Say::Join(join)) if join.member_epoch == 0 && join.owned.is_empty())
            );
            member.hear(Heard::Joined(pb::Joined {
                member_id: "m".into(),
                member_epoch: 1,
                session_timeout_ms: 10_000,
                heartbeat_interval_ms: 1_000,
            }));
            member
        }

        fn hear(&mut self, response: Heard) -> Vec<Step> {
            self.membership.heard(pb::SessionResponse { response: Some(response) }, self.now).0
        }

        fn assign(&mut self, epoch: i32, partitions: &[i32]) -> Vec<Step> {
            let partitions = topics(partitions);
            self.hear(Heard::Assignment(pb::Assignment { member_epoch: epoch, partitions, ..Default::default() }))
        }
    }

    /// Returns the partition numbers that a heartbeat lists as owned by the member. `step` must be the action that
    /// sends this heartbeat.
    fn told(step: &Step) -> Vec<i32> {
        match step {
            Step::Send(request) => match &request.request {
                Some(Say::Heartbeat(heartbeat)) if heartbeat.owned_set => {
                    heartbeat.owned.iter().flat_map(|topic| topic.partitions.clone()).collect()
                }
                other => panic!("not a heartbeat with owned partitions: {other:?}"),
            },
            other => panic!("nothing to send: {other:?}"),
        }
    }

    #[test]
    fn revoked_partition_is_reported_after_its_release() {
        let mut member = Member::joined();
        let steps = member.assign(1, &[0, 1, 2]);
        assert_eq!(steps[..3], [0, 1, 2].map(|p| Step::Begin(part(p), "t".into())));
        assert_eq!(told(&steps[3]), [0, 1, 2]);
        let steps = member.assign(2, &[1, 2, 3]);
        assert_eq!(steps[..2], [Step::Begin(part(3), "t".into()), Step::Revoke(part(0))]);
        assert_eq!(told(&steps[2]), [0, 1, 2, 3], "it is still held");
        assert!(member.membership.owned.contains(&part(0)), "it may still be committed");
        assert_eq!(member.membership.released(&[part(2)], member.now), None, "nobody asked for that one");
        let step = member.membership.released(&[part(0)], member.now).unwrap();
        assert_eq!(told(&step), [1, 2, 3]);
        assert!(!member.membership.owned.contains(&part(0)) && member.membership.owned.contains(&part(2)));
    }

    #[test]
    fn rejoining_member_reports_epoch_and_owned_partitions() {
        let mut member = Member::joined();
        member.assign(4, &[0, 1]);
        member.membership.broken();
        let Step::Send(request) = member.membership.connected(member.now) else { panic!("a join") };
        let Some(Say::Join(join)) = request.request else { panic!("a join") };
        assert_eq!((join.member_epoch, &join.owned[0].partitions), (4, &vec![0, 1]));
    }

    #[test]
    fn silent_coordinator_for_session_timeout_loses_all_partitions() {
        let mut member = Member::joined();
        member.assign(1, &[0]);
        let heard = member.now;
        assert_eq!(member.membership.next_tick(), heard + Duration::from_secs(1));
        let steps = member.membership.tick(heard + Duration::from_secs(1));
        assert!(matches!(&steps[..], [Step::Send(_)]), "a heartbeat");
        assert_eq!(member.membership.tick(heard + Duration::from_millis(1500)), [], "not yet");
        member.membership.broken();
        assert_eq!(member.membership.tick(heard + Duration::from_millis(9_999)), []);
        assert_eq!(member.membership.tick(heard + Duration::from_secs(10)), [Step::Lost(part(0))]);
        assert_eq!((member.membership.epoch(), member.membership.owned.contains(&part(0))), (0, false));
    }

    #[test]
    fn expired_static_member_rejoins_with_its_old_epoch() {
        let mut member = Member::joined();
        member.membership.join.instance_id = "place".to_owned();
        member.assign(3, &[0]);
        member.membership.broken();
        member.now += Duration::from_secs(10);
        assert_eq!(member.membership.tick(member.now), [Step::Lost(part(0))]);
        let mut asked_as = || {
            let Step::Send(request) = member.membership.connected(member.now) else { panic!("a join") };
            let Some(Say::Join(join)) = request.request else { panic!("a join") };
            assert!(join.owned.is_empty());
            let unknown = Error::new(ErrorCode::UnknownMember, "a test says so").to_detail();
            member.hear(Heard::Ended(unknown));
            join.member_epoch
        };
        assert_eq!((asked_as(), asked_as()), (3, 0), "nobody has it: then as a newcomer");
    }

    #[test]
    fn unanswered_heartbeats_mark_stream_as_broken() {
        let mut member = Member::joined();
        member.assign(1, &[0]);
        let heard = member.now;
        for seconds in 1..=2 {
            let steps = member.membership.tick(heard + Duration::from_secs(seconds));
            assert!(matches!(&steps[..], [Step::Send(_)]), "a heartbeat");
        }
        assert_eq!(
            member.membership.stream_deadline(),
            Some(heard + Duration::from_secs(3)),
            "whatever was said since"
        );
        member.now = heard + Duration::from_secs(2);
        member.hear(Heard::Heartbeat(pb::HeartbeatTaken::default()));
        assert_eq!(member.membership.stream_deadline(), Some(heard + Duration::from_secs(5)));
        member.membership.broken();
        assert_eq!(member.membership.stream_deadline(), None);
        member.membership.connected(member.now);
        assert_eq!(member.membership.stream_deadline(), Some(member.now + JOIN_PATIENCE));
    }

    #[test]
    fn owned_partitions_are_not_reported_before_assignment() {
        let mut member = Member::joined();
        member.assign(1, &[0, 1]);
        member.assign(1, &[0]);
        member.membership.broken();
        member.membership.connected(member.now);
        // The coordinator assigned another partition meanwhile, which the member does not know yet.
        member.hear(Heard::Joined(pb::Joined { member_epoch: 2, session_timeout_ms: 10_000, ..Default::default() }));
        assert_eq!(member.membership.released(&[part(1)], member.now), None);
        let steps = member.assign(2, &[0, 2]);
        assert_eq!(told(&steps[1]), [0, 2]);
    }

    #[test]
    fn subscription_changed_while_joining_is_sent_afterwards() {
        let mut member = Member::joined();
        member.membership.broken();
        member.membership.connected(member.now);
        assert_eq!(member.membership.subscribe(vec!["u".into()], String::new(), member.now), None);
        let steps = member.hear(Heard::Joined(pb::Joined { member_epoch: 1, ..Default::default() }));
        let [Step::Send(request)] = &steps[..] else { panic!("{steps:?}") };
        let Some(Say::Heartbeat(heartbeat)) = &request.request else { panic!("{request:?}") };
        assert_eq!(heartbeat.subscription.as_ref().unwrap().topics, ["u"]);
    }

    #[test]
    fn error_code_decides_how_a_session_ends() {
        let check = |code: ErrorCode, again: bool, lost: bool| {
            let mut member = Member::joined();
            member.assign(1, &[0]);
            let detail = Error::new(code, "a test says so").to_detail();
            let response = pb::SessionResponse { response: Some(Heard::Ended(detail)) };
            let (steps, standing) = member.membership.heard(response, member.now);
            assert_eq!(!steps.is_empty(), lost, "{code}");
            assert_eq!(matches!(standing, SessionStatus::Again(_)), again, "{code}: {standing:?}");
            assert_eq!(member.membership.epoch() == 0, lost, "{code}");
        };
        check(ErrorCode::NotCoordinator, true, false);
        check(ErrorCode::ShuttingDown, true, false);
        check(ErrorCode::UnknownMember, true, true);
        check(ErrorCode::StaleMemberEpoch, true, true);
        check(ErrorCode::FencedInstance, false, true);
        check(ErrorCode::InvalidPattern, false, true);
    }
}
