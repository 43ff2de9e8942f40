//! Random writes, faults and calls at the same time. Every answer is compared with all records that were ever written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use flowstone_archive::Env;
use flowstone_protocol::{Compression, Error, ErrorCode, Offset};
use flowstone_replication::Role;
use flowstone_storage::Disk;
use flowstone_storage::sim_disk::{Crash, Operation};
use parking_lot::Mutex;

use super::world::{DIR, Partition, World, files, new_disk};
use crate::{Append, Budget, Index, PageRequest, Version, remove_files};

const STEPS: usize = 250;

/// How often each kind of answer was checked.
type Seen = Arc<Mutex<BTreeMap<&'static str, u64>>>;

/// One call of a client.
struct Client {
    partition: Arc<Partition>,
    index: Index,
    key: String,
    seen: Seen,
}

impl Client {
    fn saw(&self, what: &'static str) {
        *self.seen.lock().entry(what).or_default() += 1;
    }

    fn refused(&self, error: &Error) {
        assert!(error.is_retriable(), "{error}");
        self.saw("refused");
    }

    fn moment(&self) -> usize {
        self.partition.moments.lock().len() - 1
    }

    /// Checks that the key had `version` at some moment since `began`, and at the version's `since`.
    fn check_version(&self, version: Version, began: usize) {
        let (log, moments) = (self.partition.log.lock(), self.partition.moments.lock());
        let newest = |start, end| log.newest(&self.key, start, end).map(|record| record.offset);
        let moments = &moments[began..];
        assert!((moments[0].1..=log.stable()).contains(&version.since), "{version:?} in {moments:?}");
        // The end of a transaction makes many records stable in one step, and a read may see the first of them.
        let next_ends = moments.iter().skip(1).map(|(_, end)| *end).chain([log.stable()]);
        let is_right = moments.iter().zip(next_ends).any(|(&(start, end), next_end)| {
            newest(start, version.since) == version.last
                && (end.get()..=next_end.get()).any(|end| newest(start, Offset::new(end)) == version.last)
        });
        assert!(is_right, "{} has {version:?} in {moments:?}", self.key);
    }

    async fn get(&self) -> Option<Version> {
        let began = self.moment();
        let newest = self.index.get(self.key.as_bytes()).await.inspect_err(|error| self.refused(error)).ok()?;
        self.check_version(newest.version, began);
        let log = self.partition.log.lock();
        let written = log.written.iter().find(|record| Some(record.offset) == newest.version.last);
        assert_eq!(newest.record.map(|it| (it.offset, it.value)), written.map(|it| (it.offset, it.value.clone())));
        self.saw(if written.is_some() { "found" } else { "absent" });
        Some(newest.version)
    }

    async fn history(&self) {
        let (clock, end) = (&self.partition.clock, self.partition.log.lock().end.get() as u64);
        let offset = || (clock.below(2) == 0).then(|| Offset::new(clock.below(end + 2) as i64));
        let (from, until, is_newest_first) = (offset().unwrap_or_default(), offset(), clock.below(2) == 0);
        let (records_max, bytes_max) = (clock.below(20) as usize, clock.below(2000) as usize);
        let mut request = PageRequest { from, until, is_newest_first, records_max, bytes_max, sought: None };
        let (mut records, mut complete_from, mut since) = (Vec::new(), from, None);
        loop {
            let began = self.moment();
            let page = match self.index.history(self.key.as_bytes(), request).await {
                Ok(page) => page,
                Err(error) => return self.refused(&error),
            };
            self.check_version(page.version, began);
            assert!(page.records.len() <= records_max.max(1));
            records.extend(page.records.into_iter().map(|record| (record.offset, record.value)));
            complete_from = complete_from.max(page.complete_from);
            since = since.filter(|_| is_newest_first).or(Some(page.version.since));
            match page.next {
                Some(next) if is_newest_first => assert_ne!(request.until.replace(next), Some(next)),
                Some(next) => assert_ne!(std::mem::replace(&mut request.from, next), next),
                None => break,
            }
            self.saw("further page");
        }
        if is_newest_first {
            records.reverse();
        }
        let (log, offsets) =
            (self.partition.log.lock(), from..until.unwrap_or(Offset::new(i64::MAX)).min(since.unwrap()));
        let written = log.written.iter().filter(|record| record.key == self.key && offsets.contains(&record.offset));
        let mut written: Vec<_> = written.map(|record| (record.offset, record.value.clone())).collect();
        written.retain(|record| record.0 >= complete_from || records.contains(record));
        assert_eq!(records, written, "{} in {offsets:?}, complete from {complete_from}", self.key);
        self.saw(if complete_from > from { "incomplete history" } else { "whole history" });
    }

