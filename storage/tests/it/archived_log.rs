//! A log together with its archive, driven as a replica drives it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{ClusterId, Compression, ControlType, Offset, RaftIndex, RecordBatchBuilder, Term, Timestamp};
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{
    ArchiveConfig, ArchivedObject, CatalogChange, CatalogCleaning, Disk, EntryBody, Log, LogConfig, LogEntry, LogStart,
    ObjectName, OpenError, Read, ReadBytes, RetentionConfig, SimDisk, StorageError,
};

use crate::source::{self, DIR, NOW, identity, settle};

/// The key of each record, by offset.
pub(crate) type Keys = BTreeMap<Offset, u8>;

/// Local limits under which every archived segment is offloaded.
pub(crate) const KEEP_NOTHING: RetentionConfig = RetentionConfig { time: None, bytes: Some(0) };

/// Returns the entry of an object with one record of 100 bytes per offset.
pub(crate) fn object(first: i64, end: i64, random: u128) -> ArchivedObject {
    let (first, end, records) = (Offset::new(first), Offset::new(end), end.abs_diff(first));
    ArchivedObject {
        name: ObjectName { cluster: ClusterId::new(7), tp: identity(1).topic_partition, first, random },
        end,
        records_end: end,
        bytes: records * 100 + 50,
        index_position: records * 100,
        records,
        max_timestamp: NOW,
        uploaded_at: NOW,
    }
}

pub(crate) struct ArchivedLog {
    pub(crate) sim: SimDisk,
    pub(crate) log: Log,
    /// All records that were ever written.
    pub(crate) written: Keys,
    /// The batches of each object.
    pub(crate) objects: BTreeMap<ObjectName, Bytes>,
    pub(crate) random: Random,
}

impl ArchivedLog {
    /// Creates a log with segments of 1 000 bytes. The seed also chooses whether control batches take an offset.
    pub(crate) fn new(seed: u64, local: RetentionConfig) -> Self {
        source::choose_format(seed);
        let sim = SimDisk::new(seed);
        Log::create(&sim.shared(), Path::new(DIR), identity(1), Bytes::from_static(b"members")).expect("a new log");
        let mut log = source::open(&sim.shared(), 1_000, RaftIndex::new(1));
        log.set_config(LogConfig { archive: Some(ArchiveConfig { local }), ..source::config(1_000) });
        let mut new =
            Self { sim, log, written: Keys::new(), objects: BTreeMap::new(), random: Random::from_seed(seed) };
        new.elect();
        new
    }

    /// Creates a log whose catalog is needed and has `objects` objects. A checkpoint lists them.
    pub(crate) fn uploaded(seed: u64, local: RetentionConfig, objects: usize) -> Self {
        let mut new = Self::new(seed, local);
        assert!(new.change(&CatalogChange::Needed));
        for _ in 0..objects {
            new.write(12, NOW);
            new.upload();
            new.elect();
        }
        new.checkpoint().expect("written");
        new
    }

    /// Commits and applies an entry. Returns false if it is a change of the catalog that was ignored.
    pub(crate) fn append(&mut self, body: EntryBody) -> bool {
        let begins_term = matches!(body, EntryBody::Control { ctype: ControlType::NoOp, .. });
        let term = Term::new(self.log.last_term().get() + u64::from(begins_term));
        let index = self.log.last_index().next();
        self.log.append(&[LogEntry { index, term, body }], NOW).expect("appended");
        settle(&mut self.log);
        apply(&mut self.log, index)
    }

