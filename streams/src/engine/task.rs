//! A task that runs: it takes records and time, and returns what a transaction has to write.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::task::{Context, Poll};

use flowstone_client::Cursor;

use super::injected_bugs::{Bug, is_injected};
use super::input::Input;
use super::marks::{Marks, Writers};
use super::shuffle::{self, Mark};
use super::{
    CacheBudget, Changelog, Code, Extent, Fetch, InputRecord, Moment, Origin, Outbox, Pace, Raw, Scope, Standing,
    Start, State, StoreRecord, Tick, Timeline, Times, limit, start,
};
use crate::error::{Error, ErrorKind, FailedSum, Result, panic_message};
use crate::key;
use crate::layout::{Layout, TaskId};
use crate::plan::{self, InputId, OperatorId, TimeSource};
use crate::store::{Entries, KEY_BYTES_MAX, Pair};
use crate::timestamp::{NO_TIME, millis};

/// Most records of one [`Task::run`], so that the other tasks and the commit get their turn.
const RUN_RECORDS_MAX: usize = 4096;
/// Most pieces of due work in one [`Task::run`].
const RUN_PIECES_MAX: usize = limit(8, 2);
/// Records after which the size of the changes is looked at again.
const LOOK_EVERY: usize = limit(64, 3);

/// Offsets between two looks at the partition of a key, where nothing but queries depends on it.
const PLACE_EVERY: i64 = 64;

/// What one task adds to a transaction.
pub(crate) struct Commit {
    pub(crate) outbox: Outbox,
    /// For each of [`Task::changelogs`]; it may be empty.
    pub(crate) changes: Vec<Entries>,
    /// For the task's partition of `APP.tasks`.
    pub(crate) ledger: Vec<Pair>,
    /// For each of [`Task::inputs`]. They belong into the transaction even if they have not moved, because the group
    /// refuses them from a member that has lost the task. Nothing else stops such a member from writing state.
    pub(crate) positions: Vec<Cursor>,
}

/// How soon a task should commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    Nothing,
    /// Only positions have moved, past markers.
    Sometime,
    Soon,
}

/// After an error, a task can only be dropped or turned into its changelogs.
pub(crate) struct Task {
    id: TaskId,
    code: Arc<Code>,
    scope: Scope,
    inputs: Vec<Input>,
    changelogs: Vec<Changelog>,
    /// Whether equal keys of several inputs must meet here.
    is_meeting: bool,
    marks: Marks,
    /// The first operator that has work left. Records wait for that, or a backlog would keep time from ever settling.
    due: Option<OperatorId>,
    /// The only input whose records are taken; see [`drain`](Self::drain).
    draining: Option<InputId>,
    /// Whether the sources end at the ends that are known.
    is_ending: bool,
    /// Whether a step has run since the last commit.
    has_changes: bool,
    /// Whether a mark was read since the last commit.
    has_read_marks: bool,
    /// Size of the records since the last commit. It stands for what they have added to typed values.
    taken_bytes: usize,
    late: u64,
}

