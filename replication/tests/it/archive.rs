//! One replica of an archived topic: its catalog, its cuts, and the segments that it offloads.
//!
//! A replica never contacts the archive, so the objects here are only entries of the catalog.

use std::ops::Range;
use std::time::Duration;

use flowstone_protocol::{ClusterId, Error, ErrorCode, Offset, Term, Timestamp};
use flowstone_replication::{
    Acks, ArchiveRequest, ArchiveStatus, Event, FlushMode, LogConfig, Machine, Offloading, OffsetQuery, Reconfigure,
    Reply, RetentionConfig, TrimTo,
};
use flowstone_storage::{ArchiveConfig, ArchivedObject, CatalogChange, CatalogCleaning, Checkpoint, ObjectName};

use crate::ledger::{Ledger, batch};
use crate::shell::{Answer, Place, Shell, TP, answered, config, produce, reply, unanswered};

/// Returns the settings of an archived log with small segments. With a local limit, it offloads all that it can.
pub(crate) fn archived(has_local_limit: bool) -> LogConfig {
    let local = RetentionConfig { time: None, bytes: has_local_limit.then_some(0) };
    LogConfig {
        segment_bytes: 4 << 10,
        zero_ahead_bytes: 0,
        archive: Some(ArchiveConfig { local }),
        ..LogConfig::default()
    }
}

/// Returns an object with one record at each of these offsets.
pub(crate) fn object(offsets: Range<i64>) -> ArchivedObject {
    let (first, end) = (Offset::new(offsets.start), Offset::new(offsets.end));
    ArchivedObject {
        name: ObjectName { cluster: ClusterId::new(1), tp: TP, first, random: 9 },
        end,
        records_end: end,
        bytes: 1_100,
        index_position: 1_000,
        records: offsets.count() as u64,
        max_timestamp: Timestamp::new(1_000),
        uploaded_at: Timestamp::new(1_000),
    }
}

pub(crate) fn append(offsets: Range<i64>) -> CatalogChange {
    CatalogChange::Append { object: object(offsets), cleaning: CatalogCleaning::NONE }
}

/// Opens the replica in `place`, and makes it the leader.
pub(crate) fn lead<M: Machine + Default>(place: &Place<M>, log: LogConfig) -> Shell<M> {
    let mut shell = Shell::open(&place.disk, &place.dir, log, None, M::default(), config(1)).unwrap();
    shell.step([Event::Campaign]);
    shell
}

pub(crate) fn request<M: Machine, T>(
    shell: &mut Shell<M>,
    request: impl FnOnce(Reply<Result<T, Error>>) -> ArchiveRequest,
) -> Answer<T> {
    let (reply, answer) = reply();
    shell.step([Event::Archive(request(reply))]);
    answer
}

pub(crate) fn change<M: Machine>(shell: &mut Shell<M>, change: CatalogChange) -> Answer<bool> {
    let term = shell.replica.status().term;
    request(shell, |reply| ArchiveRequest::Change(term, Box::new(change), reply))
}

/// Writes batches of one record and about 1 000 bytes. Returns the high watermark.
fn write(shell: &mut Shell<Ledger>, count: usize) -> i64 {
    for _ in 0..count {
        answered(shell.produce(batch(-1, 0, 1, 930), Acks::Quorum)).unwrap();
    }
    shell.replica.status().high_watermark.get()
}

fn status(shell: &Shell<Ledger>) -> ArchiveStatus {
    shell.replica.status().archive.unwrap()
}

fn reconfigure(shell: &mut Shell<Ledger>, log: LogConfig, flush: FlushMode) {
    let retention = RetentionConfig::default();
    shell.step([Event::Reconfigure(Reconfigure { log, retention, flush, max_message_bytes: 1 << 20 })]);
}

#[test]
fn change_is_answered_after_its_commit_with_whether_it_fits() {
    let place = Place::new();
    let mut shell = lead(&place, archived(false));
    write(&mut shell, 9);
    shell.holds_flushes = true;
    let first = unanswered(change(&mut shell, append(0..4)));
    assert_eq!(answered(change(&mut shell, append(4..6))).unwrap_err().code, ErrorCode::Overloaded);
    shell.holds_flushes = false;
    shell.work();
    assert!(answered(first).unwrap());
    assert!(!answered(change(&mut shell, append(5..7))).unwrap(), "it leaves a gap");
    assert!(answered(change(&mut shell, append(4..7))).unwrap());
    let ArchiveStatus { catalog_end, objects, stored_bytes, .. } = status(&shell);
    assert_eq!((catalog_end, objects, stored_bytes), (Some(Offset::new(7)), 2, 2_200));
}