    /// Reads the version, and appends on it up to three times, as if answers were lost.
    async fn append(&self) {
        let clock = &self.partition.clock;
        let Some(version) = self.get().await else { return };
        let (id, deletes) = (format!("{:x}", clock.random()), clock.below(3) == 0);
        for attempt in 0..=clock.below(3) {
            clock.sleep(clock.delay() * 20).await;
            let append = Append {
                key: self.key.as_bytes(),
                version,
                id: id.as_bytes(),
                is_resent: attempt > 0,
                deletes,
                ignores_losses: false,
            };
            let result = self.partition.append(&self.index, append).await;
            let log = self.partition.log.lock();
            let stored: Vec<_> = log.written.iter().filter(|record| record.id == id).map(|it| it.offset).collect();
            match result {
                Ok(appended) => {
                    assert_eq!(stored, [appended.last_offset]);
                    let first =
                        log.written.iter().find(|record| record.key == self.key && record.offset >= version.since);
                    assert_eq!(first.unwrap().offset, appended.last_offset.plus(-1), "{version:?} was outdated");
                    self.saw(if appended.is_duplicate { "duplicate" } else { "appended" });
                }
                Err(error) if error.code == ErrorCode::KeyChanged => {
                    assert_eq!(stored, [], "{error}");
                    let is_written = log.written.iter().any(|it| it.key == self.key && it.offset >= version.since);
                    assert!(is_written || log.start > Offset::ZERO || log.dropped_to > version.since, "{error}");
                    self.saw("conflict");
                }
                Err(error) if error.code == ErrorCode::TimedOut => {
                    let has_holes = log.batches.iter().any(|(it, _)| i64::from(it.record_count) < it.offsets());
                    assert!(attempt > 0 && (has_holes || log.start > version.last.unwrap_or(version.since)), "{error}");
                    self.saw("unknown");
                }
                Err(error) => self.refused(&error),
            }
        }
    }
}

