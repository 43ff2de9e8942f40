//! Hands out ranges of offsets of one topic, in slices that take little time to scan. It fetches what it has not kept.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::ops::Range;
use std::task::{Context, Poll};
use std::time::Duration;

use flowstone_client::{Error, Fetched, Isolation, Reader, RecordBatch, RecordRef};
use flowstone_notation::Decoding;
use flowstone_registry::{Decoder, Part};
use http::StatusCode;
use tokio::time::{Instant, timeout_at};

use super::kept::{Kept, Piece};
use super::lane::{Course, Lane};
use super::range::Span;
use super::scan::{self, Mark};
use super::shelf::{Leftover, PageStart, UserShelf};
use super::topic::{Topic, read_failure};
use crate::failure::Failure;

/// How far each broker may send ahead of what the feed has received.
const PREFETCH_BYTES: usize = 2 << 20;
/// Size of the records that all partitions together fetch before they are asked for.
const AHEAD_BYTES: usize = 32 << 20;
/// Longest time for which a page waits for fetches that only the next page needs.
const AHEAD_WAIT: Duration = Duration::from_millis(500);
/// Size of a slice. After slices of this size other tasks run, and a cancelled read ends.
const SLICE_BYTES: usize = 256 << 10;
/// What a record counts in a slice apart from its own bytes.
const RECORD_BYTES: usize = 128;
/// What a call of [`Feed::next`] counts apart from its records.
const STEP_BYTES: usize = 4 << 10;
/// Longest time between two calls of [`Feed::check`].
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of checks for which a partition may be out of reach. An election takes less time.
const OBSTRUCTED_MAX: u32 = 15;

pub(super) struct Feed {
    pub(super) topic: Topic,
    reader: Reader,
    decided: Option<Decided>,
    course: Course,
    lanes: HashMap<i32, Lane>,
    /// The piece of the last slice.
    current: Option<Piece>,
    kept: Kept,
    shelf: UserShelf,
    /// Partitions for whose next offset `kept` is to be searched.
    due: VecDeque<i32>,
    /// Partitions whose next offset is not kept. They are fetched when none is due.
    missed: Vec<i32>,
    /// False once fetching ahead has met an error or the limit of memory.
    fetches_ahead: bool,
    /// Whether an earlier page has led to this read, so that a further one is likely.
    is_continued: bool,
    /// Size of the slices since other tasks have last run.
    busy_bytes: usize,
    check_at: Instant,
    /// Checks that found an obstacle, less those that found none. An attempt that is under way looks like none.
    obstructed: u32,
}

/// The part of an uncommitted read in which all transactions have ended. Brokers name aborted transactions only to a
/// reader of committed records, so that part has a reader of its own, which fetches up to its end.
struct Decided {
    reader: Reader,
    /// The last stable offset of each partition when the read began.
    ends: HashMap<i32, i64>,
}

/// Why a feed has no next slice.
pub(super) enum Fault {
    Fetch(Error),
    Other(Failure),
}

/// Consecutive records of one partition. There are none if the offsets hold only control records or aborted records.
pub(super) struct Slice<'a> {
    batch: &'a RecordBatch,
    indexes: Range<usize>,
    is_undecided: bool,
}

impl Feed {
    pub(super) fn new(topic: Topic, isolation: Isolation, shelf: UserShelf) -> Result<Self, Failure> {
        Ok(Self {
            reader: topic.client.consumer().isolation(isolation).prefetch_bytes(PREFETCH_BYTES).reader()?,
            topic,
            decided: None,
            course: Course::default(),
            lanes: HashMap::new(),
            current: None,
            kept: shelf.nothing_kept(),
            shelf,
            due: VecDeque::new(),
            missed: Vec::new(),
            fetches_ahead: true,
            is_continued: false,
            busy_bytes: 0,
            check_at: Instant::now() + CHECK_INTERVAL,
            obstructed: 0,
        })
    }

    /// Tells the feed which offsets the read will ask for. Only those are kept, or fetched ahead.
    pub(super) fn cover(&mut self, spans: &[Span], course: Course) {
        let lane = |span: &Span| (span.partition, Lane { rest: span.offsets.clone(), ..Lane::default() });
        (self.lanes, self.course) = (spans.iter().map(lane).collect(), course);
    }

