//! Archived partitions on three brokers: offloading, copies without the archived records, damage and restores.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{BatchHeader, ErrorCode, LeaderEpoch, Offset, Term};
use flowstone_replication::{
    Health, LogConfig, PullRequest, PullWhat, ReadRequest, RetentionConfig, ShardsConfig, Start,
};
use flowstone_storage::data_dir::SET_ASIDE_NAME;
use flowstone_storage::{ArchiveConfig, Checkpoint};

use super::{Cluster, TP, ask, broker_id, config, damage, initial_voters, replica_id, until};
use crate::archive::{append, archived};

const HOUR: Duration = Duration::from_secs(3_600);

/// Polls `future` until it is ready.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    until("the request is answered", || match future.as_mut().poll(&mut context) {
        std::task::Poll::Ready(answer) => Some(answer),
        std::task::Poll::Pending => None,
    })
}

fn quick() -> ShardsConfig {
    let (tick, retention_every) = (Duration::from_millis(30), Duration::from_millis(50));
    ShardsConfig { tick, retention_every, ..config() }
}

/// Returns the settings of a log whose local limit is far from reached.
fn roomy() -> LogConfig {
    let local = RetentionConfig { time: None, bytes: Some(1 << 30) };
    LogConfig { archive: Some(ArchiveConfig { local }), ..archived(true) }
}

impl Cluster {
    /// Starts a partition with 10 batches, which are all in the catalog. Also returns the catalog's end.
    fn with_catalog(log: LogConfig) -> (Self, Offset) {
        let mut cluster = Self::bootstrapped(quick(), log);
        // One by one, because a segment is closed only between appends.
        for _ in 0..10 {
            cluster.write();
        }
        let end = cluster.upload(Offset::ZERO);
        (cluster, end)
    }

    /// Adds an object with all offsets from `from` on, and waits until all running replicas have it. Returns its end.
    fn upload(&self, from: Offset) -> Offset {
        self.upload_below(from, Offset::new(i64::MAX))
    }

    fn upload_below(&self, from: Offset, limit: Offset) -> Offset {
        let has_local_limit = self.log.archive.is_some_and(|archive| archive.has_local_limit());
        let end = until("the object is in the catalog", || {
            let leader = self.handle(self.leader());
            let state = block_on(leader.archive_state()).ok()?;
            if state.upload_from == from && state.catalog.is_needed() == has_local_limit {
                let offsets = from.get()..state.high_watermark.min(limit).get();
                drop(block_on(leader.change_catalog(state.term, append(offsets))));
            }
            state.catalog.end().filter(|&end| end > from)
        });
        let has_it = |at: usize| self.brokers[at].is_none() || self.status(at).archived_end() == Some(end);
        until("all replicas have it", || (0..3).all(has_it).then_some(()));
        end
    }

    fn allow_offloading(&self, at: usize, time: Duration) {
        self.brokers[at].as_ref().unwrap().shards.allow_offloading(time);
    }

    /// Waits until a checkpoint of the replica lists objects up to `end`.
    fn until_catalog_is_durable(&self, at: usize, end: Offset) {
        let shards = &self.brokers[at].as_ref().unwrap().shards;
        let request = PullRequest { tp: TP, of: replica_id(11 + at as u64), what: PullWhat::Checkpoint };
        until("a checkpoint has the catalog", || {
            let answer = ask(|reply| shards.serve_pull(request, reply)).ok()?;
            (Checkpoint::decode(answer.bytes()).unwrap().catalog.end() == Some(end)).then_some(())
        });
    }

    fn until_offloaded(&self, at: usize) {
        until("it has offloaded", || (self.status(at).local_start() > Offset::ZERO).then_some(()));
    }

    fn leaders_cut(&self) -> Checkpoint {
        until("there is a cut", || block_on(self.handle(self.leader()).cut()).ok()).checkpoint
    }

    fn close(&mut self, at: usize, delete_files: bool) {
        let broker = self.brokers[at].as_mut().unwrap();
        broker.handle = None;
        ask(|closed| broker.shards.close(TP, delete_files, closed));
    }
}

