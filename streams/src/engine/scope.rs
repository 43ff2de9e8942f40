//! What the steps of one task share while they run: the current record's place and time, the operators, and the records
//! that wait for the commit.

use std::any::Any;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

use super::fetch::Records;
use super::{Operator, OwnedRecord};
use crate::error::{Error, ErrorKind, Result};
use crate::layout::Layout;
use crate::plan::{Clock, InputId, OperatorId, OutputId, StepId};
use crate::store::Entries;
use crate::timestamp::NO_TIME;

/// How far a record's time may be ahead of the clock. One time in a wrong unit must not end all windows.
const AHEAD_MAX: i64 = 86_400_000;

/// The two times of a record.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Moment {
    pub(crate) time: i64,
    /// The newest time that the record's source partition had shown, up to this record. It decides whether the record
    /// is late, so that a replay decides the same, whatever the other partitions did meanwhile.
    pub(crate) seen: i64,
}

/// The record of an input from which a value comes.
#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) input: InputId,
    pub(crate) records: Rc<dyn Records>,
    pub(crate) index: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// The key chooses the partition.
    Output {
        topic: OutputId,
        has_key: bool,
        time: i64,
    },
    Shuffle {
        topic: InputId,
        partition: i32,
    },
}

/// Records that wait for the commit.
#[derive(Default)]
pub(crate) struct Outbox {
    entries: Entries,
    destinations: Vec<Destination>,
    pub(crate) dead_letters: Vec<OwnedRecord>,
}

impl Outbox {
    #[inline]
    pub(crate) fn push(&mut self, to: Destination, key: &[u8], value: Option<&[u8]>) {
        self.entries.push(key, value);
        self.destinations.push(to);
    }

    /// Returns each record's destination, key and value.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Destination, &[u8], Option<&[u8]>)> {
        self.destinations.iter().zip(self.entries.iter()).map(|(to, (key, value))| (*to, key, value))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.entries.bytes() + self.destinations.len() * size_of::<Destination>() + self.dead_letters.len() * 1024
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
    /// The worker's clock.
    pub(crate) now: i64,
    pub(crate) moment: Moment,
    /// `None` for results that time or a commit has brought about.
    pub(crate) origin: Option<Origin>,
    /// The step whose code runs. An error or a panic is blamed on it.
    pub(crate) step: StepId,
    /// The time of each of the task's inputs, by [`InputId`].
    pub(crate) times: Vec<i64>,
    pub(crate) outbox: Outbox,
    pub(crate) calls: Calls,
    /// Records that came too late since the last commit.
    pub(crate) late: u64,
    /// A buffer for encoding, which keeps its capacity.
    pub(crate) buffer: Vec<u8>,
    /// By [`OperatorId`]. An operator is taken out while it runs.
    pub(super) operators: Vec<Option<Box<dyn Operator>>>,
    /// Input and offset of the last dead letter, so that a record with several bad parts is copied once.
    last_rejected: Option<(InputId, i64)>,
}

impl Scope {
    pub(super) fn new(layout: Arc<Layout>, number: i32, now: i64) -> Self {
        Self {
            times: vec![NO_TIME; layout.plan.inputs.len()],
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
        let mut operator = self.operators[id].take().expect("an operator of this task that is not running");
        self.step = self.layout.plan.operators[id].step;
        let result = work(&mut *operator, self);
        self.operators[id] = Some(operator);
        result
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
        if time < 0 {
            return self.reject(format_args!("its time is {time}, before 1970"));
        }
        if time > self.now + AHEAD_MAX {
            let reason = "more than a day ahead of the clock; times are milliseconds since 1970";
            return self.reject(format_args!("its time is {time}, {reason}"));
        }
        self.times[input] = self.times[input].max(time);
        self.at(Moment { time, seen: self.times[input] }, work)
    }

    pub(crate) fn time_of(&self, clock: Clock) -> i64 {
        self.times[clock.input] - clock.delay
    }

    /// Refuses the current value. With dead letters its record goes there, and all else goes on.
    ///
    /// # Errors
    /// There are no dead letters.
    #[cold]
    pub(crate) fn reject(&mut self, reason: impl Display) -> Result<()> {
        let plan = &self.layout.plan;
        let Some(topic) = &plan.settings.dead_letters else {
            let message = format!(
                "{} cannot take {}: {reason}. Mend the program, or set such records aside with `dead_letters`",
                plan.steps[self.step],
                self.place()
            );
            return Err(Error::new(ErrorKind::BadRecord, message));
        };
        let from = self.origin.as_ref().map(|origin| (plan.inputs[origin.input].topic.as_str(), self.number));
        let record = self.origin.as_ref().and_then(|origin| origin.records.owned(origin.index)).unwrap_or_default();
        let place = self.origin.as_ref().map(|origin| (origin.input, record.offset));
        if place.is_none() || std::mem::replace(&mut self.last_rejected, place) != place {
            let letter = record.into_dead_letter(from, &plan.steps[self.step], &reason.to_string());
            self.outbox.dead_letters.push(letter.fitted(|bytes| self.layout.limit_below(topic, bytes)));
        }
        Ok(())
    }

    /// Returns words for the current record.
    pub(crate) fn place(&self) -> String {
        let Some(Origin { input, records, index }) = &self.origin else {
            return format!("a result in partition {}", self.number);
        };
        let offset = records.raw(*index).map_or(-1, |raw| raw.offset);
        let topic = &self.layout.plan.inputs[*input].topic;
        format!("the record at offset {offset} of partition {} of topic `{topic}`", self.number)
    }
}