    /// Drops all that has been fetched, and covers these offsets.
    pub(super) fn fetch_anew(&mut self, spans: &[Span]) {
        spans.iter().for_each(|span| self.end_fetch(span.partition));
        (self.current, self.kept) = (None, self.shelf.nothing_kept());
        self.cover(spans, self.course);
    }

    /// Takes over what the page before this one has left, if that is still there.
    pub(super) async fn continue_from(&mut self, start: &PageStart) -> Result<(), Failure> {
        let Some(Leftover { kept, pasts }) = self.shelf.take(start) else { return Ok(()) };
        (self.kept, self.is_continued) = (kept, true);
        for ((partition, _), past) in start.positions.iter().zip(pasts) {
            self.lane(*partition).past = past;
        }
        // The range was looked up by the topic's name, and this page may need no fetch that would notice a new topic.
        self.topic.check_id(&self.topic.id).await
    }

    /// Leaves the batches that the `next` page needs on the shelf. No slice may be asked for afterwards.
    pub(super) async fn leave_to(&mut self, next: PageStart) {
        for &(partition, offset) in &next.positions {
            let lane = self.lanes.entry(partition).or_default();
            *(if self.course.is_backwards { &mut lane.rest.end } else { &mut lane.rest.start }) = offset;
            lane.wanted = 0..0;
            self.kept.retain(partition, &lane.rest);
        }
        if let Some(piece) = self.current.take() {
            self.keep(piece);
        }
        // What is under way would otherwise be fetched twice.
        let (deadline, bytes_max) = (Instant::now() + AHEAD_WAIT, self.kept.bytes() + AHEAD_BYTES);
        let is_under_way = |lane: &Lane| !lane.fetching.is_empty() && lane.fetching.end < i64::MAX;
        while self.is_continued && self.fetches_ahead && self.lanes.values().any(is_under_way) {
            if self.kept.bytes() >= bytes_max || Instant::now() >= deadline || self.receive(deadline).await.is_err() {
                break;
            }
        }
        let pasts = next.positions.iter().map(|(partition, _)| self.lane(*partition).past).collect();
        let kept = std::mem::replace(&mut self.kept, self.shelf.nothing_kept());
        self.shelf.put(next, Leftover { kept, pasts });
    }

    /// Makes an uncommitted read find out which records below these last stable offsets are aborted.
    pub(super) fn mark_aborted(&mut self, ends: HashMap<i32, i64>) -> Result<(), Failure> {
        let builder = self.topic.client.consumer().isolation(Isolation::ReadCommitted).prefetch_bytes(PREFETCH_BYTES);
        self.decided = Some(Decided { reader: builder.reader()?.keep_aborted(), ends });
        Ok(())
    }

    fn readers(&self) -> impl Iterator<Item = &Reader> {
        std::iter::once(&self.reader).chain(self.decided.as_ref().map(|decided| &decided.reader))
    }

    /// Fails if fetching has failed for long. The reader itself would retry for ever.
    pub(super) fn check(&mut self) -> Result<(), Failure> {
        if Instant::now() < self.check_at {
            return Ok(());
        }
        self.check_at = Instant::now() + CHECK_INTERVAL;
        let obstacle = self.readers().find_map(Reader::obstacle);
        match obstacle {
            Some(error) if self.obstructed >= OBSTRUCTED_MAX => {
                return Err(read_failure(error).with_status(StatusCode::SERVICE_UNAVAILABLE));
            }
            Some(_) => self.obstructed += 1,
            None => self.obstructed = self.obstructed.saturating_sub(1),
        }
        Ok(())
    }

    /// Returns whether each fetched batch has been kept for as long as the read may need it.
    pub(super) fn keeps_all(&self) -> bool {
        self.fetches_ahead
    }

    /// Returns the size of the last batch. After a large one, the brokers are taken to have sent their prefetch too.
    pub(super) fn memory_bytes(&self) -> usize {
        let batch = self.current.as_ref().map_or(0, |piece| piece.batch.memory_bytes());
        batch
            + if batch < SLICE_BYTES { 0 } else { self.readers().map(Reader::brokers).sum::<usize>() * PREFETCH_BYTES }
    }

    /// Asks for these offsets of a partition, in place of those that were asked for before.
    pub(super) fn start(&mut self, partition: i32, offsets: Range<i64>) {
        self.interrupt(partition);
        let lane = self.lane(partition);
        (lane.asked, lane.wanted) = (offsets.clone(), offsets);
        self.due.push_back(partition);
    }

