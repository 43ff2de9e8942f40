//! [`World`]: one log, the indexes over it, and the loop that runs their tasks.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::Env;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, PartitionId, RaftIndex};
use flowstone_replication::{ReadAnswer, ReadRequest, ReplicaStatus, Role};
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{Disk, Erasures, SimDisk};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::clock::Clock;
use super::log::Log;
use crate::{
    Append, Appended, Budget, Index, Page, PageRequest, Parts, Remote, Replica, Settings, Topic, Verified, Version,
};

pub(super) const DIR: &str = "/replica";
pub(super) const CACHE_BYTES: usize = 1 << 20;
pub(super) const ALL: PageRequest = PageRequest {
    from: Offset::ZERO,
    until: None,
    is_newest_first: false,
    records_max: usize::MAX,
    bytes_max: usize::MAX,
    sought: None,
};

/// A log, as the replica that the indexes read.
#[derive(Debug)]
pub(super) struct Partition {
    pub(super) clock: Arc<Clock>,
    pub(super) log: Mutex<Log>,
    /// Log start and last stable offset after each change.
    pub(super) moments: Mutex<Vec<(Offset, Offset)>>,
    changed: Arc<Notify>,
    erased: Arc<Notify>,
    pub(super) requests: AtomicU64,
    /// Number of offsets that reads of committed records have returned.
    pub(super) offsets_read: AtomicU64,
    /// Milliseconds that such a read takes in addition.
    pub(super) read_ms: AtomicU64,
}

impl Partition {
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Log) -> T) -> T {
        let mut log = self.log.lock();
        let result = change(&mut log);
        self.moments.lock().push((log.start, log.stable()));
        self.changed.notify_waiters();
        result
    }

    /// Erases `key`, and returns the erasure's end.
    pub(super) fn erase(&self, key: &str) -> Offset {
        let end = self.change(|log| log.erase(key));
        self.erased.notify_waiters();
        end
    }

    fn answer<T: Send + 'static>(&self, answer: T, extra_ms: u64) -> BoxFuture<'static, T> {
        self.requests.fetch_add(1, Relaxed);
        let arrived = self.clock.sleep(self.clock.delay() + Duration::from_millis(extra_ms));
        Box::pin(async move {
            arrived.await;
            answer
        })
    }

    /// Makes one attempt of an append with two records. The replica's part of the condition is exact here.
    pub(super) async fn append(&self, index: &Index, append: Append<'_>) -> Result<Appended, Error> {
        let (key, id) = (str::from_utf8(append.key).unwrap(), str::from_utf8(append.id).unwrap());
        let submit = |from: Offset| -> BoxFuture<'_, Result<Offset, Error>> {
            Box::pin(async move {
                self.clock.sleep(self.clock.delay()).await;
                self.change(|log| {
                    if log.written.iter().any(|record| record.key == key && record.offset >= from) {
                        return Err(Error::new(ErrorCode::IndexNotReady, "written since"));
                    }
                    Ok(log.write(&[(key, true), (key, !append.deletes)], id, false))
                })
            })
        };
        index.append(append, &submit).await
    }
}

impl Replica for Partition {
    fn status(&self) -> ReplicaStatus {
        self.log.lock().status()
    }

