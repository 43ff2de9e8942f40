mod searching;

use std::cell::{Cell, RefCell};
use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::{ClusterId, ErrorCode, Offset, PartitionId, ProducerId, Timestamp, TopicId, TopicPartition};
use flowstone_storage::{ArchivedRead, CatalogCleaning, ReadBytes};
use futures::future::{Either, join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::names;
use crate::object::ObjectWriter;
use crate::read::complete_read;
use crate::testing::{MemoryStore, Mood, TestEnv, batch, stamped};

/// Size of the blocks of [`Bench::filled`]. Each has four batches of one record.
const BLOCK: usize = 16 << 10;
const LATENCY: Duration = Duration::from_millis(30);

/// A cache, and one partition's objects in its store.
struct Bench {
    env: Arc<TestEnv>,
    store: Arc<MemoryStore>,
    cache: Arc<Cache>,
    noticed: Arc<Noticed>,
    task: RefCell<BoxFuture<'static, ()>>,
    objects: Vec<ArchivedObject>,
    /// The most memory that a reader has seen the cache take.
    highest: Cell<usize>,
}

impl Bench {
    fn new(settings: CacheSettings) -> Self {
        let env = TestEnv::new();
        let store = MemoryStore::new(&env);
        *store.mood.lock() = Mood::Takes(LATENCY);
        let noticed = Arc::new(Noticed::default());
        let cache = Cache::new(Arc::clone(&store) as _, Arc::clone(&env) as _, settings);
        let cache = Arc::new(cache.reporting_to(Arc::clone(&noticed)));
        let running = Arc::clone(&cache);
        let task = RefCell::new(async move { running.run().await }.boxed());
        Self { env, store, cache, noticed, task, objects: Vec::new(), highest: Cell::new(0) }
    }

    /// Returns a cache with space for `space` blocks, and `objects` objects of `blocks` blocks each.
    fn filled(space: usize, objects: i64, blocks: i64) -> Self {
        Self::filled_with(
            CacheSettings { ahead_bytes_max: 16 * BLOCK, ..CacheSettings::new(space * BLOCK) },
            objects,
            blocks,
        )
    }

    fn filled_with(settings: CacheSettings, objects: i64, blocks: i64) -> Self {
        let mut bench = Self::new(settings);
        let template = batch(Offset::ZERO, Timestamp::new(1), &[("", Some(&"-".repeat(BLOCK / 4 - 100)))]);
        for object in 0..objects {
            let offsets = object * blocks * 4..(object + 1) * blocks * 4;
            bench.add(offsets.map(|offset| stamped(&template, Offset::new(offset))).collect(), BLOCK);
        }
        bench
    }

    fn add(&mut self, batches: Vec<Bytes>, block_bytes: usize) {
        let tp = TopicPartition::new(TopicId::new(1), PartitionId::new(0));
        let first = self.objects.last().map_or(Offset::ZERO, |last| last.end);
        let mut writer = ObjectWriter::new(tp, first, block_bytes as u64);
        batches.into_iter().for_each(|batch| writer.add(batch).unwrap());
        let written = writer.finish().unwrap();
        let object = written.entry(ClusterId::new(1), 7, TestEnv::START);
        let file = [written.parts.concat(), written.encoded_index.to_vec()].concat();
        self.store.files.lock().insert(names::object(&object.name), file.into());
        self.objects.push(object);
    }

    fn run<T>(&self, work: impl Future<Output = T>) -> T {
        match self.env.run(future::select(pin!(work), &mut *self.task.borrow_mut())) {
            Either::Left((result, _)) => result,
            Either::Right(_) => unreachable!("the cache's task never ends"),
        }
    }

    /// Returns what a replica answers to a read at `offset`.
    fn answer(&self, offset: i64) -> ReadAnswer {
        let from = Offset::new(offset);
        let mut objects = self.objects.iter().copied().skip_while(|object| object.end <= from);
        let (object, following) = (objects.next().unwrap(), objects.take(4).collect());
        let read =
            ArchivedRead { object, following, from, below: object.end, cleanness: CatalogCleaning::NONE.cleanness };
        ReadAnswer {
            bytes: ReadBytes::archived(Vec::new(), from, from),
            log_start: Offset::ZERO,
            high_watermark: object.end,
            last_stable_offset: object.end,
            aborted: Vec::new(),
            tombstones_removed_to: Offset::ZERO,
            clean_to: Offset::ZERO,
            archived: Some(Box::new(read)),
        }
    }

    /// Returns the offsets of the batches that were read, or what to wait for.
    fn try_read(&self, offset: i64, bytes_max: usize) -> Result<Result<Range<i64>, Loading>, Error> {
        let mut answer = self.answer(offset);
        let loading = self.cache.complete(&mut answer, bytes_max)?;
        self.highest.set(self.highest.get().max(self.cache.bytes()));
        answer.bytes.verify().unwrap();
        Ok(loading.map_or(Ok(answer.bytes.first.get()..answer.bytes.next.get()), Err))
    }

    async fn read(&self, offset: i64, bytes_max: usize) -> Result<Range<i64>, Error> {
        loop {
            match self.try_read(offset, bytes_max)? {
                Ok(offsets) => return Ok(offsets),
                Err(loading) => loading.await,
            }
        }
    }

    async fn read_through(&self, Range { mut start, end }: Range<i64>, bytes_max: usize) {
        while start < end {
            let read = self.read(start, bytes_max).await.unwrap();
            assert_eq!(read.start, start);
            start = read.end;
        }
    }

    fn change_file(&self, change: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        let mut files = self.store.files.lock();
        let file = files.get_mut(&names::object(&self.objects[0].name)).unwrap();
        let mut changed = file.to_vec();
        change(&mut changed);
        std::mem::replace(file, changed.into())
    }
}

#[test]
fn readers_of_one_block_share_its_request() {
    let bench = Bench::filled(32, 1, 8);
    let reads = bench.run(join_all((0..100).map(|reader| bench.read(4 + reader % 3, 1))));
    assert!(reads.into_iter().zip(0..).all(|(read, reader)| read == Ok(4 + reader % 3..5 + reader % 3)));
    assert_eq!((bench.store.count("get"), bench.env.elapsed()), (2, 2 * LATENCY));
}

#[test]
fn small_object_is_loaded_with_one_request() {
    let bench = Bench::filled(1024, 2, 1);
    assert_eq!(bench.run(bench.read(5, 1)), Ok(5..6));
    assert_eq!((bench.store.count("get"), bench.env.elapsed()), (1, LATENCY));
    assert!(bench.cache.bytes() < BLOCK + BLOCK / 4, "{}", bench.cache.bytes());

    bench.change_file(|file| file[BLOCK / 2] ^= 1);
    assert!(bench.run(bench.read(0, 1)).is_err_and(|error| error.code == ErrorCode::CorruptLog));
}

#[test]
fn read_takes_whole_batches_within_its_limits_from_several_blocks() {
    let bench = Bench::filled(32, 2, 4);
    bench.run(bench.read_through(0..32, 1));
    for (offset, bytes_max, expected) in
        [(1, 0, 1..2), (3, BLOCK / 2, 3..5), (2, 2 * BLOCK, 2..10), (9, 1 << 20, 9..16)]
    {
        assert_eq!(bench.run(bench.read(offset, bytes_max)), Ok(expected));
    }
    let mut answer = bench.answer(1);
    answer.archived.as_mut().unwrap().below = Offset::new(3);
    answer.aborted = [0, 2, 3].map(|first| (ProducerId::new(first), Offset::new(first))).into();
    bench.run(complete_read(&*bench.store, &mut answer, 1 << 20)).unwrap();
    assert_eq!((answer.bytes.next.get(), answer.aborted.len(), answer.archived), (3, 2, None));
}

#[test]
fn answer_shares_no_memory_with_its_block() {
    let bench = Bench::filled(32, 1, 1);
    bench.run(bench.read(0, 1)).unwrap();
    let mut answer = bench.answer(0);
    assert!(bench.cache.complete(&mut answer, BLOCK).unwrap().is_none());
    assert!(answer.bytes.chunks.iter().all(Bytes::is_unique));
}

#[test]
fn sequential_reader_is_read_ahead_of_across_objects_with_few_requests() {
    for (objects, blocks, round_trips_max, gets_max) in [(4, 64, 28, 80), (64, 1, 40, 128)] {
        let bench = Bench::filled(64, objects, blocks);
        bench.run(bench.read_through(0..objects * blocks * 4, BLOCK / 2));
        assert!(bench.store.count("get") <= gets_max, "{} requests", bench.store.count("get"));
        assert!(bench.env.elapsed() <= round_trips_max * LATENCY, "{:?}", bench.env.elapsed());
    }
}

#[test]
fn readers_that_stop_leave_half_of_the_cache_to_others() {
    let bench = Bench::filled(32, 8, 64);
    for object in 0..6 {
        bench.run(bench.read_through(object * 256..object * 256 + 24, BLOCK));
    }
    let began = bench.env.elapsed();
    bench.run(join_all((0..14).map(|reader| bench.read(7 * 256 + reader * 8, 1))));
    assert!(bench.env.elapsed() - began <= 2 * LATENCY);
}

#[test]
fn thousand_readers_all_advance_within_the_memory_of_32_blocks() {
    // Half of the readers wait for their loads. The others ask again later, as Kafka's clients do.
    let bench = Bench::filled(32, 40, 50);
    let reader = async |number: i64| {
        let mut offset = number * 8;
        while offset < number * 8 + 8 {
            match bench.try_read(offset, BLOCK).unwrap() {
                Ok(read) => offset = read.end,
                Err(loading) if number % 2 == 0 => loading.await,
                Err(_) => bench.env.sleep(Duration::from_millis(500)).await,
            }
        }
    };
    let all = timeout(&*bench.env, Duration::from_secs(120), join_all((0..1_000).map(reader)));
    assert!(bench.run(all).is_some());
    assert!((30 * BLOCK..=32 * BLOCK).contains(&bench.highest.get()), "{}", bench.highest.get());
    assert!(bench.store.count("get") < 2_500, "{} requests for 2000 blocks", bench.store.count("get"));
}

#[test]
fn readers_that_never_come_back_delay_others_once() {
    let bench = Bench::filled(8, 1, 200);
    bench.run(bench.read(0, 1)).unwrap();
    for block in 1..199 {
        assert!(bench.try_read(block * 4, 1).unwrap().is_err());
    }
    bench.run(bench.read(199 * 4, 1)).unwrap();
    assert!(bench.env.elapsed() < Duration::from_secs(11) && bench.store.count("get") < 12);
}

#[test]
fn full_queue_and_oversized_blocks_only_slow_readers_down() {
    let bench = Bench::filled_with(CacheSettings { queue_max: 2, ..CacheSettings::new(BLOCK / 2) }, 2, 8);
    bench.run(join_all((0..16).map(|block| bench.read_through(block * 4..block * 4 + 4, 1))));
    assert!(bench.highest.get() < BLOCK + 1024);
}

#[test]
fn store_that_fails_or_hangs_for_30_seconds_fails_running_and_queued_reads() {
    for (mood, cause) in [(Mood::Fails, "the store is down"), (Mood::Hangs, "has not answered for 30s")] {
        let bench = Bench::filled(4, 1, 40);
        bench.run(bench.read(0, 1)).unwrap();
        *bench.store.mood.lock() = mood;
        for read in bench.run(join_all((1..40).map(|block| bench.read(block * 4, 1)))) {
            assert!(read.is_err_and(|error| error.code == ErrorCode::StorageFailed && error.message.contains(cause)));
        }
        assert_eq!(bench.env.elapsed().as_secs(), 30);
        *bench.store.mood.lock() = Mood::Takes(LATENCY);
        bench.run(bench.env.sleep(Duration::from_secs(1)));
        assert_eq!(bench.run(bench.read(4, 1)), Ok(4..5));
    }
}

#[test]
fn shorter_failure_of_the_store_is_not_noticed() {
    let bench = Bench::filled(4, 1, 1);
    *bench.store.mood.lock() = Mood::Fails;
    let heal = async {
        bench.env.sleep(Duration::from_secs(25)).await;
        *bench.store.mood.lock() = Mood::Takes(LATENCY);
    };
    assert_eq!(bench.run(future::join(bench.read(0, 1), heal)).0, Ok(0..1));
    assert!(bench.store.count("get") < 25);
}

#[test]
fn damaged_object_is_loaded_once_more_and_then_named() {
    type Change = fn(&mut Vec<u8>);
    let changes: [(Change, _, _); 3] = [
        (|file| file[15] ^= 1, "block 0 does not match", 3),
        (|file| *file.last_mut().unwrap() ^= 1, "its index is invalid", 2),
        (|file| file.truncate(100), "shorter than it was written", 2),
    ];
    for (change, cause, requests) in changes {
        let bench = Bench::filled(4, 1, 2);
        let original = bench.change_file(change);
        for _ in 0..10 {
            let error = bench.run(bench.read(0, 1)).unwrap_err();
            let parts = [cause, &names::object(&bench.objects[0].name), "offsets 0 to 7"];
            assert!(
                error.code == ErrorCode::CorruptLog && parts.iter().all(|it| error.message.contains(it)),
                "{error}"
            );
        }
        assert_eq!(bench.store.count("get"), requests);
        assert_eq!(bench.noticed.take(), bench.objects, "the controller is to check it");
        bench.change_file(|file| *file = original.to_vec());
        bench.run(bench.env.sleep(Duration::from_secs(1)));
        assert_eq!(bench.run(bench.read(0, 1)), Ok(0..1));
    }
}

#[test]
fn mutated_blocks_give_batches_or_a_fault() {
    let batches = (0..8).map(|offset| batch(Offset::new(offset), Timestamp::new(1), &[("key", Some("value"))]));
    let (block, mut random) = (batches.collect::<Vec<_>>().concat(), StdRng::seed_from_u64(3));
    for _ in 0..20_000 {
        let mut changed = block[..random.random_range(1..=block.len())].to_vec();
        let at = random.random_range(0..changed.len());
        changed[at] = random.random();
        let from = Offset::new(random.random_range(0..8));
        if let Ok(read) = copy_batches(&[changed.into()], from..Offset::new(8), 200) {
            assert!(read.first <= from && from < read.next && read.len() <= block.len());
        }
    }
}
