//! Tests the state of a group member, without a connection.

use bytes::Bytes;
use futures::FutureExt;
use pb::session_request::Request as Say;
use pb::session_response::Response as Heard;
use tokio::sync::oneshot;

use super::*;
use crate::error::Result;
use crate::group::commits::COMMITS_IN_FLIGHT_MAX;

const T: &[u8] = &[7; 16];

fn part(partition: i32) -> Part {
    (Bytes::from_static(T), partition)
}

fn place(offset: i64) -> LogPosition {
    LogPosition { offset, epoch: 3 }
}

/// Test fixture: the state of one group member, and the test's current time.
struct Member {
    shared: Arc<SharedMember>,
    now: Instant,
}

impl Member {
    /// Creates a test group member that has joined with member epoch 1, owns `partitions`, and has committed no
    /// offsets. `auto_commit` turns on automatic offset commits.
    fn with(partitions: &[i32], auto_commit: bool) -> Self {
        let now = Instant::now();
        let join = pb::JoinGroup { group: "g".into(), member_id: "m".into(), ..Default::default() };
        let member = Self { shared: SharedMember::new(Membership::new(join, now), auto_commit, Arc::default()), now };
        member.join();
        member.assign(1, partitions);
        member.said();
        member
    }

    fn join(&self) {
        self.shared.state().membership.connected(self.now);
        self.hear(Heard::Joined(pb::Joined {
            member_epoch: 1,
            session_timeout_ms: 10_000,
            heartbeat_interval_ms: 1_000,
            ..Default::default()
        }));
    }

    fn hear(&self, response: Heard) {
        self.shared.heard(pb::SessionResponse { response: Some(response) }, self.now);
    }

    /// Assigns these partitions to the member. Newly assigned partitions start at offset 0.
    fn assign(&self, epoch: i32, partitions: &[i32]) {
        let topic_id = Bytes::from_static(T);
        let topic = pb::TopicPartitions { topic_id, partitions: partitions.to_vec(), topic: "t".to_owned() };
        let partitions = vec![topic];
        self.hear(Heard::Assignment(pb::Assignment { member_epoch: epoch, partitions, ..Default::default() }));
        let mut state = self.shared.state();
        let wanted = std::mem::take(&mut state.to_begin);
        let named = pb::TopicMetadata { name: "t".to_owned(), topic_id: Bytes::from_static(T), ..Default::default() };
        let topic = Arc::new(crate::cluster::metadata::TopicInfo::from_pb(&named));
        state.begin(wanted.into_iter().map(|wanted| (wanted, topic.clone(), place(0), StartOrigin::Committed)));
        state.take_changes();
    }

    fn begin_processing(&self, partition: i32, next: i64) {
        let mut state = self.shared.state();
        state.finish_processing(self.now);
        assert!(state.begin_processing(&part(partition), place(next), None).is_some());
    }

    fn finish_processing(&self) {
        self.shared.state().finish_processing(self.now);
    }

    /// Simulates an explicit offset commit by the application. `offsets` holds (partition, offset) pairs.
    fn commit_at(&self, offsets: &[(i32, i64)]) -> oneshot::Receiver<Result<()>> {
        let (reply, answered) = oneshot::channel();
        let offsets = offsets.iter().map(|&(partition, offset)| (part(partition), place(offset))).collect();
        self.shared.state().commit(offsets, Some(reply));
        answered
    }

    fn commit(&self) -> oneshot::Receiver<Result<()>> {
        let (reply, answered) = oneshot::channel();
        self.shared.state().commit_returned(reply);
        answered
    }

    /// Drains the requests that the member has queued for the coordinator, and returns them in order. Each is an
    /// offset commit, or a heartbeat that lists the member's partitions.
    fn said(&self) -> Vec<Said> {
        let requests = std::mem::take(&mut self.shared.state().outgoing);
        let said = |request: pb::SessionRequest| match request.request {
            Some(Say::Commit(commit)) => {
                let offsets = commit.offsets.iter().map(|offset| (offset.partition, offset.offset)).collect();
                Said::Commit(commit.request_id, commit.member_epoch, offsets)
            }
            Some(Say::Heartbeat(heartbeat)) => {
                Said::Owned(heartbeat.owned.iter().flat_map(|topic| topic.partitions.clone()).collect())
            }
            other => panic!("{other:?}"),
        };
        requests.into_iter().map(said).collect()
    }