    fn progressed(&self, seen: ReplicaStatus) -> BoxFuture<'static, ()> {
        let (changed, has_changed) = (Arc::clone(&self.changed).notified_owned(), self.status() != seen);
        Box::pin(async move {
            if !has_changed {
                changed.await;
            }
        })
    }

    fn read(&self, request: ReadRequest) -> BoxFuture<'static, Result<ReadAnswer, Error>> {
        let answer = self.log.lock().read(request);
        if let (true, Ok(answer)) = (request.committed, &answer) {
            self.offsets_read.fetch_add(answer.bytes.next.get().abs_diff(request.from.get()), Relaxed);
        }
        self.answer(answer, if request.committed { self.read_ms.load(Relaxed) } else { 0 })
    }

    fn read_index(&self) -> BoxFuture<'static, Result<Offset, Error>> {
        let log = self.log.lock();
        self.answer(if log.role == Role::Leader { Ok(log.end) } else { Err(Error::new(ErrorCode::NotLeader, "")) }, 0)
    }

    fn skipped_to(&self) -> BoxFuture<'static, Result<Offset, Error>> {
        self.answer(Ok(self.log.lock().skipped_to), 0)
    }

    fn found_corrupt(&self, _: Offset) {}

    fn erasures(&self) -> Erasures {
        self.log.lock().erasures.clone()
    }

    fn erases_after(&self, seen: RaftIndex) -> BoxFuture<'static, ()> {
        let (erased, has_erased) = (Arc::clone(&self.erased).notified_owned(), self.erasures().last_index() > seen);
        Box::pin(async move {
            if !has_erased {
                erased.await;
            }
        })
    }

    fn is_unchanged(&self, key: &[u8], from: Offset) -> BoxFuture<'static, Result<bool, Error>> {
        let is_written = self.log.lock().written.iter().any(|it| it.key.as_bytes() == key && it.offset >= from);
        self.answer(Ok(!is_written), 0)
    }
}

/// The other replica, if there is one. There is no archive.
#[derive(Debug, Default)]
pub(super) struct Peer(pub(super) Mutex<Option<Index>>);

impl Remote for Peer {
    fn complete(&self, _: &mut ReadAnswer, _: usize) -> Result<Option<BoxFuture<'static, ()>>, Error> {
        unreachable!("nothing is offloaded")
    }

    fn lost(&self) -> LostRanges {
        LostRanges::default()
    }

    fn peers(&self) -> Vec<BrokerId> {
        self.0.lock().iter().map(|_| BrokerId::new(2)).collect()
    }

    fn call(&self, _: BrokerId, request: Bytes) -> BoxFuture<'static, Result<Bytes, Error>> {
        self.0.lock().as_ref().unwrap().serve(request)
    }
}

pub(super) struct World {
    pub(super) partition: Arc<Partition>,
    pub(super) disk: SimDisk,
    pub(super) peer: Arc<Peer>,
    /// What the next index is made of.
    pub(super) parts: Parts,
    pub(super) index: Index,
    tasks: RefCell<FuturesUnordered<BoxFuture<'static, ()>>>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

impl World {
    /// Starts an index whose tables hold about ten batches, and whose blocks three entries.
    pub(super) fn new(seed: u64) -> Self {
        Self::with(seed, |_| {})
    }

    pub(super) fn with(seed: u64, change: impl FnOnce(&mut Parts)) -> Self {
        let (clock, disk, peer) = (Arc::new(Clock::new(seed)), new_disk(seed), Arc::<Peer>::default());
        let partition = Arc::new(Partition {
            clock: Arc::clone(&clock),
            log: Mutex::new(Log::new()),
            moments: Mutex::new(vec![(Offset::ZERO, Offset::ZERO)]),
            changed: Arc::default(),
            erased: Arc::default(),
            requests: AtomicU64::new(0),
            offsets_read: AtomicU64::new(0),
            read_ms: AtomicU64::new(0),
        });
        let tiny = Settings { table_log_bytes: 800, block_entries: 3, read_bytes_max: 400, ..Settings::default() };
        let mut parts = Parts {
            partition: PartitionId::new(0),
            topic: Topic { partitions: 1, partitioner: Default::default(), is_compacted: false },
            settings: Settings { copy_lag_min: 50, ..tiny },
            replica_dir: Path::new(DIR).into(),
            disk: disk.shared(),
            env: clock,
            budget: Budget::new(1 << 20, CACHE_BYTES),
            replica: partition.clone(),
            remote: peer.clone(),
        };
        change(&mut parts);
        let world = Self { partition, disk, peer, index: Index::new(parts.clone()), parts, tasks: RefCell::default() };
        world.spawn(world.index.run());
        world
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.borrow().push(Box::pin(task));
    }

