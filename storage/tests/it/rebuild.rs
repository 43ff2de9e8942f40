//! Tests the rebuilding of damaged logs: what is kept, what is reported as lost, and what a crash leaves.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::control::decode_marker;
use flowstone_protocol::{
    BatchHeader, Compression, ControlRecord, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, RaftIndex,
    RecordBatchBuilder,
};
use flowstone_storage::segment_name::SegmentName;
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{
    AbortedTransaction, CatalogChange, CatalogCleaning, EntryBody, Install, Log, LogEntry, Rebuild, Replay,
    ReplicaIdentity, SimDisk, Survey,
};

use crate::archived_log::object;
use crate::source::{self, DIR, NOW, append_some, config, identity, settle};

const ASIDE: &str = "/data/set-aside/5-3";
const SEGMENT_BYTES: u64 = 4_000;

#[derive(Default)]
struct Machine {
    needs_every_entry: bool,
    open: Vec<Marker>,
    aborted: Vec<AbortedTransaction>,
    applied: Vec<(RaftIndex, BatchHeader)>,
}

impl Replay for Machine {
    fn restore(&mut self, _state: &[u8]) -> Result<(), String> {
        Ok(())
    }

    fn apply(&mut self, index: RaftIndex, header: &BatchHeader, batch: &[u8], _control: Option<&ControlRecord>) {
        assert!(self.applied.last().is_none_or(|(last, _)| *last < index), "indexes rise");
        self.applied.push((index, *header));
        let marker = decode_marker(&Bytes::copy_from_slice(batch)).ok();
        self.open.retain(|open| marker != Some(*open));
    }

    fn tolerates_gaps(&self) -> bool {
        !self.needs_every_entry
    }

    fn orphan_transactions(&mut self, _offset: Offset) -> Vec<Marker> {
        self.open.clone()
    }

    fn aborted(&self, _offsets: Range<Offset>) -> Vec<AbortedTransaction> {
        self.aborted.clone()
    }

    fn aborts_forgotten_to(&self) -> Offset {
        Offset::ZERO
    }

    fn state(&self) -> Result<Bytes, String> {
        Ok(Bytes::from_static(b"state"))
    }
}

/// A batch with records in a file.
struct Stored {
    path: PathBuf,
    positions: Range<usize>,
    header: BatchHeader,
    bytes: Bytes,
}

/// Returns the files of the log whose names end in `suffix`, sorted.
fn files(sim: &SimDisk, suffix: &str) -> Vec<PathBuf> {
    let mut names = sim.shared().read_dir(Path::new(DIR)).expect("a folder");
    names.sort();
    names.iter().filter(|name| name.ends_with(suffix)).map(|name| Path::new(DIR).join(name)).collect()
}

fn stored(sim: &SimDisk) -> Vec<Stored> {
    let mut all = Vec::new();
    for path in files(sim, ".log") {
        let mut at = 0;
        for (header, bytes) in split_batches(sim.bytes(&path).expect("a file").into()).map(Result::unwrap) {
            let positions = at..at + bytes.len();
            at = positions.end;
            all.extend((header.data_records() > 0).then(|| Stored { path: path.clone(), positions, header, bytes }));
        }
    }
    all
}

/// Returns the disk of a closed log of 60 entries, of which a checkpoint covers 30, and the log's last index.
fn closed(seed: u64) -> (SimDisk, RaftIndex) {
    source::choose_format(seed);
    let ((sim, mut log), mut random) = (source::created(1, SEGMENT_BYTES), Random::from_seed(seed));
    append_some(&mut log, &mut random, 30);
    settle(&mut log);
    source::checkpoint(&mut log);
    append_some(&mut log, &mut random, 30);
    settle(&mut log);
    (sim, log.close().expect("closed"))
}

fn plan(sim: &SimDisk, flushed: Option<RaftIndex>, machine: &mut Machine) -> Rebuild {
    Rebuild::plan(&sim.shared(), Path::new(DIR), identity(9), flushed, machine, NOW).expect("planned")
}

fn finish(rebuild: Rebuild) -> bool {
    rebuild.finish(Bytes::from_static(b"9 alone"), &config(SEGMENT_BYTES), Path::new(ASIDE)).is_ok()
}