    fn answer(&self, request_id: u64, refused: &[(i32, ErrorCode)]) {
        let error = |(partition, code): &(i32, ErrorCode)| pb::OffsetError {
            topic_id: Bytes::from_static(T),
            partition: *partition,
            error: Some(Error::new(*code, "a test says so").to_detail()),
        };
        let errors = refused.iter().map(error).collect();
        self.hear(Heard::Committed(pb::Committed { request_id, errors }));
    }
}

#[derive(Debug, PartialEq)]
enum Said {
    Commit(u64, i32, Vec<(i32, i64)>),
    Owned(Vec<i32>),
}

fn code(answered: oneshot::Receiver<Result<()>>) -> Option<ErrorCode> {
    let answer = answered.now_or_never().expect("an answer").expect("no hang-up");
    answer.err().map(|error| error.code())
}

#[test]
fn revoked_partition_is_released_after_its_commit() {
    let member = Member::with(&[0, 1], true);
    member.begin_processing(0, 10);
    member.assign(1, &[1]);
    assert_eq!(member.said(), [Said::Owned(vec![0, 1])], "it is being processed");
    member.finish_processing();
    assert_eq!(member.said(), [Said::Commit(1, 1, vec![(0, 10)])], "and committed first");
    // The commit is refused, because the coordinator sent a new assignment before it arrived. It is sent again.
    member.assign(2, &[1, 2]);
    assert_eq!(member.said(), [Said::Owned(vec![0, 1, 2])], "it is still held");
    member.answer(1, &[(0, ErrorCode::StaleMemberEpoch)]);
    assert_eq!(member.said(), [Said::Commit(2, 2, vec![(0, 10)])]);
    member.answer(2, &[]);
    assert_eq!(member.said(), [Said::Owned(vec![1, 2])]);
}

#[test]
fn offsets_of_lost_partitions_are_not_committed() {
    let member = Member::with(&[0, 1], false);
    member.begin_processing(0, 10);
    member.begin_processing(1, 5);
    let answered = member.commit();
    assert_eq!(member.said(), [Said::Commit(1, 1, vec![(0, 10), (1, 5)])]);
    member.hear(Heard::Ended(Error::new(ErrorCode::UnknownMember, "late").to_detail()));
    assert_eq!(code(answered), Some(ErrorCode::NotAssigned));
    // The member rejoins with the same partitions. Other members may have committed offsets for them.
    member.join();
    member.assign(1, &[0, 1]);
    assert_eq!(member.said(), [Said::Owned(vec![0, 1])]);
    // The answer to the old commit is ignored.
    member.answer(1, &[]);
    assert_eq!(code(member.commit()), None, "nothing was returned since");
}

#[test]
fn uncommitted_records_of_lost_partition_are_reported_once() {
    let forfeited = |member: &Member| member.shared.state().take_forfeited().map(|error| error.code());
    let member = Member::with(&[0, 1, 2], false);
    member.begin_processing(0, 10);
    member.begin_processing(1, 5);
    member.assign(2, &[1]);
    assert_eq!(forfeited(&member), Some(ErrorCode::NotAssigned), "0 was; nothing of 2 was returned");
    assert_eq!(forfeited(&member), None);
    // If the session is lost, records that are being processed are lost too.
    member.hear(Heard::Ended(Error::new(ErrorCode::UnknownMember, "late").to_detail()));
    assert_eq!(forfeited(&member), Some(ErrorCode::NotAssigned));
    member.join();
    member.assign(1, &[0, 1]);
    member.begin_processing(0, 10);
    drop(member.commit());
    member.assign(2, &[1]);
    assert_eq!(forfeited(&member), None, "its commit is under way, and tells by itself");
}