    /// Starts another index of the same log, on `disk`.
    pub(super) fn start_other(&self, disk: &SimDisk) -> Index {
        let index = Index::new(Parts { disk: disk.shared(), remote: Arc::new(Peer::default()), ..self.parts.clone() });
        self.spawn(index.run());
        index
    }

    /// Ends all tasks at once, calls `meanwhile`, and starts the index again.
    pub(super) fn crash(&mut self, crash: Crash, meanwhile: impl FnOnce(&Self)) {
        drop(self.tasks.take());
        self.partition.clock.kill_jobs();
        self.parts.budget = Budget::new(self.parts.budget.bytes_max, CACHE_BYTES);
        self.disk.restart(crash);
        meanwhile(self);
        self.partition.offsets_read.store(0, Relaxed);
        self.index = Index::new(self.parts.clone());
        self.spawn(self.index.run());
    }

    /// Runs all tasks until `work` has ended.
    pub(super) fn wait<T>(&self, work: impl Future<Output = T>) -> T {
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let (waker, mut work) = (Waker::from(Arc::clone(&woken)), pin!(work));
        let mut context = Context::from_waker(&waker);
        loop {
            if let Poll::Ready(result) = work.as_mut().poll(&mut context) {
                return result;
            }
            while self.tasks.borrow_mut().poll_next_unpin(&mut context) == Poll::Ready(Some(())) {}
            while !woken.0.swap(false, Relaxed) {
                self.partition.clock.tick();
            }
        }
    }

    pub(super) fn pass(&self, millis: u64) {
        self.wait(self.partition.clock.sleep(Duration::from_millis(millis)));
    }

    /// Writes `count` batches, one for each of `keys` keys in turn, and lets the index settle.
    pub(super) fn fill(&self, count: usize, keys: usize) {
        for number in 0..count {
            self.partition.change(|log| log.put(&format!("k{}", number % keys)));
            self.pass(100);
        }
        self.pass(5000);
    }

    /// Returns the offset of the key's newest record.
    pub(super) fn get(&self, key: &str) -> Option<i64> {
        self.wait(self.index.get(key.as_bytes())).unwrap().record.map(|record| record.offset.get())
    }

    pub(super) fn version(&self, key: &str) -> Version {
        self.wait(self.index.get(key.as_bytes())).unwrap().version
    }

    pub(super) fn history(&self, key: &str) -> Page {
        self.wait(self.index.history(key.as_bytes(), ALL)).unwrap()
    }

    /// Appends with the id `id`. An id that begins with "again " is that of a resent append.
    pub(super) fn append(&self, key: &str, version: Version, id: &str) -> Result<Appended, Error> {
        let (is_resent, id) = id.strip_prefix("again ").map_or((false, id), |id| (true, id));
        let append = Append {
            key: key.as_bytes(),
            version,
            id: id.as_bytes(),
            is_resent,
            deletes: false,
            ignores_losses: false,
        };
        self.wait(self.partition.append(&self.index, append))
    }

    pub(super) fn verify(&self) -> Verified {
        self.wait(self.index.verify(&|_, _| {})).unwrap()
    }

    /// Checks the newest record of the keys of [`Self::fill`].
    pub(super) fn check_keys(&self, keys: usize) {
        for key in (0..keys).map(|number| format!("k{number}")) {
            let found = self.get(&key);
            let log = self.partition.log.lock();
            assert_eq!(found, log.newest(&key, log.start, log.stable()).map(|record| record.offset.get()), "{key}");
        }
    }
}

pub(super) fn new_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir_all(Path::new(DIR)).unwrap();
    disk
}

/// Returns the files of the index, oldest run first.
pub(super) fn files(disk: &SimDisk) -> Vec<PathBuf> {
    let dir = Path::new(DIR).join("keys");
    let mut files: Vec<_> = disk.read_dir(&dir).unwrap_or_default().iter().map(|name| dir.join(name)).collect();
    files.sort();
    files
}