fn rebuilt(sim: &SimDisk, flushed: Option<RaftIndex>, machine: &mut Machine) -> (Survey, Log) {
    let rebuild = plan(sim, flushed, machine);
    let survey = rebuild.survey().clone();
    assert!(finish(rebuild));
    (survey, source::open(&sim.shared(), SEGMENT_BYTES, RaftIndex::new(1)))
}

/// Returns the local batches that take offsets, by their base offsets. Also copies them to another replica.
fn read_and_copied(log: &Log) -> BTreeMap<Offset, (BatchHeader, Bytes)> {
    let (target, dir, checkpoint) = (SimDisk::new(2).shared(), Path::new(DIR), log.checkpoint().encode());
    let (mut all, mut from) = (BTreeMap::new(), log.local_start().0);
    if from == log.high_watermark() {
        return all;
    }
    let begun = Install::begin_by_offset(&target, dir, identity(2), &checkpoint, log.local_start(), config(4_000));
    let mut install = begun.expect("begun");
    while from < log.high_watermark() {
        let range = log.offset_range(from, log.high_watermark(), 1 << 20).expect("held").run().expect("intact");
        all.extend(split_batches(range.bytes.clone()).map(Result::unwrap).map(|it| (it.0.base_offset, it)));
        install.append_offsets(range.bytes, range.cleanness).expect("a follower takes it");
        from = range.next;
    }
    install.finish().expect("a whole copy");
    all
}

/// Damages one segment. Returns its path and the positions that cannot be read as they were.
fn damage(sim: &SimDisk, random: &mut Random) -> (PathBuf, Range<usize>) {
    let mut segments = files(sim, ".log");
    segments.retain(|path| sim.bytes(path).is_some_and(|bytes| !bytes.is_empty()));
    let path = segments.swap_remove(random.below(segments.len() as u64) as usize);
    let mut bytes = sim.bytes(&path).expect("a file");
    let (at, len) = (random.below(bytes.len() as u64) as usize, bytes.len());
    let positions = match random.below(5) {
        0 => {
            sim.flip_bit(&path, at as u64, random.below(8) as u8);
            at..at + 1
        }
        1 => {
            let positions = at..len.min(at + 1 + random.below(1_500) as usize);
            bytes[positions.clone()].fill_with(|| random.bits() as u8);
            sim.set_bytes(&path, bytes);
            positions
        }
        2 => {
            sim.set_bytes(&path, bytes[..at].to_vec());
            at..len
        }
        3 => {
            sim.set_unreadable(&path, at as u64..at as u64 + 1);
            at / 512 * 512..(at / 512 + 1) * 512
        }
        _ => {
            sim.shared().remove_file(&path).expect("removed");
            0..len
        }
    };
    (path, positions)
}

#[test]
fn undamaged_batches_are_kept_at_their_offsets_and_the_others_are_reported() {
    let (mut with_gaps, mut with_lost_end) = (0, 0);
    for seed in 0..160 {
        let (sim, last) = closed(seed);
        let (mut random, mut flushed) = (Random::from_seed(seed), Some(last));
        // The second round damages the result of the first, which has only cleaned segments.
        for round in 0..2 {
            let before = stored(&sim);
            let (path, hit) = damage(&sim, &mut random);
            let small_files = [files(&sim, ".state"), files(&sim, "compacted"), Vec::new(), Vec::new()];
            small_files[random.below(4) as usize].iter().for_each(|path| sim.flip_bit(path, 20, 1));
            let damaged = sim.bytes(&path);
            let (survey, log) = rebuilt(&sim, flushed.take(), &mut Machine::default());
            let (kept, context) = (read_and_copied(&log), format!("seed {seed}, round {round}: {survey:?}"));
            assert_eq!((log.identity(), log.high_watermark()), (&identity(9), survey.end_offset), "{context}");
            for Stored { path: file, positions, header, bytes } in &before {
                let offset = header.base_offset;
                if let Some((_, found)) = kept.get(&offset).filter(|(header, _)| header.data_records() > 0) {
                    assert_eq!(found[16..], bytes[16..], "offset {offset}, {context}");
                    continue;
                }
                let is_hit = *file == path && hit.start < positions.end && positions.start < hit.end;
                assert!(is_hit, "offset {offset} is intact, {context}");
                let is_told = survey.gaps.iter().any(|gap| gap.contains(&offset))
                    || (offset >= survey.end_offset && (survey.is_end_lost || survey.missing_entries.is_none()))
                    || (offset < survey.log_start && survey.is_state_lost);
                assert!(is_told, "offset {offset} is lost, {context}");
            }
            let with_records = kept.values().filter(|(header, _)| header.data_records() > 0);
            assert!(with_records.count() <= before.len(), "{context}");
            let name = path.file_name().expect("a name").to_string_lossy().into_owned();
            if survey.damaged_files.contains(&name) {
                let aside = sim.bytes(&Path::new(ASIDE).join(name));
                assert_eq!(aside.map(|bytes| bytes.len()), damaged.map(|bytes| bytes.len()), "{context}");
            }
            with_gaps += survey.gaps.len();
            with_lost_end += usize::from(survey.missing_entries > Some(0));
        }
    }
    assert!(with_gaps > 100 && with_lost_end > 2, "{with_gaps} gaps, {with_lost_end} lost ends");
}