#[test]
fn pending_commits_are_resent_in_order_on_new_stream() {
    let member = Member::with(&[0, 1], false);
    member.begin_processing(0, 10);
    let first = member.commit();
    member.assign(2, &[0, 1, 2]);
    member.begin_processing(0, 20);
    member.begin_processing(1, 7);
    let second = member.commit();
    let both =
        [Said::Commit(1, 1, vec![(0, 10)]), Said::Owned(vec![0, 1, 2]), Said::Commit(2, 2, vec![(0, 20), (1, 7)])];
    assert_eq!(member.said(), both);
    // The first commit is stale and replaced by the second one.
    member.answer(1, &[(0, ErrorCode::StaleMemberEpoch)]);
    assert_eq!(member.said(), []);
    member.shared.state().membership.broken();
    member.begin_processing(0, 30);
    let third = member.commit();
    assert_eq!(member.said(), [], "there is no stream");
    member.join();
    assert_eq!(member.said(), [Said::Commit(3, 1, vec![(0, 20), (1, 7)]), Said::Commit(4, 1, vec![(0, 30), (1, 7)])]);
    member.answer(3, &[]);
    assert_eq!((code(first), code(second)), (None, None));
    member.answer(4, &[(0, ErrorCode::NotAssigned)]);
    assert_eq!(code(third), Some(ErrorCode::NotAssigned));
}

#[test]
fn commits_beyond_in_flight_limit_are_merged() {
    let member = Member::with(&[0], false);
    let mut answered = Vec::new();
    for offset in 1..=1000 {
        member.begin_processing(0, offset);
        answered.push(member.commit());
    }
    assert_eq!(member.said().len(), COMMITS_IN_FLIGHT_MAX);
    for request in 1..=COMMITS_IN_FLIGHT_MAX as u64 {
        member.answer(request, &[]);
    }
    let last = COMMITS_IN_FLIGHT_MAX as u64 + 1;
    assert_eq!(member.said(), [Said::Commit(last, 1, vec![(0, 1000)])], "all that waited, as one");
    member.answer(last, &[]);
    assert!(answered.into_iter().all(|answered| code(answered).is_none()));
}

#[test]
fn failed_automatic_commit_is_repeated() {
    let member = Member::with(&[0], true);
    member.begin_processing(0, 10);
    member.finish_processing();
    member.shared.state().commit_processed(None);
    assert_eq!(member.said(), [Said::Commit(1, 1, vec![(0, 10)])]);
    // An explicit commit follows while the first commit is in flight. If the first one fails, the second must not
    // report success without storing the offset.
    let asked = member.commit();
    assert_eq!(member.said(), [Said::Commit(2, 1, vec![(0, 10)])]);
    member.answer(1, &[(0, ErrorCode::NotAssigned)]);
    member.answer(2, &[]);
    assert_eq!(code(asked), None);
    member.shared.state().commit_processed(None);
    assert_eq!(member.said(), [Said::Commit(3, 1, vec![(0, 10)])]);
}

#[test]
fn automatic_commit_does_not_undo_explicit_commit() {
    let member = Member::with(&[0], true);
    member.begin_processing(0, 10);
    let asked = member.commit();
    member.shared.state().commit_processed(None);
    assert_eq!(member.said(), [Said::Commit(1, 1, vec![(0, 10)])], "although it is being processed");
    member.answer(1, &[]);
    assert_eq!(code(asked), None);
}

#[test]
fn retriable_commit_error_resends_after_heartbeat() {
    let member = Member::with(&[0], false);
    member.begin_processing(0, 10);
    let mut asked = member.commit();
    assert_eq!(member.said(), [Said::Commit(1, 1, vec![(0, 10)])]);
    member.answer(1, &[(0, ErrorCode::NotLeader)]);
    assert_eq!(member.said(), []);
    assert!(asked.try_recv().is_err(), "it is not answered");
    member.hear(Heard::Heartbeat(pb::HeartbeatTaken { member_epoch: 1 }));
    assert_eq!(member.said(), [Said::Commit(2, 1, vec![(0, 10)])]);
    member.answer(2, &[]);
    assert_eq!(code(asked), None);
}

#[test]
fn overlapping_commits_end_together() {
    let member = Member::with(&[0, 1], false);
    let (mut first, second) = (member.commit_at(&[(0, 10), (1, 5)]), member.commit_at(&[(0, 20)]));
    assert_eq!(member.said(), [Said::Commit(1, 1, vec![(0, 10), (1, 5)]), Said::Commit(2, 1, vec![(0, 20)])]);
    member.answer(1, &[(0, ErrorCode::NotLeader), (1, ErrorCode::NotLeader)]);
    assert_eq!(member.shared.state().trouble().map(Error::code), Some(ErrorCode::NotLeader));
    member.hear(Heard::Heartbeat(pb::HeartbeatTaken { member_epoch: 1 }));
    assert_eq!(member.said(), [Said::Commit(3, 1, vec![(1, 5)])]);
    member.answer(3, &[]);
    assert!(first.try_recv().is_err(), "its other partition is in the later one");
    member.answer(2, &[(0, ErrorCode::NotAssigned)]);
    assert_eq!((code(first), code(second)), (Some(ErrorCode::NotAssigned), Some(ErrorCode::NotAssigned)));
}