/// Runs one seed. Even seeds compact, and every third has retention.
fn run(seed: u64, seen: &Seen) {
    let (is_compacted, has_retention, has_damage) = (seed.is_multiple_of(2), seed.is_multiple_of(3), seed % 5 < 2);
    let mut world = World::with(seed, |parts| {
        parts.topic.is_compacted = is_compacted;
        parts.settings.table_log_bytes = 100 + seed % 7 * 200;
        parts.settings.table_age_max = Duration::from_millis(200);
        parts.settings.block_entries = 2 + (seed % 4) as u16;
        parts.settings.copy_lag_min = 30;
        parts.budget = Budget::new(if seed.is_multiple_of(11) { 1000 } else { 1 << 20 }, 1 << 20);
    });
    let (partition, peer_disk) = (Arc::clone(&world.partition), new_disk(seed));
    let start_peer = |world: &World| {
        peer_disk.restart(Crash::Power);
        *world.peer.0.lock() = (seed % 4 < 2).then(|| world.start_other(&peer_disk));
    };
    start_peer(&world);
    let below = |end: u64| partition.clock.below(end);
    let between = |from: Offset, to: Offset| from.plus(below(from.get().abs_diff(to.get()) + 1) as i64);
    let keys = [3, 10, 40][(seed / 2 % 3) as usize];
    let key = || format!("k{}", below(keys));
    let mut may_rebuild = is_compacted || has_damage;
    for _ in 0..STEPS {
        match below(100) {
            0..35 => partition.change(|log| {
                let records: Vec<_> = (0..=below(4)).map(|_| (key(), below(4) > 0)).collect();
                let records: Vec<_> = records.iter().map(|(key, has_value)| (key.as_str(), *has_value)).collect();
                log.compression = if below(10) == 0 { Compression::Snappy } else { Compression::None };
                log.write(&records, "", below(12) == 0);
            }),
            35..43 => partition.change(|log| log.end_transaction(below(2) == 0)),
            43..53 if is_compacted => partition.change(|log| {
                let noted_to = if below(2) == 0 { log.stable() } else { between(log.clean_to, log.stable()) };
                log.compact(
                    noted_to,
                    if below(3) == 0 { between(Offset::ZERO, noted_to) } else { noted_to },
                    below(2) == 0,
                );
            }),
            53..55 if has_retention => partition.change(|log| log.start = between(log.start, log.stable())),
            55..57 => partition.change(|log| {
                log.term += 1;
                log.role = if below(4) == 0 { Role::Follower } else { Role::Leader };
            }),
            57..61 => partition.change(|log| log.role = Role::Leader),
            61..63 => partition.read_ms.store([0, 0, 5, 50][below(4) as usize], Relaxed),
            63 => world.disk.set_cold(below(2) == 0),
            64 => world.disk.crash_after(below(12)),
            65 => {
                let operations = [Operation::Create, Operation::Write, Operation::Sync, Operation::SyncDir];
                let operations = [&operations[..], &[Operation::Rename, Operation::Remove]].concat();
                world.disk.fail(operations[below(6) as usize], below(3));
            }
            66 if has_damage => match files(&world.disk).get(below(4) as usize) {
                Some(file) if !world.disk.bytes(file).unwrap().is_empty() => {
                    world.disk.flip_bit(file, below(world.disk.file_len(file).unwrap()), below(8) as u8);
                }
                _ => drop(remove_files(&world.disk, DIR.as_ref())),
            },
            67 => world.disk.crash(),
            _ => {
                let (index, seen, what) = (world.index.clone(), Arc::clone(seen), below(3));
                let client = Client { partition: Arc::clone(&partition), index, key: key(), seen };
                world.spawn(async move {
                    match what {
                        0 => _ = client.get().await,
                        1 => client.history().await,
                        _ => client.append().await,
                    }
                });
            }
        }
        if world.disk.is_crashed() {
            world.crash(if below(2) == 0 { Crash::Power } else { Crash::Process }, |world| {
                partition.change(|log| {
                    // Compaction may have relied on any record, and a transaction is not cut in two here.
                    if !is_compacted && log.open.is_none() && below(2) == 0 {
                        log.lose_from(between(log.start.max(log.transactions_end()), log.end));
                        for _ in 0..below(20) {
                            log.put(&key());
                        }
                        may_rebuild = true;
                    }
                });
                start_peer(world);
            });
        }
        world.pass(below(12));
    }

    world.disk.cancel_crash();
    world.disk.cancel_faults();
    partition.read_ms.store(0, Relaxed);
    partition.change(|log| {
        log.end_transaction(true);
        log.role = Role::Leader;
    });
    world.pass(20_000);
    if world.disk.is_crashed() {
        world.crash(Crash::Power, start_peer);
        world.pass(20_000);
    }
    let (status, problems) = (world.index.status(), world.verify().problems);
    assert!(problems.iter().all(|problem| has_damage && problem.contains("cannot be read")), "{problems:?}");
    assert!(status.is_ready && status.problem.is_none() && (may_rebuild || status.rebuilds == 0), "{status:?}");
    assert!(has_damage || files(&world.disk).len() == status.runs, "{:?}", files(&world.disk));
    world.pass(20_000);
    world.check_keys(keys as usize);
    let mut seen = seen.lock();
    *seen.entry("rebuilt").or_default() += status.rebuilds;
    *seen.entry("copied").or_default() += status.copies;
}

fn run_seeds(seeds: std::ops::Range<u64>) {
    let seen = Seen::default();
    for seed in seeds {
        eprintln!("seed {seed}");
        run(seed, &seen);
    }
    let seen = seen.lock();
    eprintln!("{seen:?}");
    assert!(seen.len() == 12 && seen.values().all(|count| *count > 0), "a kind of answer was never checked: {seen:?}");
}

#[test]
fn answers_are_right_under_crashes_damage_compaction_and_loss() {
    run_seeds(0..60);
}

#[test]
#[ignore = "long: more seeds"]
fn answers_are_right_for_many_seeds() {
    run_seeds(60..1500);
}
