//! Copies of a partition's progress.

use flowstone_basics::random::Random;
use flowstone_deliveries::{DeliveryState, Generation, OPEN_MAX, QueueId};
use flowstone_protocol::internal::Deliveries;
use flowstone_protocol::pb::OpenJobState::{Available, Dying, Locked, Waiting};
use flowstone_protocol::{ErrorCode, Offset, Timestamp, pb};
use prost::Message;

use crate::effects::Start;
use crate::progress::{CopyTimes, Progress};

const NOW: i64 = 1_000;

#[derive(Default)]
struct Mirror {
    state: Option<DeliveryState>,
    log_start: i64,
    mirrored_at: i64,
}

impl Mirror {
    fn progress(&self) -> Progress {
        let start = Start { generation: Generation(1), offset: Offset::ZERO };
        Progress::new(self.state.clone(), start, Offset::new(self.log_start)..Offset::new(100_000))
    }

    fn plan(&self, part: &pb::CopiedProgress, read_at: i64) -> Result<Vec<Deliveries>, ErrorCode> {
        let [mirrored_at, read_at, now] = [self.mirrored_at, read_at, NOW].map(Timestamp::new);
        self.progress().copy(QueueId(1), part, CopyTimes { mirrored_at, read_at, now }).map_err(|error| error.code)
    }

    /// Applies an entry, and then loads the state from its checkpoint.
    fn apply(&mut self, entry: &Deliveries) {
        let mut state = self.state.take().unwrap_or_default();
        state.apply(entry);
        assert_eq!((state.has_gap, state.lowest().get()), (false, entry.lowest));
        assert!(state.open.range(state.next..).next().is_none() && entry.encoded_len() <= 256 << 10);
        self.state.get_or_insert_default().apply(&state.whole(QueueId(1)));
    }

    /// Returns the number of entries.
    fn copy(&mut self, part: &pb::CopiedProgress, read_at: i64) -> Result<usize, ErrorCode> {
        let entries = self.plan(part, read_at)?;
        entries.iter().for_each(|entry| self.apply(entry));
        Ok(entries.len())
    }

    fn shown(&self) -> (i64, Vec<pb::StoredJob>) {
        let shown = self.progress().show();
        (shown.next, shown.jobs)
    }
}

fn job(offset: i64, state: pb::OpenJobState, deliveries: u32) -> pb::StoredJob {
    pb::StoredJob { offset, state: state.into(), deliveries, ..Default::default() }
}

fn whole(checksum: u64, next: i64, jobs: Vec<pb::StoredJob>) -> pb::CopiedProgress {
    pb::CopiedProgress { to: next, next, checksum, jobs, ..Default::default() }
}

fn part(whole: &pb::CopiedProgress, from: i64, to: i64) -> pb::CopiedProgress {
    let jobs = whole.jobs.iter().filter(|job| (from..to).contains(&job.offset)).cloned().collect();
    pb::CopiedProgress { from, to, jobs, ..whole.clone() }
}

fn random_progress(random: &mut Random, next: i64) -> pb::CopiedProgress {
    let mut jobs = Vec::new();
    for offset in 0..next {
        let mut job = job(offset, random.one_of(&[Available, Waiting, Dying]), random.below(3) as u32);
        (job.has_expired, job.key_hash) = (random.one_in(4), random.one_in(2).then_some(offset as u32));
        (job.caution, job.is_unread) = (random.below(6) as u32, random.one_in(9));
        match job.state() {
            Waiting => (job.wait_until_ms, job.wait_ms) = (offset, 5),
            Dying => job.rejection = (!random.one_in(9)).then(|| format!("{offset:256}")),
            _ => {}
        }
        jobs.extend((!random.one_in(3)).then_some(job));
    }
    let returned = (0..random.one_of(&[0, 3, 5])).map(|_| random.within(1, 5)).collect();
    pb::CopiedProgress { returned, ..whole(random.bits(), next, jobs) }
}

fn is_finished((next, jobs): &(i64, Vec<pb::StoredJob>), offset: i64) -> bool {
    offset < *next && jobs.binary_search_by_key(&offset, |job| job.offset).is_err()
}