impl Task {
    /// Starts a task whose changelogs have been read to their ends.
    pub(crate) fn start(
        layout: &Arc<Layout>,
        code: &Arc<Code>,
        id: TaskId,
        mut changelogs: Vec<Changelog>,
        start: &Start,
        budget: &Arc<CacheBudget>,
        now: i64,
    ) -> Result<Self> {
        let (plan, stage) = (&layout.plan, &layout.stages[id.stage]);
        let mut scope = Scope::new(layout.clone(), id.number, now);
        let (mut inputs, mut late) = (Vec::new(), 0);
        for (&input, facts) in stage.inputs.iter().zip(&start.inputs) {
            let record = start.ledger.inputs.get(&plan.inputs[input].topic);
            let position = start::position(layout, (input, id.number), *facts, record)?;
            let mut opened = Input::new(input, position, facts.extent, Writers::new(layout, input, record), now);
            if plan.inputs[input].waits_for.is_some() {
                opened.free_to = NO_TIME;
            }
            if let Some(record) = record {
                let times = &mut scope.timeline.inputs[input];
                (times.firm, times.provisional) = (record.time, record.provisional.unwrap_or(record.time));
                opened.writers.apply(times);
                (scope.timeline.jumps[input], opened.silent_since) = (record.jump, record.silent_since.unwrap_or(now));
                late += record.late;
            }
            inputs.push(opened);
        }
        for &operator in &stage.operators {
            let changelog = changelogs.iter_mut().find(|changelog| changelog.operator == operator);
            let state = plan.operators[operator].store.as_ref().zip(changelog).map(|(store, changelog)| {
                changelog.flush()?;
                start::check_store(plan, changelog, &store.name, &start.ledger)?;
                State::open(&store.name, changelog.local().clone(), budget.clone())
                    .map(|state| state.guarded(plan.settings.is_guarded))
            });
            scope.operators[operator] = Some(code.openers[operator](state.transpose()?, layout, operator)?);
        }
        let (is_meeting, marks) = (stage.inputs.len() > 1, Marks::new(layout, &stage.inputs));
        let (has_changes, has_read_marks, taken_bytes) = (false, false, 0);
        Ok(Self {
            id,
            code: code.clone(),
            scope,
            inputs,
            changelogs,
            is_meeting,
            marks,
            due: None,
            draining: None,
            is_ending: false,
            has_changes,
            has_read_marks,
            taken_bytes,
            late,
        })
    }

    /// Drops all that is not committed.
    pub(crate) fn into_changelogs(self) -> Vec<Changelog> {
        self.changelogs
    }

    pub(crate) fn changelogs(&self) -> &[Changelog] {
        &self.changelogs
    }

    /// Returns the inputs, in the order of their stage. Reading begins at their positions.
    pub(crate) fn inputs(&self) -> &[Input] {
        &self.inputs
    }

    /// Returns the earliest time of the inputs on which a step depends.
    pub(crate) fn time(&self) -> Option<i64> {
        let timed = self.inputs.iter().filter(|input| self.scope.layout.plan.inputs[input.id].holds_results);
        timed.map(|input| self.scope.timeline.inputs[input.id].provisional).min().filter(|time| *time > NO_TIME)
    }

    /// Returns how far the task has come, if it passes one source and its time on to one shuffle.
    pub(crate) fn pace(&self) -> Option<Pace> {
        let (layout, (shuffle, time)) = (&self.scope.layout, self.marks.only()?);
        let [input] = &self.inputs[..] else { return None };
        let stage = layout.stages.iter().position(|stage| stage.inputs.contains(&shuffle))?;
        let fetched_at = (input.lag() > 0).then_some(input.active_at);
        (!layout.plan.inputs[input.id].is_shuffle()).then_some(Pace { stage, time, fetched_at })
    }

    /// Returns how many records have come too late, up to the last commit.
    pub(crate) fn late(&self) -> u64 {
        self.late
    }

    /// Queues the next records of the input with this index.
    pub(crate) fn feed(&mut self, index: usize, fetch: Fetch, now: i64) {
        self.inputs[index].push(fetch, now);
    }

    /// Takes the extent that an input's leader has reported for a question from `asked_at`.
    ///
    /// The time of a quiet partition follows the clock. Silence alone is no proof of that: the broker may be away.
    pub(crate) fn know_extent(&mut self, index: usize, extent: Extent, asked_at: i64) {
        let (input, Scope { layout, timeline, calls, .. }) = (&mut self.inputs[index], &mut self.scope);
        let plan = &layout.plan.inputs[input.id];
        input.know_end(extent.stable_end);
        if plan.is_shuffle() || layout.plan.run == plan::Run::Once {
            return;
        }
        if input.goal.is_none() || input.position().offset >= extent.stable_end {
            input.goal = Some((extent.stable_end, asked_at));
        }
        if let Some(quiet_since) = layout.plan.settings.quiet_after.map(|time| asked_at - millis(time))
            && input.active_at <= quiet_since
            && input.position().offset >= extent.end
            // A value in an async call may not have reached `event_time` yet.
            && (calls.values == 0 || plan.time != TimeSource::Event)
        {
            timeline.presume(input.id, quiet_since);
            let given_up = quiet_since.min(asked_at - layout.corrects_for);
            if input.silent_since <= given_up {
                timeline.pass(input.id, given_up);
            }
        }
    }

