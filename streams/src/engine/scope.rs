//! What the steps of one task share while they run: the current record's place and time, the operators, and the records
//! that wait for the commit.

use std::any::Any;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::fetch::{ERASED, ERASURE, Records};
use super::notices::Notices;
use super::{AsOf, CORRECTION, Header, Moment, Notice, Operator, Outbox, OwnedRecord, Standing, Timeline, Times};
use crate::error::{BoxError, Error, ErrorKind, Result, Stop};
use crate::layout::Layout;
use crate::plan::{InputId, OperatorId, Run, StepId, TimeSource};
use crate::timestamp::NO_TIME;

/// How far a record's time may be ahead of the clock. One time in a wrong unit must not end all windows.
const AHEAD_MAX: i64 = 86_400_000;
/// A piece of work ends early once it has made this many bytes.
const PIECE_BYTES: usize = 1 << 20;
/// About what a sum before a shuffle counts as in any case.
const SMALL_VALUE_BYTES: usize = 256;

/// What a lookup has read: the name of each store, with the key's encoded value there.
pub(crate) type Found = Vec<(String, Option<ByteBuf>)>;

/// The record of an input from which a value comes.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) input: InputId,
    pub(crate) records: Rc<dyn Records>,
    pub(crate) index: usize,
}

impl Origin {
    /// Returns the origin for a record that is no part of a fetch.
    pub(crate) fn of(input: InputId, record: OwnedRecord) -> Self {
        Self { input, records: Rc::new(vec![record]), index: 0 }
    }
}

/// How many values wait in `map_async` steps.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Calls {
    pub(crate) values: usize,
    /// Steps that have reached their limit. While there are any, the task takes no record.
    pub(crate) full_steps: usize,
}

pub(crate) struct Scope {
    pub(crate) layout: Arc<Layout>,
    /// The number of the task's partitions.
    pub(crate) number: i32,
    /// Whether the app [guards its steps](crate::App::guard_steps).
    pub(crate) is_guarded: bool,
    /// Whether the app reads up to an end.
    pub(crate) is_once: bool,
    /// The worker's clock.
    pub(crate) now: i64,
    pub(crate) moment: Moment,
    /// `None` for results that time or a commit has brought about.
    pub(crate) origin: Option<Origin>,
    /// The step whose code runs. An error or a panic is blamed on it.
    pub(crate) step: StepId,
    /// The headers that a step has given the current value, in the place of those of its record.
    pub(crate) own_headers: Option<Rc<Vec<Header>>>,
    /// An empty list for `own_headers`, so that no record allocates one.
    pub(crate) no_headers: Rc<Vec<Header>>,
    pub(crate) timeline: Timeline,
    /// While a lookup reads its table: the moment for which it asks.
    pub(crate) as_of: Option<AsOf>,
    /// While a lookup reads its table for a value that is not firm. A store gives what this has for it, or adds to it.
    pub(crate) found: Option<Found>,
    /// While later steps get the deletions of expired keys: their store.
    pub(crate) expiring: Option<OperatorId>,
    /// Counts the changes that have gone into the task's journals.
    pub(crate) changes: u64,
    pub(crate) outbox: Outbox,
    pub(crate) calls: Calls,
    /// Records that came too late since the last commit.
    pub(crate) late: u64,
    /// A buffer for encoding, which keeps its capacity.
    pub(crate) buffer: Vec<u8>,
    /// By [`OperatorId`]. An operator is taken out while it runs.
    pub(super) operators: Vec<Option<Box<dyn Operator>>>,
    pub(super) notices: Notices,
    /// The bytes that have been [weighed](Self::weigh) in the current piece of work, and the outbox's size before it.
    piece: (usize, usize),
    /// Input and offset of the last dead letter, so that a record with several bad parts is copied once.
    last_rejected: Option<(InputId, i64)>,
}

/// An operator that runs. It returns to its place also after a panic, which a guarded task survives.
struct Lent<'a> {
    scope: &'a mut Scope,
    id: OperatorId,
    operator: Option<Box<dyn Operator>>,
}

impl Drop for Lent<'_> {
    #[inline]
    fn drop(&mut self) {
        self.scope.operators[self.id] = self.operator.take();
    }
}

impl Scope {
    pub(super) fn new(layout: Arc<Layout>, number: i32, now: i64) -> Self {
        Self {
            timeline: Timeline::new(&layout),
            is_guarded: layout.plan.settings.is_guarded,
            is_once: layout.plan.run == Run::Once,
            own_headers: None,
            no_headers: Rc::default(),
            as_of: None,
            found: None,
            expiring: None,
            changes: 0,
            notices: Notices::default(),
            operators: layout.plan.operators.iter().map(|_| None).collect(),
            layout,
            number,
            now,
            moment: Moment::default(),
            origin: None,
            step: 0,
            outbox: Outbox::default(),
            calls: Calls::default(),
            late: 0,
            buffer: Vec::new(),
            piece: (0, 0),
            last_rejected: None,
        }
    }