#[test]
fn each_replica_offloads_by_its_own_permission_and_the_idle_group_quiesces() {
    let (cluster, _) = Cluster::with_catalog(archived(true));
    cluster.allow_offloading(1, Duration::ZERO);
    cluster.allow_offloading(0, HOUR);
    cluster.until_offloaded(0);
    until("the group is quiesced", || (0..3).all(|at| cluster.handle(at).quiesced_since().is_some()).then_some(()));
    assert_eq!([1, 2].map(|at| cluster.status(at).local_start()), [Offset::ZERO; 2]);

    // A follower of an idle group offloads without a new entry, and answers with the object.
    let (follower, end) = (if cluster.leader() == 1 { 2 } else { 1 }, cluster.status(0).end_offset);
    cluster.allow_offloading(follower, HOUR);
    cluster.until_offloaded(follower);
    let request = ReadRequest { any_replica: true, ..ReadRequest::new(Offset::ZERO, 1 << 20) };
    assert!(cluster.read(follower, request).unwrap().archived.is_some());
    assert_eq!(cluster.status(follower).end_offset, end);
}

#[test]
fn nearly_full_disk_offloads_before_the_local_limit() {
    let (mut cluster, _) = Cluster::with_catalog(roomy());
    cluster.allow_offloading(0, HOUR);
    cluster.allow_offloading(1, HOUR);
    let data_dir = &cluster.brokers[0].as_ref().unwrap().data_dir;
    let available = data_dir.disk().available_bytes(data_dir.path()).unwrap();
    cluster.log.headroom_bytes = available / 8;
    cluster.reconfigure(0, cluster.flush);
    cluster.until_offloaded(0);
    assert!(available < 1 << 30 || cluster.status(1).local_start() == Offset::ZERO);
}

#[test]
fn new_replica_begins_at_the_catalogs_end_only_with_a_local_limit_and_permission() {
    for (log, time, is_tail_only) in
        [(roomy(), HOUR, true), (roomy(), Duration::ZERO, false), (archived(false), HOUR, false)]
    {
        let (mut cluster, end) = Cluster::with_catalog(log);
        cluster.close(2, true);
        for at in 0..2 {
            cluster.until_catalog_is_durable(at, end);
            cluster.allow_offloading(at, time);
        }
        cluster.write_many(5);
        let mut peers = initial_voters();
        peers[2].0 = replica_id(99);
        for at in 0..2 {
            cluster.handle(at).set_peers(peers.as_slice().into());
        }
        cluster.open(2, 99, Start::Learner, &peers);
        cluster.drive(&[11, 12, 99], &[13], true);
        let written = cluster.write();
        until("it has caught up", || (cluster.status(2).high_watermark > written).then_some(()));
        let status = cluster.status(2);
        let local_start = if is_tail_only { end } else { Offset::ZERO };
        assert_eq!(
            (status.log_start, status.local_start(), status.archived_end()),
            (Offset::ZERO, local_start, Some(end))
        );
    }
}

#[test]
fn damage_that_an_upload_finds_is_offloaded_with_permission_and_repaired_without() {
    for time in [HOUR, Duration::ZERO] {
        let (cluster, end) = Cluster::with_catalog(roomy());
        let at = cluster.leader();
        cluster.until_catalog_is_durable(at, end);
        cluster.allow_offloading(at, time);
        let read = || block_on(cluster.handle(at).read_offsets(Offset::ZERO, end, 1 << 20));
        let intact = read().unwrap();
        assert!(BatchHeader::parse(&intact.bytes).unwrap().base_offset == Offset::ZERO && intact.next < end);

        let dir = cluster.brokers[at].as_ref().unwrap().data_dir.replica_dir(TP);
        let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let first = files.filter(|path| path.extension().is_some_and(|extension| extension == "log")).min().unwrap();
        std::fs::OpenOptions::new().write(true).open(first).unwrap().write_all_at(b"?", 600).unwrap();
        assert_eq!(read().unwrap_err().code, ErrorCode::CorruptLog);
        if time.is_zero() {
            assert_eq!(until("it is repaired", || read().ok()), intact);
        } else {
            cluster.until_offloaded(at);
            assert_eq!(cluster.status(at).local_start(), intact.next);
        }
    }
}