    /// Says that the sources get no records beyond the ends that are known. The time of each jumps when it is read.
    pub(crate) fn end_sources(&mut self) {
        assert!(self.scope.is_once, "only a run with an end has no record that is late");
        self.is_ending = true;
    }

    /// Makes the task take only the records of a shuffle that is full, or with `None` those of all inputs again. They then
    /// also go before the work of operators that do not read them, since that may be what fills the shuffle.
    pub(crate) fn drain(&mut self, shuffle: Option<InputId>) {
        assert!(self.scope.is_once, "only in a run with an end does no step depend on the order among inputs");
        self.draining = shuffle;
    }

    /// Returns whether all inputs have ended, and the last [`run`](Self::run) has left no work but a commit.
    pub(crate) fn has_ended(&self) -> bool {
        let has_ended = |input: &Input| Times::is_end(self.scope.timeline.inputs[input.id].firm);
        self.inputs.iter().all(has_ended) && self.due.is_none() && self.scope.calls.values == 0
    }

    /// Does a bounded piece of work, and returns whether there was any. It does none once the changes have `bytes_max`.
    /// `context` is woken when an async call finishes.
    pub(crate) fn run(&mut self, now: i64, bytes_max: usize, context: &mut Context<'_>) -> Result<bool> {
        self.guarded(now, |task| {
            task.scope.notices.sum_up(now);
            let calls = task.scope.calls.values;
            task.poll_calls(context)?;
            let mut has_worked = task.scope.calls.values < calls;
            if let Some((due, shuffle)) = task.due.zip(task.draining)
                && !task.scope.layout.plan.operators[due].feeds.contains(&shuffle)
            {
                return Ok(task.take_records(bytes_max)? > 0 || has_worked);
            }
            has_worked |= task.tick(bytes_max)? > 0;
            if task.due.is_none() && task.take_records(bytes_max)? > 0 {
                has_worked = true;
                task.tick(bytes_max)?;
            }
            Ok(has_worked)
        })
    }

    /// Runs steps, and turns a panic into an error.
    fn guarded<T>(&mut self, now: i64, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.scope.now = self.scope.now.max(now);
        catch_unwind(AssertUnwindSafe(|| work(self))).unwrap_or_else(|panic| {
            if panic.is::<FailedSum>() {
                return Err(self.scope.bad_record(panic_message(&*panic)));
            }
            let (step, place) = (&self.scope.layout.plan.steps[self.scope.step], self.scope.place());
            Err(Error::new(ErrorKind::Step, format!("{step} panicked on {place}: {}", panic_message(&*panic))))
        })
    }

    fn operators(&self) -> Vec<OperatorId> {
        self.scope.layout.stages[self.id.stage].operators.clone()
    }

    fn poll_calls(&mut self, context: &mut Context<'_>) -> Result<()> {
        if self.scope.calls.values > 0 {
            for id in self.operators() {
                self.scope.with_any(id, |operator, scope| operator.poll_calls(scope, context))?;
            }
        }
        Ok(())
    }

    /// Returns the index of the input whose record is next, and the time up to which it stays so. Returns `None` if
    /// there is no record, or if the broker has one that may be older.
    fn oldest_input(&self) -> Option<(usize, (i64, usize))> {
        if let Some(shuffle) = self.draining {
            let index = self.inputs.iter().position(|input| input.id == shuffle && input.head().is_some())?;
            return Some((index, (i64::MAX, usize::MAX)));
        }
        if self.inputs.iter().any(Input::is_awaited) {
            return None;
        }
        let layout = &self.scope.layout;
        let (mut first, mut second) = (None, (i64::MAX, usize::MAX));
        for (index, input) in self.inputs.iter().enumerate() {
            let Some(raw) = input.head().filter(|raw| !input.is_held(*raw)) else { continue };
            let head = (time_of(&layout.plan.inputs[input.id], raw), index);
            second = second.min(first.map_or(second, |first| head.max(first)));
            first = Some(first.map_or(head, |first| head.min(first)));
        }
        first.map(|(_, index)| (index, second))
    }