#[test]
fn change_of_an_earlier_term_is_not_proposed() {
    let place = Place::new();
    let mut shell = lead(&place, archived(false));
    write(&mut shell, 3);
    let began_in = shell.replica.status().term;
    drop(shell);
    let mut shell = lead(&place, archived(false));
    let end = shell.replica.status().end_offset;
    let late = request(&mut shell, |reply| ArchiveRequest::Change(began_in, Box::new(append(0..4)), reply));
    assert_eq!(answered(late).unwrap_err().code, ErrorCode::NotLeader);
    let late = request(&mut shell, |reply| ArchiveRequest::Confirm(began_in, reply));
    assert_eq!(answered(late).unwrap_err().code, ErrorCode::NotLeader);
    assert_eq!(shell.replica.status().end_offset, end);
}

#[test]
fn only_records_wait_for_upload() {
    let place = Place::new();
    let mut shell = lead(&place, archived(false));
    assert_eq!((status(&shell).pending_bytes, status(&shell).pending_since), (0, None), "only a no-op is stored");
    let first_written = shell.now;
    write(&mut shell, 2);
    shell.now = shell.now.after(Duration::from_secs(5));
    let end = write(&mut shell, 8);
    assert_eq!(status(&shell).pending_since, Some(first_written));
    assert_eq!(status(&shell).pending_bytes, shell.replica.status().size_bytes);

    answered(change(&mut shell, append(0..end - 2))).unwrap();
    let state = answered(request(&mut shell, ArchiveRequest::State)).unwrap();
    assert_eq!((state.upload_from.get(), state.pending_since), (end - 2, Some(shell.now)));
    assert!((2_000..2_500).contains(&state.pending_bytes), "{}", state.pending_bytes);
    answered(change(&mut shell, append(end - 2..end))).unwrap();
    assert_eq!((status(&shell).pending_bytes, status(&shell).pending_since), (0, None));

    write(&mut shell, 1);
    drop(shell);
    let shell = lead(&place, archived(false));
    assert!(status(&shell).pending_bytes >= 1_000 && status(&shell).pending_since.is_some());
}

#[test]
fn first_upload_begins_with_the_batch_that_has_the_log_start() {
    let place = Place::<Ledger>::new();
    let mut shell = lead(&place, archived(false));
    for _ in 0..2 {
        answered(shell.produce(batch(-1, 0, 5, 10), Acks::Quorum)).unwrap();
    }
    shell.step([Event::Trim { to: TrimTo::Offset(Offset::new(8)), reply: Reply::nowhere() }]);
    let state = answered(request(&mut shell, ArchiveRequest::State)).unwrap();
    assert_eq!((state.log_start.get(), state.upload_from.get()), (8, 6));
}

#[test]
fn cut_waits_for_a_proposed_change_and_has_it() {
    let place = Place::new();
    let mut shell = lead(&place, archived(false));
    write(&mut shell, 5);
    shell.holds_flushes = true;
    let changed = change(&mut shell, append(0..6));
    let cut = unanswered(request(&mut shell, ArchiveRequest::Cut));
    shell.holds_flushes = false;
    shell.holds_checkpoints = true;
    shell.work();
    assert!(answered(changed).unwrap());
    let cut = answered(cut).unwrap();
    assert_eq!(cut.checkpoint.catalog.objects(), [object(0..6)]);
    assert_eq!((cut.checkpoint.end_offset_at_applied.get(), cut.state.high_watermark.get()), (7, 7));
    assert_eq!(Checkpoint::decode(&cut.checkpoint.encode()).unwrap(), cut.checkpoint);
}

#[test]
fn waiting_requests_fail_when_the_replica_closes() {
    let place = Place::new();
    let mut shell = lead(&place, archived(false));
    write(&mut shell, 1);
    shell.holds_flushes = true;
    let changed = change(&mut shell, append(0..2));
    let mut cuts: Vec<_> = (0..65).map(|_| request(&mut shell, ArchiveRequest::Cut)).collect();
    assert_eq!(answered(cuts.pop().unwrap()).unwrap_err().code, ErrorCode::Overloaded);
    let effects = shell.replica.close(&Error::shutting_down());
    shell.perform(effects);
    assert_eq!(answered(changed).unwrap_err().code, ErrorCode::ShuttingDown);
    assert!(cuts.into_iter().all(|cut| answered(cut).is_err()));
}

#[test]
fn confirmation_in_relaxed_mode_waits_for_a_flush() {
    let place = Place::new();
    let mut shell = lead(&place, archived(false));
    reconfigure(&mut shell, archived(false), FlushMode::Relaxed);
    shell.holds_flushes = true;
    write(&mut shell, 1);
    assert!(shell.flush.is_none());
    let term = shell.replica.status().term;
    let confirmed = unanswered(request(&mut shell, |reply| ArchiveRequest::Confirm(term, reply)));
    shell.holds_flushes = false;
    shell.work();
    answered(confirmed).unwrap();
}