#[test]
fn interrupted_copy_skips_no_job_and_a_complete_one_is_exact() {
    let (mut random, mut mirror, mut entries_max) = (Random::from_seed(1), Mirror::default(), 0);
    for round in 1..300 {
        let next = if round % 100 == 0 { 12_000 } else { random.within(2, 40) as i64 };
        let (source, before) = (random_progress(&mut random, next), mirror.shown());
        let (wanted, middle) = ((next, source.jobs.clone()), 1 + random.below(next as u64 - 1) as i64);
        let parts = [part(&source, 0, middle), part(&source, middle, next)];
        let sent = if round % 7 == 0 { 1 } else { 2 };
        for part in &parts[..sent] {
            let entries = mirror.plan(part, round).unwrap();
            entries_max = entries_max.max(entries.len());
            for entry in entries {
                mirror.apply(&entry);
                let now = mirror.shown();
                let is_skipped =
                    |at: &i64| is_finished(&now, *at) && !is_finished(&before, *at) && !is_finished(&wanted, *at);
                assert_eq!((0..now.0).find(is_skipped), None, "round {round}");
            }
        }
        if sent == 2 {
            assert_eq!(mirror.shown(), wanted, "round {round}");
            assert_eq!(mirror.progress().show().returned, source.returned, "round {round}");
            assert_eq!(parts.map(|part| mirror.copy(&part, round + 1)), [Ok(0); 2]);
        }
    }
    assert!(entries_max > 1);
}

#[test]
fn locks_are_given_back_and_deleted_records_stay_open_only_for_dead_letters() {
    let mut mirror = Mirror { log_start: 2, ..Mirror::default() };
    let source = whole(1, 9, vec![job(0, Available, 1), job(1, Dying, 5), job(4, Locked, 3)]);
    assert_eq!([mirror.copy(&source, 1), mirror.copy(&source, 2)], [Ok(1), Ok(0)]);
    assert_eq!(mirror.shown(), (9, vec![job(1, Dying, 5), job(4, Available, 2)]));
}

#[test]
fn copy_that_is_late_lacks_its_first_part_or_passes_the_log_is_refused() {
    let (mut mirror, other) = (Mirror::default(), whole(2, 20, Vec::new()));
    mirror.copy(&whole(1, 10, Vec::new()), 5).unwrap();
    for (part, read_at) in [(other.clone(), 4), (part(&other, 8, 20), 6), (whole(3, 100_001, Vec::new()), 6)] {
        assert_eq!(mirror.copy(&part, read_at), Err(ErrorCode::UnstableOffsets));
    }
    // A clock that was an hour ahead does not stop the copies.
    mirror.copy(&whole(4, 15, Vec::new()), NOW + 3_600_000).unwrap();
    assert_eq!(mirror.copy(&other, 6), Ok(1));
}

#[test]
fn work_in_the_mirror_stays_until_the_source_changes_or_the_topic_is_reversed() {
    let (mut mirror, source) = (Mirror::default(), whole(1, 10, Vec::new()));
    mirror.copy(&source, 5).unwrap();
    mirror.apply(&Deliveries { generation: 1, number: 2, next: 12, lowest: 12, ..Deliveries::default() });
    assert_eq!(mirror.copy(&source, 6), Err(ErrorCode::GroupNotEmpty));
    assert_eq!(mirror.plan(&whole(2, 11, Vec::new()), 6).unwrap()[0].next, 11);
    mirror.mirrored_at = 7;
    assert_eq!((mirror.copy(&source, 8), mirror.shown().0), (Ok(1), 10));
}

#[test]
fn damaged_parts_are_refused_or_leave_a_valid_state() {
    let (mut random, mut mirror, mut stored) = (Random::from_seed(2), Mirror::default(), 0);
    let too_many = whole(1, 30_000, (0..=OPEN_MAX as i64).map(|offset| job(offset, Available, 0)).collect());
    assert_eq!(mirror.copy(&too_many, 1), Err(ErrorCode::InvalidRequest));
    for _ in 0..3_000 {
        let (mut part, mut last) = (random_progress(&mut random, 6), job(6, Waiting, 0));
        (part.to, part.next, mirror.log_start) = (8, 8, random.below(10) as i64);
        let number = random.one_of(&[i64::MIN, -1, 0, 1, 3, 7, 9, i64::MAX]);
        match random.below(7) {
            0 => part.from = number,
            1 => part.to = number,
            2 => part.next = number,
            3 => last.offset = number,
            4 => last.state = number as i32,
            5 => part.returned.extend([number.cast_unsigned(); 2]),
            _ => last.wait_ms = number.cast_unsigned(),
        }
        part.jobs.push(last);
        stored += usize::from(mirror.copy(&part, 1).is_ok());
    }
    assert!((300..2_000).contains(&stored), "{stored}");
}