    /// Passes queued records to their steps, and returns how many.
    fn take_records(&mut self, bytes_max: usize) -> Result<usize> {
        let (layout, mut taken) = (self.scope.layout.clone(), 0);
        while taken < RUN_RECORDS_MAX
            && self.scope.calls.full_steps == 0
            && self.changed_bytes() < bytes_max
            && let Some((index, until)) = self.oldest_input()
            && let Some(records) = self.inputs[index].front().map(|fetch| fetch.records.clone())
        {
            let (id, first) = (self.inputs[index].id, self.inputs[index].next);
            let input = &layout.plan.inputs[id];
            self.scope.origin = Some(Origin { input: id, records: records.clone(), index: first });
            let mut next = first;
            self.scope.begin_piece();
            while next < first + LOOK_EVERY
                && !self.scope.is_piece_full()
                && self.scope.calls.full_steps == 0
                && let Some(raw) = records.raw(next).filter(|raw| (time_of(input, *raw), index) <= until)
                && !self.inputs[index].is_held(raw)
            {
                if let Some(origin) = &mut self.scope.origin {
                    origin.index = next;
                }
                self.take_record(index, input, raw)?;
                next += 1;
            }
            self.inputs[index].advance_to(next);
            taken += next - first;
        }
        self.scope.origin = None;
        Ok(taken)
    }

    #[inline]
    fn take_record(&mut self, index: usize, plan: &plan::Input, raw: Raw<'_>) -> Result<()> {
        let (input, scope) = (&mut self.inputs[index], &mut self.scope);
        if plan.is_shuffle()
            && let Some(mark) = Mark::decode(raw)
        {
            self.has_read_marks = true;
            input.writers.take(&mark);
            input.writers.apply(&mut scope.timeline.inputs[input.id]);
            return Ok(());
        }
        (self.has_changes, self.taken_bytes) = (true, self.taken_bytes + raw.bytes());
        scope.step = plan.step;
        if !self.changelogs.is_empty() {
            input.keys.see(raw.key);
            if let Some(key) = raw.key.filter(|key| key.len() > KEY_BYTES_MAX) {
                return scope.reject(shuffle::long_key(key.len()));
            }
            if !self.is_meeting && !plan.is_shuffle() && raw.offset % PLACE_EVERY == 0 {
                note_misplaced(scope, input.id, raw);
            }
        }
        if self.is_meeting && !plan.is_shuffle() {
            let wanted = raw.key.map(|key| (key, scope.layout.partition_for(input.id, key)));
            if let Some((key, wanted)) = wanted.filter(|(_, wanted)| *wanted != scope.number) {
                let partitioner = scope.layout.partitioners[input.id];
                return scope.reject(format_args!(
                    "its key {} belongs into partition {wanted}, where its partners are; its producer does not partition \
                     by {partitioner}, so set the topic's `flowstone.key.partitioner`, or read it through `.shuffle()`",
                    key::shown(key)
                ));
            }
        }
        let decoders = &self.code.decoders[input.id];
        let decode = |scope: &mut Scope| {
            decoders.iter().try_for_each(|decoder| scope.attempt(&(), |scope| decoder(scope, raw)).map(drop))
        };
        if plan.time == TimeSource::RecordTimestamp && plan.is_timed {
            return scope.stamped(input.id, raw.timestamp, decode);
        }
        scope.moment = Moment::of_result(raw.timestamp.clamp(NO_TIME, i64::MAX / 2), Standing::Firm);
        decode(scope)
    }

    /// Gives the operators their time, and returns how many pieces of work they did.
    fn tick(&mut self, bytes_max: usize) -> Result<usize> {
        let mut pieces = 0;
        while let Some((id, tick)) = self.first_due()
            && pieces < RUN_PIECES_MAX
            && self.changed_bytes() < bytes_max
        {
            let written = self.changed_bytes();
            self.scope.begin_piece();
            self.scope.with_any(id, |operator, scope| operator.tick(scope, tick))?;
            if let Some(rest) = self.scope.with_any(id, |operator, _| operator.after_tick()) {
                rest(&mut self.scope)?;
            }
            self.has_changes |= self.changed_bytes() != written || self.scope.calls.values > 0;
            pieces += 1;
        }
        Ok(pieces)
    }