#[test]
fn crash_leaves_the_damaged_log_or_the_rebuilt_one() {
    let mut seen = [0; 2];
    for seed in 0..120 {
        let (sim, last) = closed(seed % 4);
        sim.flip_bit(&files(&sim, ".log")[2], 100, 1);
        let rebuild = plan(&sim, Some(last), &mut Machine::default());
        let survey = rebuild.survey().clone();
        sim.crash_after(seed);
        let is_done = finish(rebuild);
        sim.cancel_crash();
        sim.restart(Crash::Power);
        Install::resume(&sim.shared(), Path::new(DIR), config(SEGMENT_BYTES)).expect("resumed");
        let is_new = ReplicaIdentity::read(&sim.shared(), Path::new(DIR)).expect("a manifest") == identity(9);
        assert!(is_new || !is_done, "durable when it returned");
        seen[usize::from(is_new)] += 1;
        if !is_new {
            assert_eq!(rebuilt(&sim, Some(last), &mut Machine::default()).0, survey);
        }
        assert_eq!(source::open(&sim.shared(), SEGMENT_BYTES, RaftIndex::new(1)).end_offset(), survey.end_offset);
        assert!(sim.bytes(&Path::new(ASIDE).join(&survey.damaged_files[0])).is_some(), "seed {seed}");
    }
    assert!(seen[0] > 10 && seen[1] > 10, "both outcomes occur: {seen:?}");
}

/// Returns a closed log without index files, with a batch of one record for each of `values`. A checkpoint covers the
/// first `covered`. Also returns the batches.
fn of_values(values: &[&[u8]], covered: usize) -> (SimDisk, Vec<Stored>) {
    source::choose_format(0);
    let (sim, mut log) = source::created(1, SEGMENT_BYTES);
    append_some(&mut log, &mut Random::from_seed(1), 1);
    for (number, value) in values.iter().enumerate() {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.append(NOW, None, Some(value), []).expect("a small record");
        let (index, term) = (log.last_index().next(), log.last_term());
        log.append(&[LogEntry { index, term, body: EntryBody::Batch(builder.build()) }], NOW).expect("appended");
        settle(&mut log);
        if number + 1 == covered {
            source::checkpoint(&mut log);
        }
    }
    log.close().expect("closed");
    files(&sim, ".index").iter().for_each(|path| sim.shared().remove_file(path).expect("removed"));
    let batches = stored(&sim);
    (sim, batches)
}

fn flip(sim: &SimDisk, batch: &Stored, at: usize) {
    sim.flip_bit(&batch.path, (batch.positions.start + at) as u64, 0);
}

#[test]
fn without_index_a_flipped_bit_costs_one_batch_even_if_it_contains_batches() {
    // These two would continue the log after the first batch.
    let (_, inner) = of_values(&[b"a", b"b", b"c", b"d"], 0);
    let embedded = [&inner[2].bytes[..], &inner[3].bytes[..]].concat();
    // Base offset, length, epoch, checksum and timestamp.
    for at in [7, 10, 15, 18, 30] {
        let (sim, batches) = of_values(&[b"first", &embedded, b"last"], 0);
        flip(&sim, &batches[1], at);
        let (survey, log) = rebuilt(&sim, Some(RaftIndex::new(5)), &mut Machine::default());
        let lost = batches[1].header.base_offset..batches[2].header.base_offset;
        assert_eq!((survey.gaps, survey.missing_entries, survey.is_end_lost), (vec![lost], Some(0), false), "{at}");
        assert_eq!(read_and_copied(&log)[&batches[2].header.base_offset].1, batches[2].bytes, "{at}");
    }
}

