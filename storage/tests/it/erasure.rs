//! Compares erasure with a model. Passes run in steps between writes, compaction, repairs and crashes.
//!
//! - A record of another key, or of a key's next life, is never lost and keeps its offset.
//! - Once the log says that it has done a step, no file has the bytes of that step's records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{Compression, ControlType, Offset, RaftIndex, RecordBatchBuilder, Term, Timestamp};
use flowstone_storage::segment_name::SegmentName;
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{
    Checkpoint, Compaction, CompactionConfig, CompactionLimits, Disk, EntryBody, ErasedKey, ErasureChange, Erasures,
    Finding, KeyHash, Log, LogConfig, LogEntry, OpenMode, Read, Settled, SimDisk,
};

use crate::source::{self, DIR, NOW};

const SEGMENT_BYTES: u64 = 1_500;
const LIMITS: CompactionLimits =
    CompactionLimits { up_to: RaftIndex::new(u64::MAX), memory_bytes: 1 << 16, seed: 1, now: NOW };

/// The keys and values of records, by their offsets.
type Records = BTreeMap<i64, (Bytes, Option<Bytes>)>;

struct Run {
    random: Random,
    sim: SimDisk,
    log: Log,
    is_compacted: bool,
    written: Records,
    /// The entries that are applied again after a crash.
    changes: Vec<(RaftIndex, ErasureChange)>,
}

fn records_in(batches: impl IntoIterator<Item = Bytes>, into: &mut Records) {
    for (header, batch) in batches.into_iter().flat_map(split_batches).map(Result::unwrap) {
        if header.data_records() > 0 {
            let all = records(batch, 1 << 20).unwrap().map(Result::unwrap);
            into.extend(all.map(|record| (record.offset.get(), (record.key.unwrap(), record.value))));
        }
    }
}

