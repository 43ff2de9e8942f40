//! Surroundings for unit tests: a virtual clock, a store in memory, metadata, and batches.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::coordinator::StateMachine;
use flowstone_coordination::metadata::change::ReplicaLocation;
use flowstone_coordination::metadata::commands::{CreateTopic, MetadataCommand, MetadataRules, Registration};
use flowstone_coordination::metadata::table::{FEATURE_LEVEL, MetadataTable};
use flowstone_protocol::batch::stamped_prefix;
use flowstone_protocol::{Compression, LeaderEpoch, Offset, RecordBatchBuilder, Timestamp};
use futures::channel::oneshot;
use futures::future::{self, BoxFuture};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::store::SoftDeleted;
use crate::{Env, Listed, Request, Store, StoreError};

/// An [`Env`] whose time jumps ahead whenever everything waits. Blocking work runs at once.
#[derive(Debug)]
pub(crate) struct TestEnv {
    elapsed: Mutex<Duration>,
    timers: Mutex<BTreeMap<Duration, Vec<oneshot::Sender<()>>>>,
    random: Mutex<StdRng>,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl TestEnv {
    /// The wall time at which a test begins.
    pub(crate) const START: Timestamp = Timestamp::new(1_700_000_000_000);

    pub(crate) fn new() -> Arc<Self> {
        let random = Mutex::new(StdRng::seed_from_u64(1));
        Arc::new(Self { elapsed: Mutex::default(), timers: Mutex::default(), random })
    }

    /// Runs `work` to its end. Panics if it waits for something that no timer can bring about.
    pub(crate) fn run<T>(&self, work: impl Future<Output = T>) -> T {
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let (waker, mut work) = (Waker::from(Arc::clone(&woken)), pin!(work));
        loop {
            if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
                return result;
            }
            while !woken.0.swap(false, Ordering::Relaxed) {
                let (at, timers) = self.timers.lock().pop_first().expect("the test waits for ever");
                *self.elapsed.lock() = at;
                for timer in timers {
                    let _ = timer.send(());
                }
            }
        }
    }
}

impl Env for TestEnv {
    fn now(&self) -> Timestamp {
        Self::START.after(self.elapsed())
    }

    fn elapsed(&self) -> Duration {
        *self.elapsed.lock()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let (timer, expired) = oneshot::channel();
        self.timers.lock().entry(self.elapsed() + duration).or_default().push(timer);
        Box::pin(async move { expired.await.unwrap_or(()) })
    }

    fn random(&self) -> u128 {
        self.random.lock().random()
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}

/// What a [`MemoryStore`] does with requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mood {
    /// Requests take effect and are answered after this time.
    Takes(Duration),
    Fails,
    Hangs,
}

#[derive(Debug)]
pub(crate) struct MemoryStore {
    env: Arc<TestEnv>,
    pub(crate) files: Mutex<BTreeMap<String, Bytes>>,
    pub(crate) soft_deleted: Mutex<Vec<SoftDeleted>>,
    pub(crate) mood: Mutex<Mood>,
    /// A line such as `put KEY` for each request that has begun.
    pub(crate) requests: Mutex<Vec<String>>,
}

impl MemoryStore {
    pub(crate) fn new(env: &Arc<TestEnv>) -> Arc<Self> {
        let mood = Mutex::new(Mood::Takes(Duration::from_millis(1)));
        Arc::new(Self {
            env: Arc::clone(env),
            files: Mutex::default(),
            soft_deleted: Mutex::default(),
            mood,
            requests: Mutex::default(),
        })
    }

    /// Returns the number of requests whose line begins with `start`.
    pub(crate) fn count(&self, start: &str) -> usize {
        self.requests.lock().iter().filter(|line| line.starts_with(start)).count()
    }

    fn request<'a, T>(
        &'a self,
        line: String,
        effect: impl FnOnce(&mut BTreeMap<String, Bytes>) -> Result<T, StoreError> + Send + 'a,
    ) -> Request<'a, T> {
        Box::pin(async move {
            self.requests.lock().push(line);
            let mood = *self.mood.lock();
            match mood {
                Mood::Takes(time) => self.env.sleep(time).await,
                Mood::Fails => return Err(StoreError::Failed("the store is down".into())),
                Mood::Hangs => future::pending().await,
            }
            effect(&mut self.files.lock())
        })
    }
}

