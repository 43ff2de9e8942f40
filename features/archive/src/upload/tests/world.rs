//! A broker's uploads with leaders that keep their logs in memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{
    BatchHeader, ControlFormat, Error, ErrorCode, Offset, Record, Term, Timestamp, TopicPartition,
};
use flowstone_replication::{ArchiveState, ArchiveStatus, Cut};
use flowstone_storage::{
    AbortedTransaction, ArchiveConfig, Catalog, CatalogChange, CatalogCleaning, Checkpoint, Cleanness, LogConfig,
    OffsetRange, Settled,
};
use futures::future;
use parking_lot::Mutex;

use crate::object::Index;
use crate::testing::{MemoryStore, TestEnv, batch};
use crate::upload::leader::{Answer, Leader, Requests};
use crate::upload::schedule;
use crate::{Env, PartitionBackup, UploadSettings, Uploads, env, names};

pub(super) struct Log {
    pub(super) term: u64,
    pub(super) batches: Vec<Bytes>,
    pub(super) catalog: Catalog,
    pub(super) config: LogConfig,
    pub(super) cleanness: Cleanness,
    pub(super) aborted: Vec<AbortedTransaction>,
    pub(super) open_from: Option<Offset>,
    pub(super) has_majority: bool,
    /// Number of requests for the state, and of bytes that were read.
    pub(super) looks: usize,
    pub(super) read_bytes: usize,
}

fn header(batch: &Bytes) -> BatchHeader {
    BatchHeader::parse(batch).unwrap()
}

impl Log {
    pub(super) fn end(&self) -> Offset {
        self.batches.last().map_or(Offset::ZERO, |last| header(last).next_offset())
    }

    /// Appends `count` batches of 128 bytes, each with one record.
    pub(super) fn fill(&mut self, count: usize) {
        for _ in 0..count {
            let batch = batch(self.end(), TestEnv::START, &[(&format!("{:010}", self.end()), Some(&"v".repeat(49)))]);
            assert_eq!(batch.len(), 128);
            self.batches.push(batch);
        }
    }

    fn from(&self, offset: Offset) -> &[Bytes] {
        &self.batches[self.batches.partition_point(|batch| header(batch).base_offset < offset)..]
    }

    fn state(&self) -> ArchiveState {
        let upload_from = self.catalog.end().unwrap_or(Offset::ZERO);
        let pending_bytes = self.from(upload_from).iter().map(|batch| batch.len() as u64).sum();
        ArchiveState {
            term: self.term.into(),
            catalog: self.catalog.clone(),
            erasures: flowstone_storage::Erasures::default(),
            log_start: Offset::ZERO,
            local_start: Offset::ZERO,
            first_batch: Offset::ZERO,
            upload_from,
            high_watermark: self.end(),
            last_stable_offset: self.open_from.unwrap_or(self.end()),
            pending_bytes,
            pending_since: (pending_bytes > 0).then_some(TestEnv::START),
            cleanness: self.cleanness,
            wants_clean_to: None,
            held_from: None,
            config: self.config.clone(),
            control_format: ControlFormat::WithoutOffset,
        }
    }
}

pub(super) struct Replica {
    tp: TopicPartition,
    pub(super) log: Mutex<Log>,
}

impl Replica {
    fn answer<T: Send + 'static>(&self, term: Option<Term>, answer: impl FnOnce(&mut Log) -> T) -> Answer<T> {
        let mut log = self.log.lock();
        let is_over = term.is_some_and(|term| term.get() != log.term);
        Box::pin(future::ready(if is_over { Err(Error::new(ErrorCode::NotLeader, "")) } else { Ok(answer(&mut log)) }))
    }

    pub(super) fn leader(self: &Arc<Self>) -> Leader {
        Leader(Arc::clone(self) as _)
    }

    pub(super) fn catalog(&self) -> Catalog {
        self.log.lock().catalog.clone()
    }
}

impl Requests for Replica {
    fn tp(&self) -> TopicPartition {
        self.tp
    }

    fn archive_state(&self) -> Answer<ArchiveState> {
        self.log.lock().looks += 1;
        self.answer(None, |log| log.state())
    }

    fn read_offsets(&self, from: Offset, to: Offset, max_bytes: usize) -> Answer<OffsetRange> {
        self.answer(None, |log| {
            let (mut bytes, mut next) = (Vec::new(), from);
            for batch in log.from(from) {
                if next == to || (next > from && bytes.len() + batch.len() > max_bytes) {
                    break;
                }
                bytes.extend_from_slice(batch);
                next = header(batch).next_offset();
            }
            log.read_bytes += bytes.len();
            OffsetRange { bytes: bytes.into(), next, cleanness: log.cleanness }
        })
    }

    fn settled(&self, term: Term) -> Answer<Settled> {
        self.answer(Some(term), |log| Settled::new(log.state().last_stable_offset, log.aborted.clone()))
    }

    fn change_catalog(&self, term: Term, change: CatalogChange) -> Answer<bool> {
        self.answer(Some(term), |log| log.catalog.apply(&change, Offset::ZERO))
    }