    /// Returns the first operator that has work, and notes the time if none has.
    ///
    /// None has work while async calls hold values, which may be older than its time.
    fn first_due(&mut self) -> Option<(OperatorId, Tick)> {
        if self.scope.calls.values > 0 {
            return None;
        }
        self.follow_clock();
        let Scope { layout, timeline, operators, now, .. } = &mut self.scope;
        let caught_up = |timeline: &Timeline, id: OperatorId| {
            timeline.earliest(&layout.plan.operators[id].awaits, |input| layout.plan.inputs[input].is_ahead()).caught_up
        };
        let due = layout.stages[self.id.stage].operators.iter().find_map(|&id| {
            let (plan, operator) = (&layout.plan.operators[id], operators[id].as_mut()?);
            let Times { firm, provisional, .. } = timeline.of(&plan.clocks);
            let table = Times { caught_up: caught_up(timeline, id), ..timeline.of(&plan.awaits) };
            let needed = plan.lookups.iter().map(|lookup| timeline.needs[*lookup]).fold(Times::ENDLESS.firm, i64::min);
            let tick = Tick { time: provisional, firm, now: *now, table, needed };
            if operator.is_due(tick) {
                return Some((id, tick));
            }
            (timeline.holds[id], timeline.needs[id]) = operator.holds(tick)?;
            None
        });
        self.due = due.map(|(id, _)| id);
        if due.is_none() {
            self.marks.settle(timeline);
            for input in &mut self.inputs {
                input.free_to = layout.plan.inputs[input.id].waits_for.map_or(i64::MAX, |id| caught_up(timeline, id));
            }
        }
        due
    }

    /// Moves the times of the sources that depend on the clock. No async call may hold a value.
    fn follow_clock(&mut self) {
        let Scope { layout, timeline, now, .. } = &mut self.scope;
        for input in &mut self.inputs {
            if layout.plan.inputs[input.id].time == TimeSource::Processing {
                timeline.pass(input.id, *now);
            }
            if input.lag() == 0 {
                timeline.presume_jump(input.id, *now);
            }
            let offset = input.position().offset;
            if let Some((_, asked_at)) = input.goal.take_if(|(end, _)| offset >= *end) {
                timeline.inputs[input.id].caught_up = asked_at;
            }
            if self.is_ending && input.lag() == 0 && !layout.plan.inputs[input.id].is_shuffle() {
                timeline.inputs[input.id] = Times::END;
            }
        }
    }

    /// Returns about how much memory waits for the commit.
    pub(crate) fn changed_bytes(&self) -> usize {
        let operators = self.scope.operators.iter().flatten().map(|operator| operator.changed_bytes());
        // Without a store, records can only have added to sums before a shuffle, which keep little of them.
        let added = if self.changelogs.is_empty() { self.taken_bytes / 4 } else { self.taken_bytes };
        operators.sum::<usize>() + self.scope.outbox.bytes() + added
    }

    pub(crate) fn urgency(&self, now: i64) -> Urgency {
        if self.has_changes || self.marks.is_due(now) {
            Urgency::Soon
        } else if self.inputs.iter().any(|input| input.position().offset != input.committed.offset) {
            Urgency::Sometime
        } else {
            Urgency::Nothing
        }
    }

    /// Returns whether marks were read since the last commit. Brokers count them as lag until the next one.
    pub(crate) fn has_read_marks(&self) -> bool {
        self.has_read_marks
    }

    /// Returns whether the task's time has moved since it was last sent into the shuffles.
    pub(crate) fn has_new_time(&self) -> bool {
        self.marks.is_due(i64::MAX)
    }

    /// Makes the next commit send the task's time, however recent the last one was.
    pub(crate) fn hurry_time(&mut self) {
        self.marks.hurry();
    }