#[test]
fn repair_above_the_archive_deletes_nothing_after_the_permission_has_ended() {
    let scrubbing =
        ShardsConfig { scrub_bytes_per_second: 64 << 20, scrub_every: Duration::from_millis(50), ..quick() };
    let mut cluster = Cluster::bootstrapped(scrubbing, archived(true));
    // A segment of this replica reaches beyond the archive, so only the others can offload its first records.
    cluster.log.segment_bytes *= 4;
    cluster.reconfigure(0, cluster.flush);
    let written: Vec<_> = (0..22).map(|_| cluster.write()).collect();
    let archived_to = cluster.upload_below(Offset::ZERO, written[9]);
    cluster.until_equal(&[0, 1, 2]);
    for at in 0..3 {
        cluster.allow_offloading(at, HOUR);
    }
    for at in 1..3 {
        until("it has offloaded records", || (cluster.status(at).local_start() > written[0]).then_some(()));
    }
    cluster.until_catalog_is_durable(0, archived_to);
    let is_full = |path: &PathBuf| std::fs::metadata(path).is_ok_and(|file| file.len() > 14 << 10);
    let damaged = until("a segment is full", || cluster.segments(0).into_iter().find(is_full));

    // Both others refuse the damaged entries. The copy by offset that follows gets no answer.
    *cluster.network.ranges_left.lock().unwrap() = Some(2);
    damage(&damaged, 600);
    let last_pull = || cluster.network.pulls.lock().unwrap().last().map(|(_, _, what)| *what);
    until("the copy has begun", || matches!(last_pull(), Some(PullWhat::Offsets { .. })).then_some(()));
    cluster.allow_offloading(0, Duration::ZERO);
    *cluster.network.ranges_left.lock().unwrap() = None;
    let is_repaired = || cluster.metrics(0).repaired_ranges > 0;
    until("the copy has ended", || (last_pull() == Some(PullWhat::Checkpoint) || is_repaired()).then_some(()));
    assert!(!is_repaired() && damaged.exists());

    cluster.allow_offloading(0, HOUR);
    until("it is repaired", || (is_repaired() && cluster.status(0).local_start() == archived_to).then_some(()));
}

#[test]
fn follower_whose_next_entries_are_offloaded_everywhere_continues_above_them() {
    let (mut cluster, first) = Cluster::with_catalog(archived(true));
    cluster.kill(2, true);
    for at in 0..2 {
        cluster.allow_offloading(at, HOUR);
    }
    let missed = cluster.write_many_of(1, 5_000)[0];
    cluster.write_many_of(1, 5_000);
    let end = cluster.upload(first);
    until("both have offloaded", || (0..2).all(|at| cluster.status(at).local_start() > missed).then_some(()));
    cluster.restart(2);
    cluster.open_initial_voter(2);
    let written = cluster.write();
    until("it has caught up", || (cluster.status(2).high_watermark > written).then_some(()));
    let status = cluster.status(2);
    assert_eq!((status.log_start, status.local_start(), status.is_voter), (Offset::ZERO, end, true));
}

#[test]
fn leader_without_a_majority_cannot_confirm_its_cut() {
    let (cluster, _) = Cluster::with_catalog(archived(false));
    let (leader, cut) = until("a cut is confirmed", || {
        let leader = cluster.leader();
        let cut = block_on(cluster.handle(leader).cut()).ok()?;
        block_on(cluster.handle(leader).confirm(cut.state.term)).ok().map(|()| (leader, cut))
    });
    cluster.cut(leader);
    assert!(block_on(cluster.handle(leader).confirm(cut.state.term)).unwrap_err().is_retriable());
}