impl Store for MemoryStore {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> Request<'a, ()> {
        self.request(format!("put {key}"), move |files| {
            files.insert(key.to_owned(), parts.concat().into());
            Ok(())
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        self.request(format!("get {key}"), |files| files.get(key).cloned().ok_or(StoreError::NotFound(key.into())))
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Request<'a, Bytes> {
        self.request(format!("get {key}"), move |files| match files.get(key) {
            None => Err(StoreError::NotFound(key.into())),
            Some(file) if range.end > file.len() as u64 => Err(StoreError::TooShort(key.into())),
            Some(file) => Ok(file.slice(range.start as usize..range.end as usize)),
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<Listed>> {
        self.request(format!("list {prefix}"), move |files| {
            let below = files.iter().filter(|(key, _)| key.starts_with(prefix));
            Ok(below.map(|(key, file)| Listed { key: key.clone(), bytes: file.len() as u64 }).collect())
        })
    }

    fn folders<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        self.request(format!("list {prefix}"), move |files| {
            let folder = |key: &String| Some(key.strip_prefix(prefix)?.split_once('/')?.0.to_owned());
            let mut folders: Vec<_> = files.keys().filter_map(folder).collect();
            folders.sort();
            folders.dedup();
            Ok(folders)
        })
    }

    fn soft_deleted<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<SoftDeleted>> {
        let below = self.soft_deleted.lock().iter().filter(|file| file.key.starts_with(prefix)).cloned().collect();
        Box::pin(async { Ok(below) })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        self.request(format!("delete {key}"), |files| {
            files.remove(key);
            Ok(())
        })
    }
}

/// Returns the metadata of cluster 1, which has one broker and the topic `orders` with the id 2.
pub(crate) fn metadata() -> MetadataTable {
    let (broker, directory) = (1.into(), 1_u128.into());
    let voters = vec![ReplicaLocation { broker, directory, replica: 1.into() }];
    let mut table = MetadataTable::new(MetadataRules {
        topics_max: 10,
        partitions_per_topic_max: 10,
        partitions_max: 10,
        batch_bytes_max: 1 << 24,
        ..MetadataRules::default()
    });
    for command in [
        MetadataCommand::Found { cluster: 1_u128.into(), voters, feature_level: FEATURE_LEVEL },
        MetadataCommand::RegisterBroker(Registration {
            id: broker,
            directory,
            client_address: "client".into(),
            peer_address: "peer".into(),
            rack: String::new(),
            version: "1".into(),
            incarnation: 1,
            replaces: None,
            feature_level: FEATURE_LEVEL,
            kafka_listeners: Vec::new(),
            seed: 1,
        }),
        MetadataCommand::CreateTopic(CreateTopic {
            name: "orders".into(),
            partitions: 1,
            replication_factor: 1,
            configs: Vec::new(),
            topic_id: 2_u128.into(),
            seed: 2,
            validate_only: false,
        }),
    ] {
        let (records, reply) = table.decide(command, TestEnv::START);
        reply.unwrap();
        for record in records {
            table.apply(record, table.applied().next()).unwrap();
        }
    }
    table
}

/// Returns a batch with these keys and values, as a log stores it at the offset `first`.
pub(crate) fn batch(first: Offset, timestamp: Timestamp, records: &[(&str, Option<&str>)]) -> Bytes {
    batch_with(RecordBatchBuilder::new(Compression::None), first, timestamp, records)
}

/// Like [`batch`], with a builder that may have a producer or a codec.
pub(crate) fn batch_with(
    mut builder: RecordBatchBuilder,
    first: Offset,
    timestamp: Timestamp,
    records: &[(&str, Option<&str>)],
) -> Bytes {
    for (key, value) in records {
        builder.append(timestamp, Some(key.as_bytes()), value.map(str::as_bytes), []).unwrap();
    }
    stamped(&builder.build(), first)
}

/// Returns `batch` as a log stores it at the offset `first`.
pub(crate) fn stamped(batch: &[u8], first: Offset) -> Bytes {
    [&stamped_prefix(batch, first, LeaderEpoch::new(1)), &batch[16..]].concat().into()
}