    /// Runs `work` with this task's instance of an operator.
    #[inline]
    pub(crate) fn with<O: Operator, T>(&mut self, id: OperatorId, work: impl FnOnce(&mut O, &mut Self) -> T) -> T {
        self.with_any(id, |operator, scope| {
            work((operator as &mut dyn Any).downcast_mut().expect("the operator that its step has opened"), scope)
        })
    }

    #[inline]
    pub(super) fn with_any<T>(&mut self, id: OperatorId, work: impl FnOnce(&mut dyn Operator, &mut Self) -> T) -> T {
        self.step = self.layout.plan.operators[id].step;
        let mut lent = Lent { operator: self.operators[id].take(), scope: self, id };
        work(lent.operator.as_deref_mut().expect("an operator of this task that is not running"), lent.scope)
    }

    /// Begins a piece of work: some records, or a tick.
    pub(super) fn begin_piece(&mut self) {
        self.piece = (0, self.outbox.bytes());
    }

    /// Returns whether the piece of work should end, so that the task can see whether a commit is due.
    #[inline]
    pub(crate) fn is_piece_full(&self) -> bool {
        self.piece.0 + self.outbox.bytes() >= self.piece.1 + PIECE_BYTES
    }

    /// Counts the memory of a value, and returns the sum for the current piece of work.
    #[inline]
    pub(crate) fn weigh(&mut self, bytes: usize) -> usize {
        self.outbox.weighed_bytes += bytes.saturating_sub(SMALL_VALUE_BYTES);
        self.piece.0 += bytes;
        self.piece.0
    }