#[test]
fn gaps_get_the_abort_markers_that_are_or_may_be_lost() {
    let (sim, batches) = of_values(&[b"a", b"lost", b"b", b"c", b"lost", b"makes space", b"d", b"e"], 3);
    let offset = |number: usize| batches[number].header.base_offset;
    let abort = |id| Marker {
        producer_id: ProducerId::new(id),
        producer_epoch: ProducerEpoch::new(0),
        number: None,
        commit: false,
        coordinator_epoch: LeaderEpoch::new(0),
    };
    [1, 4].into_iter().for_each(|number| flip(&sim, &batches[number], 30));
    let aborted = vec![AbortedTransaction { producer: ProducerId::new(7), first: offset(0), marker: offset(1) }];
    let mut machine = Machine { open: vec![abort(8), abort(9)], aborted, ..Machine::default() };
    let (survey, log) = rebuilt(&sim, None, &mut machine);
    assert_eq!((survey.gaps, survey.aborted_transactions), (vec![offset(1)..offset(2), offset(4)..offset(6)], 2));
    let kept = read_and_copied(&log);
    let markers = [1, 4, 5].map(|number| decode_marker(&kept[&offset(number)].1).ok());
    assert_eq!(markers, [7, 8, 9].map(|id| Some(abort(id))));
    let applied: Vec<Offset> = machine.applied.iter().map(|(_, header)| header.base_offset).collect();
    assert_eq!(applied, [3, 4, 5, 6, 7].map(offset), "what the checkpoint lacks, with the markers");
}

#[test]
fn state_that_needs_every_entry_ends_at_its_first_gap_after_the_checkpoint() {
    let (sim, batches) = of_values(&[b"a", b"lost", b"b", b"c", b"lost", b"d", b"e"], 3);
    let offset = |number: usize| batches[number].header.base_offset;
    [1, 4].into_iter().for_each(|number| flip(&sim, &batches[number], 30));
    let mut machine = Machine { needs_every_entry: true, ..Machine::default() };
    let survey = plan(&sim, Some(RaftIndex::new(9)), &mut machine).survey().clone();
    let gap = offset(1)..offset(2);
    assert_eq!((survey.gaps, survey.end_offset, survey.missing_entries), (vec![gap], offset(4), Some(3)));
    files(&sim, ".state").iter().for_each(|path| sim.flip_bit(path, 20, 1));
    sim.shared().remove_file(&batches[0].path).expect("removed");
    Rebuild::plan(&sim.shared(), Path::new(DIR), identity(9), None, &mut machine, NOW).expect_err("nothing is left");
}

#[test]
fn archive_fills_a_gap_only_if_its_catalog_is_needed() {
    for is_needed in [true, false] {
        source::choose_format(0);
        let (sim, mut log) = source::created(1, SEGMENT_BYTES);
        append_some(&mut log, &mut Random::from_seed(1), 60);
        settle(&mut log);
        let object = object(0, log.high_watermark().get(), 1);
        assert!(log.change_catalog(&CatalogChange::Append { object, cleaning: CatalogCleaning::NONE }));
        assert!(!is_needed || log.change_catalog(&CatalogChange::Needed));
        source::checkpoint(&mut log);
        log.close().expect("closed");
        let segments = files(&sim, ".log");
        let name = |number: usize| segments[number].file_name().and_then(|name| name.to_str()).expect("a name");
        let [from, to] = [1, 2].map(|number| SegmentName::of_log_file(name(number)).expect("a segment").base_offset);
        sim.shared().remove_file(&segments[1]).expect("removed");
        let (survey, log) = rebuilt(&sim, None, &mut Machine::default());
        let gaps = Vec::from_iter((!is_needed).then_some(from..to));
        let local_start = if is_needed { to } else { Offset::ZERO };
        assert_eq!((survey.gaps, log.log_start(), log.first_local_offset()), (gaps, Offset::ZERO, local_start));
        assert_eq!(log.checkpoint().catalog.objects(), [object]);
        read_and_copied(&log);
    }
}