#[test]
fn commit_ignores_failure_of_partition_it_does_not_have() {
    let member = Member::with(&[0, 1], false);
    let (first, second) = (member.commit_at(&[(0, 10)]), member.commit_at(&[(0, 20), (1, 5)]));
    assert_eq!(member.said(), [Said::Commit(1, 1, vec![(0, 10)]), Said::Commit(2, 1, vec![(0, 20), (1, 5)])]);
    // Partition 0 of the first commit is also part of the second commit.
    member.answer(1, &[(0, ErrorCode::NotLeader)]);
    member.answer(2, &[(1, ErrorCode::NotAssigned)]);
    assert_eq!((code(first), code(second)), (None, Some(ErrorCode::NotAssigned)));
}

#[test]
fn unconfirmed_seek_position_is_not_committed_automatically() {
    let member = Member::with(&[0], true);
    let commits = || {
        member.shared.state().commit_processed(None);
        member.said()
    };
    member.shared.state().moved_to(&part(0), 50, false);
    assert_eq!((code(member.commit()), commits()), (None, vec![]));
    let unseen = member.shared.state().unseen();
    assert_eq!(unseen.values().map(|(topic, _, place)| (&**topic, place.offset)).collect::<Vec<_>>(), [("t", 50)]);
    member.begin_processing(0, 60);
    assert_eq!(commits(), [], "it is being processed");
    member.finish_processing();
    assert_eq!(commits(), [Said::Commit(1, 1, vec![(0, 60)])]);
    // The program commits the position after the leader has confirmed it.
    member.shared.state().moved_to(&part(0), 90, false);
    drop(member.commit_at(&[(0, 90)]));
    assert!(member.shared.state().unseen().is_empty());
    member.shared.state().moved_to(&part(0), 40, true);
    assert_eq!(commits(), [Said::Commit(2, 1, vec![(0, 90)]), Said::Commit(3, 1, vec![(0, 40)])]);
    member.shared.state().moved_to(&part(0), 40, true);
    assert_eq!(commits(), [Said::Commit(4, 1, vec![(0, 40)])], "news, wherever it goes");
}

#[test]
fn partition_of_transactions_is_skipped_by_other_commits() {
    let member = Member::with(&[0], true);
    member.begin_processing(0, 10);
    let serial = member.shared.state().held[&part(0)].serial;
    member.shared.state().commit_processed(None);
    member.shared.state().in_transactions(&part(0));
    member.finish_processing();
    member.shared.state().commit_processed(None);
    assert_eq!((member.said(), code(member.commit())), (vec![], None));
    assert!(member.shared.state().owns(&part(0), serial));
    // A partition that was lost and assigned again has a new serial number.
    member.hear(Heard::Ended(Error::new(ErrorCode::UnknownMember, "late").to_detail()));
    member.join();
    member.assign(1, &[0]);
    assert!(!member.shared.state().owns(&part(0), serial));
}

#[test]
fn unread_revocation_keeps_partition_and_stale_one_is_ignored() {
    let member = Member::with(&[0, 1], false);
    let mut events = member.shared.subscribe();
    member.assign(1, &[1]);
    assert_eq!(member.said(), [Said::Owned(vec![0, 1])]);
    let Ok(Notice::Revoking(old, _)) = events.try_recv() else { panic!("a revocation") };
    member.hear(Heard::Ended(Error::new(ErrorCode::UnknownMember, "late").to_detail()));
    member.join();
    member.assign(1, &[0, 1]);
    member.assign(1, &[1]);
    member.said();
    drop(old);
    assert_eq!(member.said(), [], "the newer one holds on");
    // Dropping the receiver drops the revocation in its queue, and the partition is released without a deadlock.
    drop(events);
    assert_eq!(member.said(), [Said::Owned(vec![1])]);
}