#[test]
fn restored_group_continues_the_cut_in_a_far_higher_term() {
    let (mut cluster, archived_to) = Cluster::with_catalog(archived(false));
    let mut cut = cluster.leaders_cut();
    let end = cut.end_offset_at_applied;
    assert!(cut.catalog.apply(&append(archived_to.get()..end.get()), cut.log_start));
    let lost = cluster.write();
    let lost_epoch = cluster.status(cluster.leader()).leader_epoch();
    // The second broker keeps the files of its earlier replica.
    for at in 0..3 {
        cluster.close(at, at != 1);
    }
    let peers = [(replica_id(21), broker_id(0)), (replica_id(22), broker_id(1))];
    let after_term = Term::new(5_000);
    let start = Start::Restored { voters: peers.map(|(replica, _)| replica).into(), cut: Arc::new(cut), after_term };
    // The first voter stops before it has stored a hard state, and starts without the cut.
    cluster.open(0, 21, start.clone(), &peers);
    cluster.close(0, false);
    cluster.open(0, 21, Start::Learner, &peers);
    cluster.open(1, 22, start, &peers);

    assert!(cluster.write() > end, "after the no-op");
    let leader = cluster.leader();
    let status = cluster.status(leader);
    assert!(status.term.get() > after_term.get() + (1 << 20), "{}", status.term);
    assert_eq!((status.log_start, status.local_start(), status.archived_end()), (Offset::ZERO, end, Some(end)));
    let read = |from, last_epoch: Option<LeaderEpoch>| {
        cluster.read(leader, ReadRequest { last_epoch, ..ReadRequest::new(from, 1 << 20) })
    };
    assert!(read(Offset::ZERO, None).unwrap().archived.is_some());
    assert!(!read(end, Some(lost_epoch)).unwrap().bytes.is_empty());
    assert_eq!(read(lost.next(), Some(lost_epoch)).unwrap_err().code, ErrorCode::LogDiverged);
    assert_eq!(std::fs::read_dir(cluster.folders[1].path().join(SET_ASIDE_NAME)).unwrap().count(), 1);
}

#[test]
fn cut_without_all_objects_is_refused_unless_it_begins_empty() {
    let (mut cluster, _) = Cluster::with_catalog(archived(false));
    cluster.write();
    let cut = cluster.leaders_cut();
    let end = cut.end_offset_at_applied;
    for at in 0..3 {
        cluster.close(at, false);
    }
    let restore = |cluster: &mut Cluster, cut| {
        let start = Start::Restored { voters: [replica_id(21)].into(), cut: Arc::new(cut), after_term: Term::new(0) };
        cluster.open(0, 21, start, &[(replica_id(21), broker_id(0))]);
    };
    restore(&mut cluster, cut.clone());
    let health = cluster.status(0).health;
    assert!(matches!(&health, Health::Quarantined { message } if message.contains("objects end")), "{health:?}");
    assert!(!cluster.folders[0].path().join(SET_ASIDE_NAME).exists(), "the earlier replica's files are untouched");

    cluster.close(0, false);
    restore(&mut cluster, Checkpoint { log_start: end, ..cut });
    assert_eq!(cluster.write(), end.next());
    assert_eq!((cluster.status(0).log_start, cluster.status(0).archived_end()), (end, None));
}

#[test]
fn recovered_survivor_keeps_its_catalog() {
    let (mut cluster, end) = Cluster::with_catalog(archived(true));
    cluster.allow_offloading(0, HOUR);
    cluster.until_offloaded(0);
    for at in 0..3 {
        cluster.close(at, false);
    }
    cluster.open(0, 50, Start::Recovered { from: replica_id(11) }, &[(replica_id(50), broker_id(0))]);
    cluster.write();
    assert_eq!((cluster.status(0).log_start, cluster.status(0).archived_end()), (Offset::ZERO, Some(end)));
    assert!(cluster.read(0, ReadRequest::new(Offset::ZERO, 1)).unwrap().archived.is_some());
}