    /// Hands out no more of a partition until the next [`Self::start`], which will ask for some of `unread`.
    pub(super) fn stop(&mut self, partition: i32, unread: Range<i64>) {
        let lane = self.lanes.entry(partition).or_default();
        lane.rest = match self.course.keeps_passed {
            true => unread.start.min(lane.asked.start)..unread.end.max(lane.asked.end),
            false => unread,
        };
        self.kept.retain(partition, &lane.rest);
        self.interrupt(partition);
    }

    fn interrupt(&mut self, partition: i32) {
        if let Some(piece) = self.current.take_if(|piece| piece.batch.partition() == partition) {
            self.keep(piece);
        }
        let lane = self.lane(partition);
        lane.wanted = 0..0;
        if !lane.is_ahead && !lane.fetching.is_empty() {
            self.end_fetch(partition);
        }
    }

    fn lane(&mut self, partition: i32) -> &mut Lane {
        self.lanes.entry(partition).or_default()
    }

    /// Keeps a piece if the read may ask for it, and there is memory.
    fn keep(&mut self, piece: Piece) {
        if !piece.has_any_of(&self.lane(piece.batch.partition()).rest) {
            return;
        }
        match self.shelf.reserve(&mut self.kept, piece.memory_bytes()) {
            true => self.kept.insert(piece),
            false => self.fetches_ahead = false,
        }
    }

    /// Returns the piece that has the next offset of some partition, if none must be fetched for that.
    fn piece_at_hand(&mut self) -> Option<Piece> {
        if let Some(piece) = self.current.take() {
            let (partition, course) = (piece.batch.partition(), self.course);
            let lane = self.lane(partition);
            if lane.needs(&piece) {
                return Some(piece);
            }
            // Going backwards, the next window ends where this one has begun.
            if course.keeps_passed || course.is_backwards && piece.offsets().start < lane.asked.start {
                self.keep(piece);
            }
            self.due.push_back(partition);
        }
        while let Some(partition) = self.due.pop_front() {
            let wanted = self.lane(partition).wanted.clone();
            if !wanted.is_empty() {
                match self.kept.take(partition, wanted.start) {
                    Some(piece) => return Some(piece),
                    None => self.missed.push(partition),
                }
            }
        }
        None
    }

    /// Begins the fetches that are not under way yet.
    async fn fetch_missed(&mut self) -> Result<(), Failure> {
        let ahead_bytes =
            if self.fetches_ahead { PREFETCH_BYTES.min(AHEAD_BYTES / self.lanes.len().max(1)) } else { 0 };
        let mut has_begun = false;
        for partition in std::mem::take(&mut self.missed) {
            let lane = self.lanes.entry(partition).or_default();
            let next = lane.wanted.start;
            if lane.wanted.is_empty() || lane.fetching.contains(&next) {
                continue;
            }
            let mut offsets = lane.plan_fetch(self.course, ahead_bytes);
            if let Some(kept) = self.kept.next(partition, next).filter(|kept| kept.start > next) {
                offsets.end = offsets.end.min(kept.start);
            }
            self.end_fetch(partition);
            let mut reader = &mut self.reader;
            if let Some(decided) = &mut self.decided {
                let end = decided.ends.get(&partition).copied().unwrap_or(0);
                if next < end {
                    (reader, offsets.end) = (&mut decided.reader, offsets.end.min(end));
                } else {
                    offsets.start = offsets.start.max(end);
                }
            }
            reader.add_batches(&self.topic.name, partition, offsets.clone()).await?;
            (self.lane(partition).fetching, has_begun) = (offsets, true);
        }
        // The reader has looked the topic up by its name.
        if has_begun { self.topic.check_id(&self.topic.id).await } else { Ok(()) }
    }

    fn end_fetch(&mut self, partition: i32) {
        self.lane(partition).fetching = 0..0;
        self.reader.remove(&self.topic.name, partition);
        if let Some(decided) = &mut self.decided {
            decided.reader.remove(&self.topic.name, partition);
        }
    }

    /// Polls both readers. Returns an answer, and whether it is of the decided part. That part ends, so it goes first.
    fn poll_readers(&mut self, context: &mut Context<'_>) -> Poll<(Result<Fetched, Error>, bool)> {
        match self.decided.as_mut().map(|decided| decided.reader.poll_next(context)) {
            Some(Poll::Ready(fetched)) => Poll::Ready((fetched, true)),
            _ => self.reader.poll_next(context).map(|fetched| (fetched, false)),
        }
    }