impl Run {
    fn new(seed: u64) -> Self {
        source::choose_format(seed);
        let (sim, log) = source::created(7, SEGMENT_BYTES);
        let (random, is_compacted) = (Random::from_seed(seed), seed % 2 == 1);
        let mut run = Self { random, sim, log, is_compacted, written: Records::new(), changes: Vec::new() };
        run.configure();
        run.append(EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() }, 2);
        run
    }

    fn configure(&mut self) {
        let compaction = self.is_compacted.then(CompactionConfig::default);
        self.log.set_config(LogConfig { compaction, ..source::config(SEGMENT_BYTES) });
    }

    fn append(&mut self, body: EntryBody, term: u64) {
        let entry = LogEntry { index: self.log.last_index().next(), term: Term::new(term), body };
        self.log.append(&[entry], NOW).unwrap();
        source::settle(&mut self.log);
    }

    fn key(&mut self) -> Bytes {
        format!("<key {}>", self.random.below(12)).into()
    }

    fn write(&mut self, keys: Vec<Bytes>, has_values: bool) {
        let codec = if self.random.one_in(5) { Compression::Lz4 } else { Compression::None };
        let mut batch = RecordBatchBuilder::new(codec);
        for (offset, key) in (self.log.end_offset().get()..).zip(keys) {
            let value = has_values.then(|| Bytes::from(format!("<value at {offset}>")));
            batch.append(NOW, Some(&key), value.as_deref(), []).unwrap();
            self.written.insert(offset, (key, value));
        }
        self.append(EntryBody::Batch(batch.build()), self.log.last_term().get());
    }

    fn change(&mut self, change: ErasureChange) {
        let payload = change.encode();
        assert_eq!(ErasureChange::decode(&payload).as_ref(), Ok(&change));
        self.append(EntryBody::Control { ctype: ControlType::Erasure, payload }, self.log.last_term().get());
        self.changes.push((self.log.last_index(), change.clone()));
        self.log.change_erasures(change, self.log.last_index());
    }

    fn erase(&mut self, key: Bytes) {
        self.write(vec![key.clone()], false);
        self.change(ErasureChange::Begin {
            key: KeyHash::of(&key),
            end: self.log.end_offset(),
            tombstone_until: Some(NOW),
        });
    }

    fn expire(&mut self) {
        self.change(ErasureChange::Expire { now: NOW, begun_to: self.log.last_index() });
    }

    /// Returns the index of the first entry that has erased the record at `offset`.
    fn erased_by(&self, offset: i64) -> Option<RaftIndex> {
        let erasure = self.log.erasures().of(KeyHash::of(&self.written[&offset].0))?;
        match offset + 1 - erasure.end.get() {
            ..0 => Some(erasure.index),
            0 => erasure.tombstone_until.is_none().then_some(erasure.last_index),
            _ => None,
        }
    }

    fn is_stored(&self, bytes: &[u8]) -> bool {
        let files = self.sim.read_dir(Path::new(DIR)).unwrap().into_iter();
        let mut files = files.filter_map(|name| self.sim.bytes(&Path::new(DIR).join(name)));
        files.any(|file| file.windows(bytes.len()).any(|it| it == bytes))
    }

    fn check(&mut self) {
        let (mut found, mut copied, end) = (Records::new(), Records::new(), self.log.high_watermark());
        let mut next = Offset::ZERO;
        while next < end {
            let read = match self.log.read_below(next, 1 << 20, end).unwrap() {
                Read::Bytes(bytes) => bytes,
                Read::Ticket(ticket) => ticket.run().unwrap(),
                Read::Archived(read) => panic!("nothing is offloaded: {read:?}"),
            };
            next = read.next;
            records_in(read.chunks, &mut found);
        }
        next = Offset::ZERO;
        while next < end {
            let range = self.log.offset_range(next, end, 700).unwrap().run().unwrap();
            next = range.next;
            records_in([range.bytes], &mut copied);
        }
        self.log.remove_replaced();
        let erased_to = self.log.erased_to();
        assert!(found.iter().all(|(offset, record)| self.written.get(offset) == Some(record)));
        for (offset, (key, value)) in &self.written {
            let is_superseded = self.is_compacted && self.written.range(offset + 1..).any(|(_, later)| later.0 == key);
            match self.erased_by(*offset) {
                Some(index) if index <= erased_to => {
                    assert!(!found.contains_key(offset) && !copied.contains_key(offset), "{offset} is erased");
                    assert!(!value.as_ref().is_some_and(|value| self.is_stored(value)), "{offset} is in a file");
                }
                Some(_) => assert!(!copied.contains_key(offset), "{offset} is not for an upload"),
                None if is_superseded => {}
                None => assert!(found.contains_key(offset) && copied.contains_key(offset), "{offset} is lost"),
            }
        }
    }

    fn begin_erasure(&mut self) -> Option<Compaction> {
        let expires = self.random.one_in(2);
        self.log.begin_erasure(self.log.high_watermark(), LIMITS, expires)
    }

    /// Runs a pass to its end, unless the disk crashes.
    fn pass(&mut self, pass: Option<Compaction>) {
        let Some(mut pass) = pass else { return };
        while let Ok(step) = pass.step(1 + self.random.below(3_000)) {
            self.log.compacted(&mut pass);
            if step.is_done {
                return;
            }
        }
        assert!(self.sim.is_crashed());
    }

    fn reopen(&mut self) {
        self.sim.cancel_crash();
        self.sim.restart(if self.random.one_in(2) { Crash::Power } else { Crash::Process });
        self.log = source::open(&self.sim.shared(), SEGMENT_BYTES, self.log.last_index());
        self.configure();
        self.log.commit_to(self.log.last_index());
        let applied = self.log.checkpoint().applied;
        for (index, change) in self.changes.iter().filter(|(index, _)| *index > applied) {
            self.log.change_erasures(change.clone(), *index);
        }
    }

    fn seal(&mut self) {
        self.log.seal().unwrap();
        source::settle(&mut self.log);
        source::checkpoint(&mut self.log);
    }

    fn finish(&mut self) {
        self.seal();
        for _ in 0..2 {
            let pass = self.begin_erasure();
            self.pass(pass);
        }
        self.check();
        assert!(!self.log.must_erase() && self.log.erased_to() == self.log.erasures().last_index());
    }

    fn step(&mut self) {
        match self.random.below(40) {
            0..22 => {
                let keys = (0..=self.random.below(4)).map(|_| self.key()).collect();
                self.write(keys, true);
            }
            22 => {
                let term = self.log.last_term().get() + 1;
                self.append(EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() }, term);
            }
            23..26 => {
                let key = self.key();
                self.erase(key);
            }
            26 => self.expire(),
            27..29 => source::checkpoint(&mut self.log),
            29..32 => self.seal(),
            32..34 => {
                let pass = self.log.begin_compaction(Settled::new(self.log.high_watermark(), Vec::new()), LIMITS);
                self.pass(pass);
            }
            _ => {
                let (pass, crashes) = (self.begin_erasure(), self.random.one_in(3));
                if crashes {
                    self.sim.crash_after(self.random.below(40));
                }
                self.pass(pass);
                if crashes {
                    self.reopen();
                }
                self.check();
            }
        }
    }
}