    /// Runs `work` for a record with other times.
    #[inline]
    pub(crate) fn at<T>(&mut self, moment: Moment, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.moment, moment);
        let result = work(self);
        self.moment = before;
        result
    }

    /// Moves the time of a source partition up to that of its record, and runs `work` for the record. Refuses a time
    /// that cannot be right.
    #[inline]
    pub(crate) fn stamped(
        &mut self,
        input: InputId,
        time: i64,
        work: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        if self.is_once && (0..=Times::RECORD_MAX).contains(&time) {
            return self.at(Moment::of_result(time, Standing::Firm), work);
        }
        if (0..=self.now + AHEAD_MAX).contains(&time) {
            let seen = self.timeline.show(input, time);
            return self.at(Moment { time, seen, standing: Standing::Firm }, work);
        }
        let plan = &self.layout.plan.inputs[input];
        if !plan.holds_results && plan.time == TimeSource::RecordTimestamp {
            return self.at(Moment::of_result(time.clamp(NO_TIME, i64::MAX / 2), Standing::Firm), work);
        }
        let ahead = "more than a day ahead of the clock; times are milliseconds since 1970";
        self.reject(format_args!("its time is {time}, {}", if time < 0 { "before 1970" } else { ahead }))
    }

    /// Runs `work` for a value of another record than the current one.
    pub(crate) fn for_record<T>(&mut self, origin: Option<Origin>, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = (std::mem::replace(&mut self.origin, origin), self.own_headers.take());
        let result = work(self);
        (self.origin, self.own_headers) = before;
        result
    }

    /// Returns the headers that go along with the current value.
    #[inline]
    pub(crate) fn headers(&self) -> Vec<Header> {
        if let Some(headers) = &self.own_headers {
            return headers.to_vec();
        }
        let mut headers = self.origin.as_ref().map(|origin| origin.records.headers(origin.index)).unwrap_or_default();
        headers.retain(|(name, _)| name != CORRECTION && name != ERASED && name != ERASURE);
        headers
    }

    /// Returns the value of the header [`CORRECTION`] of the current record, if it has that.
    pub(crate) fn corrected(&self) -> Option<Option<Vec<u8>>> {
        self.header(CORRECTION).map(|earlier| earlier.map(<[u8]>::to_vec))
    }

    /// Returns the value of the current record's last header with this name.
    #[inline]
    pub(crate) fn header(&self, name: &[u8]) -> Option<Option<&[u8]>> {
        self.origin.as_ref().and_then(|origin| origin.records.header(origin.index, name))
    }

    /// Returns whether the current record is one of a source, and another app has written it as a correction.
    pub(crate) fn reads_correction(&self) -> bool {
        self.origin.as_ref().is_some_and(|it| !self.layout.plan.inputs[it.input].is_shuffle())
            && self.header(CORRECTION).is_some()
    }

    /// Returns whether the current value comes from the tombstone of an erasure, if a step of the app needs to know.
    #[inline]
    pub(crate) fn passes_erasure(&self) -> bool {
        let plan = &self.layout.plan;
        self.origin.as_ref().filter(|_| plan.follows_erasures).is_some_and(|it| {
            match plan.inputs[it.input].is_shuffle() {
                true => it.records.header(it.index, ERASURE).is_some(),
                false => it.records.is_erasure(it.index),
            }
        })
    }

    /// Returns the current moment, and the number for a change that goes into a journal.
    pub(crate) fn next_change(&mut self) -> (Moment, u64) {
        self.changes += 1;
        (self.moment, self.changes)
    }

    /// Tells the log what has become of the current value. `text` is called only if there will be a line for it.
    #[cold]
    pub(crate) fn note(&mut self, notice: Notice, text: impl FnOnce(&Self) -> String) {
        if !self.notices.count(self.step, notice) {
            let plan = &self.layout.plan;
            let place = format!("app `{}`, {}, partition {}", plan.name, plan.steps[self.step], self.number);
            let text = text(self);
            self.notices.tell((self.step, notice), self.now, place, &text);
        }
    }

    /// Counts the current value as late, unless it only corrects one that was.
    pub(crate) fn count_late(&mut self) {
        self.late += u64::from(!self.moment.standing.corrects());
    }

    /// Counts the current value as late, and tells the log that it gives no result.
    #[cold]
    pub(crate) fn drop_late(&mut self) {
        self.count_late();
        if !self.moment.standing.is_withdrawal() {
            self.note(Notice::Late, |scope| {
                let Moment { time, seen, .. } = scope.moment;
                let cause = match seen - time {
                    0 => "which the step had passed before".to_owned(),
                    behind => format!("at least {behind} ms behind its partition"),
                };
                let advice =
                    scope.advice(". Read `late()`, or set a longer `grace` for windows that have not closed yet");
                format!("{} is late, and is dropped: its time is {time}, {cause}{advice}", scope.place())
            });
        }
    }

    /// Tells the log that a withdrawal has not found the value that it means.
    #[cold]
    pub(crate) fn miss_withdrawal(&mut self) {
        self.note(Notice::Uncorrected, |_| {
            "a corrected result may count twice, because the earlier one was not found. The steps before must give \
             the same key and value whenever they get the same value"
                .to_owned()
        });
    }

    /// Refuses the current value. With dead letters its record goes there, and all else goes on.
    ///
    /// # Errors
    /// There are no dead letters.
    #[cold]
    pub(crate) fn reject(&mut self, reason: impl Display) -> Result<()> {
        let layout = self.layout.clone();
        let plan = &layout.plan;
        if self.moment.standing.is_withdrawal() {
            // Most likely the value itself was refused before.
            self.note(Notice::Uncorrected, |_| format!("an earlier result cannot be withdrawn: {reason}"));
            return Ok(());
        }
        let Some(topic) = &plan.settings.dead_letters else {
            let advice = self.advice(". Mend the program, or set such records aside with `dead_letters`");
            return Err(self.bad_record(format_args!("{reason}{advice}")));
        };
        let from = self.origin.as_ref().map(|origin| (plan.inputs[origin.input].topic.as_str(), self.number));
        let record = self.origin.as_ref().and_then(|origin| origin.records.owned(origin.index)).unwrap_or_default();
        let place = self.origin.as_ref().map(|origin| (origin.input, record.offset));
        if place.is_none() || std::mem::replace(&mut self.last_rejected, place) != place {
            let letter = record.into_dead_letter(from, &plan.steps[self.step], &reason.to_string());
            let letter = letter.keyed(layout.compacts_letters).fitted(|bytes| layout.limit_below(topic, bytes));
            self.outbox.dead_letters.push(letter);
            self.note(Notice::DeadLetter, |scope| match plan.run {
                Run::Stored => format!("{} goes to `{topic}`: {reason}", scope.place()),
                Run::Following | Run::Once => format!("{} is skipped: {reason}", scope.place()),
            });
        }
        Ok(())
    }

    /// As [`reject`](Self::reject), for the error of a user's step. A [`Stop`] is an error in any case.
    #[cold]
    pub(crate) fn reject_for(&mut self, error: BoxError) -> Result<()> {
        if error.is::<Stop>() { Err(self.bad_record(error)) } else { self.reject(error) }
    }

    /// Returns the error that stops the app because of the current value.
    pub(super) fn bad_record(&self, reason: impl Display) -> Error {
        let step = &self.layout.plan.steps[self.step];
        Error::new(ErrorKind::BadRecord, format!("{step} cannot take {}: {reason}", self.place()))
    }

    /// Returns advice for the author of a Rust program, unless the steps come from another text.
    fn advice(&self, advice: &'static str) -> &'static str {
        if self.layout.plan.label.is_none() { advice } else { "" }
    }

    /// Returns words for the current record.
    pub(crate) fn place(&self) -> String {
        let Some(Origin { input, records, index }) = &self.origin else {
            return format!("a result in partition {}", self.number);
        };
        let (plan, offset) = (&self.layout.plan, records.raw(*index).map_or(-1, |raw| raw.offset));
        if plan.run != Run::Stored && plan.inputs[*input].is_shuffle() {
            return "a value from an earlier step".to_owned();
        }
        let topic = &plan.inputs[*input].topic;
        format!("the record at offset {offset} of partition {} of topic `{topic}`", self.number)
    }
}