    /// Waits for the async calls, and returns what the transaction has to write. The task must get no other call until
    /// [`committed`](Self::committed).
    pub(crate) fn poll_seal(&mut self, now: i64, context: &mut Context<'_>) -> Poll<Result<Commit>> {
        let sealed = self.guarded(now, |task| {
            task.poll_calls(context)?;
            for id in task.operators() {
                if task.scope.calls.values > 0 {
                    return Ok(None);
                }
                task.scope.with_any(id, |operator, scope| operator.before_commit(scope))?;
                task.poll_calls(context)?;
            }
            if task.scope.calls.values > 0 {
                return Ok(None);
            }
            task.marks.send(&mut task.scope);
            task.seal().map(Some)
        });
        sealed.transpose().map_or(Poll::Pending, Poll::Ready)
    }

    fn seal(&mut self) -> Result<Commit> {
        let layout = self.scope.layout.clone();
        let (mut changes, mut ledger) = (Vec::new(), Vec::new());
        for changelog in &self.changelogs {
            let sealed = self.scope.with_any(changelog.operator, |operator, _| {
                operator.seal().map(|state| state.and_then(State::take_changes))
            })?;
            let (commits, entries) = sealed.unwrap_or_default();
            if let Some(store) = layout.plan.operators[changelog.operator].store.as_ref().filter(|_| commits > 0) {
                ledger.push(StoreRecord { commits: Some(commits) }.encode(&store.name));
            }
            if is_injected(Bug::StateBeforeCommit) {
                changelog.local().write(&entries)?;
            }
            changes.push(entries);
        }
        self.late += std::mem::take(&mut self.scope.late);
        for (index, input) in self.inputs.iter().enumerate() {
            let (plan, Cursor { offset, leader_epoch }) = (&layout.plan.inputs[input.id], input.position());
            let (topic, times) = (&plan.topic, self.scope.timeline.inputs[input.id]);
            let mut record = InputRecord {
                topic_id: layout.topic_id(topic).to_owned(),
                offset,
                leader_epoch,
                time: times.firm,
                provisional: Some(times.provisional).filter(|time| *time > times.firm),
                jump: self.scope.timeline.jumps[input.id],
                silent_since: (plan.is_timed && !plan.is_shuffle()).then_some(input.silent_since),
                late: if index == 0 { self.late } else { 0 },
                hot_key: input.keys.hot.clone(),
                ..InputRecord::default()
            };
            input.writers.write_to(&mut record);
            ledger.push(record.encode(topic));
        }
        let positions = self.inputs.iter().map(Input::position).collect();
        Ok(Commit { outbox: std::mem::take(&mut self.scope.outbox), changes, ledger, positions })
    }

    /// Stores the changes of a committed transaction. `last_offsets` has the offset of the last record that went into
    /// each changelog, if there was one and it is known.
    pub(crate) fn committed(&mut self, commit: Commit, last_offsets: &[Option<i64>]) -> Result<()> {
        drop(commit.outbox);
        for ((changelog, changes), last) in self.changelogs.iter_mut().zip(commit.changes).zip(last_offsets) {
            if !changes.is_empty() {
                changelog.committed(changes, *last)?;
            }
        }
        self.inputs.iter_mut().zip(commit.positions).for_each(|(input, position)| input.committed = position);
        (self.has_changes, self.has_read_marks, self.taken_bytes) = (false, false, 0);
        Ok(())
    }
}

/// Tells the log if a query would look for the record's key in another task.
fn note_misplaced(scope: &mut Scope, input: InputId, raw: Raw<'_>) {
    if let Some(key) = raw.key.filter(|key| scope.layout.partition_for(input, key) != scope.number) {
        scope.note(super::Notice::Misplaced, |scope| {
            format!(
                "with several processes, queries fail for key {}: its producer does not partition by {}. Set the topic's \
                 `flowstone.key.partitioner`, or read it through `.shuffle()`",
                key::shown(key),
                scope.layout.partitioners[input]
            )
        });
    }
}

/// Returns the time by which a record takes its turn.
#[inline]
fn time_of(input: &plan::Input, raw: Raw<'_>) -> i64 {
    match input {
        _ if input.goes_first => i64::MIN,
        _ if input.is_shuffle() => shuffle::time(raw),
        _ => raw.timestamp,
    }
}