#[test]
fn erased_records_leave_all_files_and_no_other_is_lost() {
    for seed in 0..16 {
        eprintln!("seed {seed}");
        let mut run = Run::new(seed);
        (0..150).for_each(|_| run.step());
        run.erase("<key 0>".into());
        run.finish();
        assert!(run.is_stored(b"<key 0>"), "the tombstone stays");
        run.expire();
        run.finish();
        assert!(!run.is_stored(b"<key 0>"));
        assert!(run.is_compacted || run.log.clean_to() == Offset::ZERO, "other histories count as complete");
        run.reopen();
        assert!(!run.log.must_erase(), "a restart does not search the log again");
    }
}

#[test]
fn pass_rewrites_only_segments_with_the_key_and_a_repair_is_erased_again() {
    let mut run = Run::new(0);
    run.write(vec!["ada".into()], true);
    (0..100).for_each(|_| run.write(vec!["other".into()], true));
    run.erase("bob".into());
    run.finish();
    let names = |run: &Run| {
        let mut names = run.sim.read_dir(Path::new(DIR)).unwrap();
        names.retain(|name| name.ends_with(".log"));
        names.sort();
        names
    };
    let (before, unerased) = (names(&run), run.log.offset_range(Offset::ZERO, run.log.high_watermark(), 1 << 20));
    let unerased = unerased.unwrap().run().unwrap();
    run.erase("ada".into());
    run.finish();
    let after = names(&run);
    assert!(before.len() > 5 && before[0] != after[0] && before[1..4] == after[1..4], "{before:?} {after:?}");

    // The source of the repair has not applied the erasure.
    let first = SegmentName::of_log_file(&after[0]).unwrap();
    let mut repair = run.log.copy_segment(first).unwrap();
    repair.append(unerased.bytes, unerased.cleanness).unwrap();
    run.log.copied(&mut repair);
    drop(repair);
    assert!(run.is_stored(b"<value at 1>") && run.log.must_erase());
    run.finish();
    assert!(!run.is_stored(b"<value at 1>"));
}

#[test]
fn no_pass_begins_before_it_can_finish_an_erasure() {
    let mut run = Run::new(0);
    run.write(vec!["ada".into()], true);
    run.seal();
    run.write(vec!["ada".into()], true);
    run.erase("ada".into());
    source::checkpoint(&mut run.log);
    assert!(run.begin_erasure().is_none(), "the second record is in the active segment");
    run.finish();
}

#[test]
fn erasure_that_a_later_one_has_replaced_is_not_done_early() {
    let mut run = Run::new(0);
    run.write(vec!["bob".into()], true);
    let end = run.log.end_offset();
    run.seal();
    run.write(vec!["ada".into()], true);
    run.erase("ada".into());
    let replaced = run.log.last_index();
    run.change(ErasureChange::Begin { key: KeyHash::of(b"bob"), end, tombstone_until: None });
    run.erase("ada".into());
    source::checkpoint(&mut run.log);
    let pass = run.begin_erasure();
    run.pass(pass);
    run.check();
    assert!(run.log.erased_to() < replaced, "the record of `ada` is in the active segment");
    run.finish();
}