    /// Waits for one answer of a broker, until `deadline` at the latest. Returns its piece if that is needed now.
    async fn receive(&mut self, deadline: Instant) -> Result<Option<Piece>, Error> {
        let next = timeout_at(deadline, poll_fn(|context| self.poll_readers(context))).await;
        let piece = match next {
            Ok((Ok(Fetched { batch, .. }), is_decided)) => Piece::new(batch, self.decided.is_some() && !is_decided),
            Ok((Err(error), _)) => return self.overlook(error).map(|()| None),
            Err(_) => return Ok(None),
        };
        let (partition, fetches_ahead) = (piece.batch.partition(), self.fetches_ahead);
        let lane = self.lane(partition);
        lane.note_fetched(&piece);
        let is_needed = lane.needs(&piece);
        if lane.fetching.is_empty() || lane.wanted.is_empty() && !fetches_ahead {
            self.end_fetch(partition);
        }
        if is_needed {
            return Ok(Some(piece));
        }
        self.keep(piece);
        self.due.push_back(partition);
        Ok(None)
    }

    /// Returns the error, unless it is about offsets that the read has not asked for, and may never need.
    fn overlook(&mut self, error: Error) -> Result<(), Error> {
        let Some(partition) = error.partition() else { return Err(error) };
        let lane = self.lane(partition);
        let is_needed = lane.wanted.contains(&lane.fetching.start);
        self.end_fetch(partition);
        if is_needed {
            return Err(error);
        }
        self.fetches_ahead = false;
        self.due.push_back(partition);
        Ok(())
    }

    /// Returns the next slice of any partition. Returns `None` at the deadline, and after a piece that is only kept.
    pub(super) async fn next(&mut self, deadline: Instant) -> Result<Option<Slice<'_>>, Fault> {
        // Yielding comes first, so that the caller counts the memory of a new batch before other reads run.
        if self.busy_bytes >= SLICE_BYTES {
            tokio::task::yield_now().await;
            self.busy_bytes = 0;
        }
        self.busy_bytes += STEP_BYTES;
        self.current = self.piece_at_hand();
        if self.current.is_none() {
            self.fetch_missed().await.map_err(Fault::Other)?;
            self.current = self.receive(deadline).await.map_err(Fault::Fetch)?;
        }
        let Some(piece) = &self.current else { return Ok(None) };
        let lane = self.lanes.entry(piece.batch.partition()).or_default();
        let first = piece.index_of(lane.wanted.start);
        let (mut next, mut bytes) = (first, 0);
        while let Some(record) = piece.batch.get(next).filter(|it| bytes < SLICE_BYTES && it.offset() < lane.wanted.end)
        {
            bytes += RECORD_BYTES + scan::size(record);
            next += 1;
        }
        self.busy_bytes += bytes;
        let slice = Slice { batch: &piece.batch, indexes: first..next, is_undecided: piece.is_undecided };
        lane.pass(slice.next_offset());
        Ok(Some(slice))
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Fetch(error) => error.into(),
            Fault::Other(failure) => failure,
        }
    }
}

impl<'a> Slice<'a> {
    pub(super) fn partition(&self) -> i32 {
        self.batch.partition()
    }

    pub(super) fn records(&self) -> impl Iterator<Item = RecordRef<'a>> + use<'a> {
        let batch = self.batch;
        self.indexes.clone().filter_map(move |index| batch.get(index))
    }

    /// Notes the schemas that these parts of the records name.
    pub(super) fn note(&self, decoder: &mut Decoder, parts: &[Part]) {
        self.records().for_each(|record| Decoding::note(decoder, record, parts));
    }

    pub(super) fn mark_of(&self, record: RecordRef<'_>) -> Option<Mark> {
        if record.is_aborted() {
            return Some(Mark::Aborted);
        }
        (self.is_undecided && record.is_transactional()).then_some(Mark::Undecided)
    }

    /// Returns the offset at which the partition's next slice begins.
    pub(super) fn next_offset(&self) -> i64 {
        self.batch.get(self.indexes.end).map_or(self.batch.next_offset(), |record| record.offset())
    }
}