    fn change_erasures(&self, _: flowstone_storage::ErasureChange) -> Answer<()> {
        unreachable!("no key is erased")
    }

    fn cut(&self) -> Answer<Cut> {
        self.answer(None, |log| {
            let (catalog, empty) = (log.catalog.clone(), Checkpoint::creation(Bytes::new()));
            Cut { state: log.state(), checkpoint: Checkpoint { end_offset_at_applied: log.end(), catalog, ..empty } }
        })
    }

    fn confirm(&self, term: Term) -> Answer<()> {
        let has_majority = self.log.lock().has_majority;
        self.answer(Some(if has_majority { term } else { Term::new(0) }), |_| ())
    }
}

pub(super) struct World {
    pub(super) env: Arc<TestEnv>,
    pub(super) store: Arc<MemoryStore>,
    pub(super) uploads: Uploads,
    pub(super) replicas: Vec<Arc<Replica>>,
}

/// Settings with objects of 1 KiB, which are eight batches of [`Log::fill`].
pub(super) fn small() -> UploadSettings {
    UploadSettings { object_bytes_max: 1_024, block_bytes: 300, ..UploadSettings::default() }
}

impl World {
    pub(super) fn new(partitions: i32, settings: UploadSettings) -> Self {
        let replica = |partition: i32| {
            let log = Log {
                term: 1,
                batches: Vec::new(),
                catalog: Catalog::default(),
                config: LogConfig { archive: Some(ArchiveConfig::default()), ..LogConfig::default() },
                cleanness: CatalogCleaning::NONE.cleanness,
                aborted: Vec::new(),
                open_from: None,
                has_majority: true,
                looks: 0,
                read_bytes: 0,
            };
            Arc::new(Replica { tp: TopicPartition::new(7.into(), partition.into()), log: Mutex::new(log) })
        };
        let env = TestEnv::new();
        let store = MemoryStore::new(&env);
        let uploads = Uploads::new(1.into(), Arc::clone(&store) as _, Arc::clone(&env) as _, settings);
        Self { env, store, uploads, replicas: (0..partitions).map(replica).collect() }
    }

    /// Runs `test` while the uploads run.
    pub(super) fn run(&self, test: impl Future<Output = ()>) {
        let leaders = || {
            let led = self.replicas.iter().map(|replica| {
                let ArchiveState { catalog, pending_bytes, pending_since, local_start, .. } =
                    replica.log.lock().state();
                let (catalog_end, objects, stored_bytes) =
                    (catalog.end(), catalog.objects().len() as u32, catalog.bytes());
                let status = ArchiveStatus {
                    local_start,
                    catalog_end,
                    objects,
                    stored_bytes,
                    pending_bytes,
                    pending_since,
                    has_many_aborts: false,
                };
                (status, replica.log.lock().end(), replica.leader())
            });
            led.collect()
        };
        let test = env::timeout(&*self.env, Duration::from_secs(3_600), test);
        let test = Box::pin(async { test.await.expect("the test ends within an hour") });
        self.env.run(future::select(test, schedule::run(&self.uploads.0, Box::new(leaders))));
    }

    pub(super) async fn wait(&self, millis: u64) {
        self.env.sleep(Duration::from_millis(millis)).await;
    }

    pub(super) async fn until(&self, holds: impl Fn() -> bool) {
        while !holds() {
            self.wait(10).await;
        }
    }

    pub(super) async fn backup(&self, replica: &Arc<Replica>) -> Result<PartitionBackup, Error> {
        self.uploads.cut(replica.leader()).await?.finish().await
    }

    pub(super) fn now(&self) -> Timestamp {
        self.env.now()
    }

    /// Returns the batches in the objects of `catalog`, after checking that their offsets have no gap.
    pub(super) fn batches(&self, catalog: &Catalog) -> Vec<Bytes> {
        let (mut batches, mut next) = (Vec::new(), Offset::ZERO);
        for object in catalog.objects() {
            let mut file = self.store.files.lock()[&names::object(&object.name)].clone();
            Index::decode(object, &file.split_off(object.index_position as usize)).unwrap();
            for (header, batch) in split_batches(file).map(Result::unwrap) {
                assert_eq!(header.base_offset, next);
                next = header.next_offset();
                batches.push(batch);
            }
            assert_eq!(next, object.end);
        }
        batches
    }
}

/// Returns the records that a reader with `read_committed` gets from `batches`.
pub(super) fn visible(batches: &[Bytes], aborted: &[AbortedTransaction]) -> Vec<Record> {
    let settled = Settled::new(Offset::ZERO, aborted.to_vec());
    let is_visible = |at: BatchHeader| at.data_records() > 0 && !settled.is_aborted(at.producer_id, at.base_offset);
    let batches = batches.iter().filter(|batch| is_visible(header(batch)));
    batches.flat_map(|batch| records(batch.clone(), 1 << 20).unwrap()).map(Result::unwrap).collect()
}