#[test]
fn neither_a_failed_removal_nor_the_output_of_a_failed_pass_keeps_a_record() {
    for removals in 0..8 {
        let mut run = Run::new(0);
        (0..5).for_each(|_| run.write(vec!["ada".into()], true));
        run.erase("ada".into());
        run.seal();
        let output = SegmentName { cleaned: 9, base_offset: Offset::new(3), first_index: RaftIndex::new(5) };
        let leftover = Path::new(DIR).join(output.log_file());
        run.sim.open(&leftover, OpenMode::CreateNew).unwrap();
        run.sim.fail(Operation::Remove, removals);
        let mut pass = run.begin_erasure().unwrap();
        while pass.step(1 << 20).inspect(|_| run.log.compacted(&mut pass)).is_ok_and(|step| !step.is_done) {}
        drop(pass);
        run.sim.cancel_faults();
        run.finish();
        assert_eq!(run.sim.bytes(&leftover), None);
    }
}

#[test]
fn full_list_makes_room_only_by_keys_below_the_log_start() {
    let begin = |number: u64| ErasureChange::Begin {
        key: KeyHash(u128::from(number).to_be_bytes()),
        end: Offset::new(10 + number as i64),
        tombstone_until: None,
    };
    // Applying each change would copy the list each time. So the stored form of one key is repeated.
    let mut erasures = Erasures::default();
    erasures.apply(begin(0), RaftIndex::new(2), Offset::ZERO);
    let file = Checkpoint { erasures, ..Checkpoint::creation(Bytes::new()) }.encode();
    let (head, last) = file[16..file.len() - 4].split_at(file.len() - 20 - 52);
    let mut body = [head, &(Erasures::KEYS_MAX as u32).to_le_bytes()].concat();
    for number in 0..Erasures::KEYS_MAX as u64 {
        body.extend([&begin(number).encode()[4..], &last[36..]].concat());
    }
    let mut erasures =
        Checkpoint::decode(&flowstone_storage::small_file::frame(*b"FLOWSTAT", 3, &body)).unwrap().erasures;
    let known = KeyHash([0; 16]);
    assert!(erasures.of(known).is_some());
    erasures.apply(begin(1 << 40), RaftIndex::new(3), Offset::new(11));
    assert_eq!((erasures.all().len(), erasures.of(known)), (Erasures::KEYS_MAX - 1, None));
}

fn erased_keys(numbers: Range<u128>, end: i64, records: u32, at: Timestamp) -> Vec<ErasedKey> {
    let (end, finding) = (Offset::new(end), Finding { at: Some(at), records: Some(records) });
    numbers
        .map(|number| ErasedKey { key: KeyHash(number.to_be_bytes()), end, tombstone_until: None, finding })
        .collect()
}

fn begin_all(numbers: Range<u128>, end: i64, records: u32, now: Timestamp) -> ErasureChange {
    ErasureChange::BeginAll { now, keys: erased_keys(numbers, end, records, now) }
}

fn after_days(days: u64) -> Timestamp {
    NOW.after(Duration::from_secs(days * 24 * 60 * 60))
}

#[test]
fn long_list_forgets_only_old_erasures_that_are_trimmed_or_found_nothing() {
    let (mut erasures, log_start) = (Erasures::default(), Offset::new(10));
    let changes = [
        (begin_all(0..2, 10, 1, NOW), 2),
        (begin_all(2..4, 50, 0, NOW), 4),
        // The list is short. The keys 2 and 3 keep their later ends.
        (begin_all(1..5, 11, 1, after_days(31)), 5),
        (begin_all(5..100_005, 11, 1, after_days(2)), 100_005),
        (begin_all(5..6, 12, 1, after_days(29)), 100_003),
        (begin_all(5..6, 13, 1, after_days(31)), 100_002),
    ];
    for (index, (change, keys)) in (2..).zip(changes) {
        assert!(erasures.apply(change, RaftIndex::new(index), log_start));
        assert_eq!(erasures.all().len(), keys, "at index {index}");
    }
    assert_eq!(
        [0, 1, 2, 3, 4, 5].map(|key: u128| erasures.end_of(KeyHash(key.to_be_bytes())).get()),
        [0, 11, 0, 0, 11, 13]
    );
}