    pub(crate) fn elect(&mut self) {
        self.append(EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() });
    }

    pub(crate) fn change(&mut self, change: &CatalogChange) -> bool {
        self.append(EntryBody::Control { ctype: ControlType::Archived, payload: change.encode() })
    }

    pub(crate) fn trim(&mut self, offset: Offset) {
        let payload = LogStart { offset, records_end: None }.encode();
        self.append(EntryBody::Control { ctype: ControlType::LogStart, payload });
    }

    /// Writes batches of one to three records.
    pub(crate) fn write(&mut self, batches: u64, timestamp: Timestamp) {
        for _ in 0..batches {
            let mut builder = RecordBatchBuilder::new(Compression::None);
            for number in 0..=self.random.below(3) as i64 {
                let key = self.random.below(20) as u8;
                builder.append(timestamp, Some(&[key]), Some(&[7; 60]), []).expect("a small record");
                self.written.insert(self.log.end_offset().plus(number), key);
            }
            self.append(EntryBody::Batch(builder.build()));
        }
    }

    /// Uploads all that is committed as one object.
    pub(crate) fn upload(&mut self) -> ArchivedObject {
        let first =
            self.log.catalog().end().unwrap_or_else(|| self.log.batch_at(self.log.log_start()).expect("found").0);
        let (end, mut next, mut bytes) = (self.log.high_watermark(), first, Vec::new());
        while next < end {
            let range = self.log.offset_range(next, end, 1 << 20).expect("local").run().expect("read");
            bytes.extend_from_slice(&range.bytes);
            next = range.next;
        }
        let bytes = Bytes::from(bytes);
        let headers = split_batches(bytes.clone()).map(|batch| batch.expect("whole").0);
        let data: Vec<_> = headers.filter(|header| header.data_records() > 0).collect();
        let object = ArchivedObject {
            records_end: data.last().map_or(first, |header| header.next_offset()),
            bytes: bytes.len() as u64 + 50,
            index_position: bytes.len() as u64,
            records: data.iter().map(|header| header.data_records()).sum(),
            max_timestamp: data.iter().map(|header| header.max_timestamp).max().unwrap_or(Timestamp::NONE),
            ..object(first.get(), end.get(), self.random.bits().into())
        };
        self.objects.insert(object.name, bytes);
        assert!(self.change(&CatalogChange::Append { object, cleaning: self.log.catalog().cleaning() }));
        object
    }

    /// Declares the objects to be compacted, which lets the log compact its segments.
    pub(crate) fn declare_clean(&mut self) {
        let mut cleaning = CatalogCleaning::NONE;
        cleaning.cleanness.clean_to = self.log.catalog().end().expect("an object");
        assert!(self.change(&CatalogChange::Replace { old: Vec::new(), new: Vec::new(), cleaning }));
    }

    pub(crate) fn checkpoint(&mut self) -> Result<(), StorageError> {
        let applied = self.log.committed_index();
        let checkpoint = self.log.new_checkpoint(applied, Bytes::from_static(b"members"), Bytes::new());
        self.log.write_checkpoint(checkpoint)
    }

    pub(crate) fn offload(&mut self) -> usize {
        self.log.offload(NOW, false).expect("offloaded")
    }

    /// Ends the process, opens the log again, and applies the entries after its checkpoint.
    pub(crate) fn restart(&mut self, crash: Crash) -> Result<(), OpenError> {
        self.sim.restart(crash);
        self.reopen()
    }

    pub(crate) fn reopen(&mut self) -> Result<(), OpenError> {
        let (config, last) = (self.log.config().clone(), self.log.last_index());
        self.log = Log::open(self.sim.shared(), Path::new(DIR), config, last, NOW)?;
        for index in (self.log.checkpoint().applied.get() + 1..=last.get()).map(RaftIndex::new) {
            self.log.commit_to(index);
            apply(&mut self.log, index);
        }
        Ok(())
    }

    /// Returns the paths of the replica's files whose names end in `suffix`, in ascending order.
    pub(crate) fn files(&self, suffix: &str) -> Vec<PathBuf> {
        let mut names = self.sim.read_dir(Path::new(DIR)).expect("listed");
        names.sort();
        names.iter().filter(|name| name.ends_with(suffix)).map(|name| Path::new(DIR).join(name)).collect()
    }

    /// Reads all records from the log start on, as a consumer does.
    pub(crate) fn read(&mut self) -> Keys {
        let (mut found, mut at) = (Keys::new(), self.log.log_start());
        while at < self.log.high_watermark() {
            let mut bytes = match self.log.read(at, 700).expect("in range") {
                Read::Bytes(bytes) => bytes,
                Read::Ticket(ticket) => ticket.run().expect("read"),
                Read::Archived(read) => {
                    assert!(read.from == at && at < self.log.first_local_offset() && read.below == read.object.end);
                    ReadBytes::archived(vec![self.objects[&read.object.name].clone()], read.object.first(), read.below)
                }
            };
            bytes.verify().expect("intact");
            assert!(bytes.first <= at, "a read of {at} begins at {}", bytes.first);
            let batches =
                bytes.chunks.iter().flat_map(|chunk| split_batches(chunk.clone())).map(|it| it.expect("whole"));
            for (_, batch) in batches.filter(|(header, _)| !header.attributes.is_control()) {
                let all = records(batch, 1 << 20).expect("a batch").map(|record| record.expect("a record"));
                found.extend(all.filter(|it| it.offset >= at).map(|it| (it.offset, it.key.expect("a key")[0])));
            }
            at = bytes.next;
        }
        found
    }

    /// Checks that a consumer gets all records from the log start on. In a compacted log, that is each key's last one.
    #[track_caller]
    pub(crate) fn assert_complete(&mut self, what: &str) {
        let (found, expected) = (self.read(), self.written.clone().split_off(&self.log.log_start()));
        if self.log.config().compaction.is_none() {
            return assert_eq!(found, expected, "{what}");
        }
        let last = |keys: &Keys| keys.iter().map(|(offset, key)| (*key, *offset)).collect::<BTreeMap<_, _>>();
        assert_eq!(last(&found), last(&expected), "{what}");
    }
}

fn apply(log: &mut Log, index: RaftIndex) -> bool {
    match log.entry(index).expect("stored").body {
        EntryBody::Control { ctype: ControlType::Archived, payload } => {
            return log.change_catalog(&CatalogChange::decode(&payload).expect("a change"));
        }
        EntryBody::Control { ctype: ControlType::LogStart, payload } => {
            log.set_log_start(LogStart::decode(&payload).expect("a log start").offset);
        }
        _ => {}
    }
    true
}