#[test]
fn delayed_checkpoint_has_the_catalog_of_its_own_entry() {
    let place = Place::new();
    let mut shell = lead(&place, archived(false));
    reconfigure(&mut shell, archived(false), FlushMode::Relaxed);
    shell.holds_flushes = true;
    write(&mut shell, 2);
    answered(change(&mut shell, append(0..3))).unwrap();
    let end = write(&mut shell, 1);
    answered(change(&mut shell, append(3..end))).unwrap();
    (shell.holds_flushes, shell.holds_checkpoints) = (false, true);
    shell.work();
    let written = shell.run_checkpoint().unwrap();
    shell.step([written]);
    assert_eq!(shell.replica.log().checkpoint().catalog.objects(), [object(0..3)]);
}

#[test]
fn change_is_judged_by_the_log_start_of_the_entry_before() {
    let place = Place::new();
    let mut shell = lead(&place, archived(false));
    write(&mut shell, 9);
    shell.holds_checkpoints = true;
    // Both entries are committed together. The object fits an empty catalog only after the trim.
    let (reply, changed) = reply();
    let change = ArchiveRequest::Change(Term::new(2), Box::new(append(4..8)), reply);
    shell.step([Event::Trim { to: TrimTo::Offset(Offset::new(4)), reply: Reply::nowhere() }, Event::Archive(change)]);
    assert!(answered(changed).unwrap());
    drop(shell);
    assert_eq!(lead(&place, archived(false)).replica.log().catalog().objects(), [object(4..8)], "after a replay");
}

#[test]
fn offloading_needs_permission_and_a_durable_catalog() {
    let place = Place::new();
    let mut shell = lead(&place, archived(true));
    shell.step([Event::Retain]);
    write(&mut shell, 20);
    answered(change(&mut shell, append(0..10))).unwrap();
    shell.step([Event::Retain]);
    assert_eq!(status(&shell).local_start, Offset::ZERO, "there is no permission");

    shell.replica.set_offloading(Offloading::ByLimits);
    shell.step([Event::Retain]);
    let local_start = status(&shell).local_start;
    assert!((5..=10).contains(&local_start.get()), "{local_start}");

    shell.holds_checkpoints = true;
    answered(change(&mut shell, append(10..20))).unwrap();
    shell.step([Event::Retain]);
    assert_eq!(status(&shell).local_start, local_start, "no checkpoint lists the object");
    shell.holds_checkpoints = false;
    shell.work();
    assert!((15..=20).contains(&status(&shell).local_start.get()), "{:?}", status(&shell));
    assert_eq!(shell.replica.status().log_start, Offset::ZERO);
}

#[test]
fn read_below_the_local_start_returns_the_object_also_after_a_restart() {
    let place = Place::new();
    let mut shell = lead(&place, archived(true));
    shell.replica.set_offloading(Offloading::ByLimits);
    shell.step([Event::Retain]);
    write(&mut shell, 20);
    answered(change(&mut shell, append(0..4))).unwrap();
    answered(change(&mut shell, append(4..15))).unwrap();
    drop(shell);

    let mut shell = lead(&place, archived(true));
    let answer = answered(shell.read(5)).unwrap();
    let read = answer.archived.unwrap();
    assert_eq!((read.object, read.from.get(), answer.log_start.get()), (object(4..15), 5, 0));
    assert!(answer.bytes.is_empty() && answer.bytes.next == read.from);
    let local_start = status(&shell).local_start.get();
    let answer = answered(shell.read(local_start)).unwrap();
    assert!(answer.archived.is_none() && !answer.bytes.is_empty());

    let queries = [OffsetQuery::Start, OffsetQuery::LocalStart, OffsetQuery::LastArchived, OffsetQuery::ArchivedEnd];
    let found = queries.map(|query| {
        let (reply, answer) = reply();
        shell.step([Event::ListOffset { query, reply }]);
        let found = answered(answer).unwrap().unwrap();
        (found.offset.get(), found.leader_epoch.get())
    });
    assert_eq!(found, [(0, 2), (local_start, 2), (14, 2), (15, 2)]);
}

#[test]
fn catalog_of_an_unarchived_topic_is_dropped_unless_it_had_a_local_limit() {
    for had_local_limit in [false, true] {
        let place = Place::<Ledger>::new();
        let mut shell = lead(&place, archived(had_local_limit));
        shell.step([produce(batch(-1, 0, 3, 10), Acks::Quorum).0, Event::Retain]);
        answered(change(&mut shell, append(0..4))).unwrap();
        reconfigure(&mut shell, LogConfig::default(), FlushMode::Quorum);
        assert!(had_local_limit || shell.replica.may_retain(shell.now));
        shell.step([Event::Retain]);
        assert_eq!(shell.replica.status().archived_end(), had_local_limit.then_some(Offset::new(4)));
        let end = shell.replica.status().end_offset;
        shell.step([Event::Retain]);
        assert_eq!(shell.replica.status().end_offset, end, "nothing more is proposed");
    }
}