#[test]
fn list_keeps_old_erasures_until_the_archive_has_done_them() {
    let mut erasures = Erasures::default();
    let archived = ErasureChange::Archived(RaftIndex::new(2));
    let changes =
        [begin_all(0..2_000, 9, 0, NOW), archived, begin_all(0..7, 10, 0, NOW), begin_all(7..8, 10, 0, after_days(4))];
    for (index, change) in (2..).zip(changes) {
        assert!(erasures.apply(change, RaftIndex::new(index), Offset::ZERO));
    }
    assert_eq!(erasures.all().len(), 8);
}

#[test]
#[ignore = "long: it needs some hundred MB"]
fn list_at_its_limit_takes_new_keys_only_once_old_ones_are_trimmed_and_a_day_old() {
    let (mut erasures, most) = (Erasures::default(), Erasures::MANY_KEYS_MAX as u128);
    erasures.apply(begin_all(0..most, 10, 1, NOW), RaftIndex::new(2), Offset::ZERO);
    for (key, days, log_start, fits) in
        [(0, 0, 0, true), (most, 2, 9, false), (most, 0, 10, false), (most, 2, 10, true)]
    {
        let keys = erased_keys(key..key + 1, 20, 1, after_days(days));
        assert_eq!(erasures.has_room_for_all(&keys, after_days(days), Offset::new(log_start)), fits);
    }
}

#[test]
fn changed_bytes_of_erasures_are_refused_or_stored_as_they_are() {
    let mut random = Random::from_seed(60);
    let mut erasures = Erasures::default();
    let begin =
        |key: &[u8]| ErasureChange::Begin { key: KeyHash::of(key), end: Offset::new(5), tombstone_until: Some(NOW) };
    let expire = ErasureChange::Expire { now: Timestamp::new(i64::MAX), begun_to: RaftIndex::new(2) };
    let changes = [begin(b"a"), begin(b"b"), expire, ErasureChange::Archived(RaftIndex::new(3))];
    for (index, change) in (2..).zip(&changes) {
        assert!(erasures.apply(change.clone(), RaftIndex::new(index), Offset::ZERO));
        assert!(!erasures.apply(change.clone(), RaftIndex::new(9), Offset::ZERO), "{change:?} was repeated");
    }
    assert!(erasures.is_archive_behind() && erasures.tombstones_removed_to() == Offset::new(5));
    let checkpoint = Checkpoint { erasures, ..Checkpoint::creation(Bytes::new()) };
    let file = checkpoint.encode();
    assert_eq!(Checkpoint::decode(&file), Ok(checkpoint));
    let mut changed = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        let at = random.below(bytes.len() as u64) as usize;
        if random.one_in(4) {
            bytes.truncate(at)
        } else {
            bytes[at] = random.bits() as u8
        }
        bytes
    };
    let (many, mut newer) = (begin_all(0..3, 5, 2, NOW), Checkpoint::creation(Bytes::new()));
    newer.erasures.apply(many.clone(), RaftIndex::new(2), Offset::ZERO);
    let newer_file = newer.encode();
    assert_eq!((Checkpoint::decode(&newer_file), ErasureChange::decode(&many.encode())), (Ok(newer), Ok(many.clone())));
    let is_version_3 = |file: &[u8]| flowstone_storage::small_file::unframe(*b"FLOWSTAT", 3, file).is_ok();
    assert!(is_version_3(&file) && !is_version_3(&newer_file));
    for _ in 0..2_000 {
        let file =
            flowstone_storage::small_file::frame(*b"FLOWSTAT", 4, &changed(&newer_file[16..newer_file.len() - 4]));
        assert!(Checkpoint::decode(&file).ok().is_none_or(|decoded| decoded.encode() == file));
        let payload = changed(&many.encode());
        assert!(ErasureChange::decode(&payload).ok().is_none_or(|decoded| decoded.encode() == payload));
    }
    for round in 0..4_000 {
        let file = flowstone_storage::small_file::frame(*b"FLOWSTAT", 3, &changed(&file[16..file.len() - 4]));
        assert!(Checkpoint::decode(&file).ok().is_none_or(|decoded| decoded.encode() == file));
        let payload = changed(&changes[round % 4].encode());
        assert!(ErasureChange::decode(&payload).ok().is_none_or(|decoded| decoded.encode() == payload));
    }
}
