//! Looks the records of a stream up in a table, each as of its time.
//!
//! A record *waits* until the table has caught up with it, and is then *told*: its result is passed on.
//! It is kept for the app's history after
//! that, so that a change of the table from before its time can correct its result. Records are kept in pages, in the
//! order of their arrival: that costs no entry for each record, and a correction reads only the pages from its time on.
//!
//! A lookup of the newest value keeps no record that has been told, but [what it has found](findings) for a tentative one.

mod findings;
mod page;

use std::collections::VecDeque;
use std::sync::Arc;

use super::table::Getter;
use crate::engine::injected_bugs::{Bug, is_injected};
use crate::engine::{AsOf, HashMap, Moment, Notice, Operator, Outlet, Scope, Standing, State, Tick, Times, result_id};
use crate::error::Result;
use crate::key::{self, Key};
use crate::layout::Layout;
use crate::plan::{Clock, OperatorId, Run};
use crate::timestamp::millis;
use crate::topic::{Data, Value, message_pack};

use findings::Findings;
pub(crate) use page::is_waiting;
use page::{Kept, OpenPage, Page};

pub(crate) type Finder<V, T, U> = Arc<dyn Fn(V, Option<&T>) -> U + Send + Sync>;

/// What all tasks share of a lookup.
pub(crate) struct Steps<K, V, T, U> {
    pub(crate) get: Getter<K, T>,
    pub(crate) f: Finder<V, T, U>,
    pub(crate) out: Arc<Outlet<K, U>>,
    /// Whether the table has changes that time brings about, such as the results of windows.
    pub(crate) is_table_held_back: bool,
}

/// Which value of its key a record gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    AtTime,
    Newest,
}

pub(crate) struct Lookup<K, V, T, U> {
    id: OperatorId,
    wanted: Wanted,
    steps: Arc<Steps<K, V, T, U>>,
    history: i64,
    /// Whether the table can be behind the stream, although the task has read all that it knows of.
    waits: bool,
    /// Whether the app reads up to an end.
    is_once: bool,
    state: State,
    told: VecDeque<Page>,
    waiting: VecDeque<Page>,
    /// How many records of the first waiting page have been told. Only an app that recovers nothing stops within a page.
    told_of_first: usize,
    /// The newest records. Their results have been passed on, unless `waits` is set or an older page still waits.
    open: OpenPage,
    /// The latest time for which the table has been asked.
    told_to: i64,
    /// The latest such time of a record that is no longer kept.
    dropped_to: i64,
    /// The keys that have changed at a time up to `told_to`, each with its [`AsOf::known`] from before.
    disturbed: HashMap<Vec<u8>, (u64, i64)>,
    findings: Findings,
    /// The key and the value of the current record.
    buffer: Vec<u8>,
}

impl<K: Key, V, T, U: Value> Steps<K, V, T, U> {
    /// Passes on a value with what its key has in the table.
    #[inline]
    pub(crate) fn tell(&self, scope: &mut Scope, key: K, value: V, as_of: Option<AsOf>) -> Result<()> {
        let step = scope.step;
        scope.as_of = as_of.filter(|_| !is_injected(Bug::LookupTakesNewest));
        let found = (self.get)(scope, &key);
        (scope.as_of, scope.step) = (None, step);
        self.pass_on(scope, key, value, found?)
    }

    #[inline]
    fn pass_on(&self, scope: &mut Scope, key: K, value: V, found: Option<T>) -> Result<()> {
        let step = scope.step;
        self.out.push(scope, key, (self.f)(value, found.as_ref()))?;
        scope.step = step;
        Ok(())
    }
}

impl<K: Key, V: Data, T: Value, U: Value> Lookup<K, V, T, U> {
    pub(crate) fn open(
        state: State,
        layout: &Layout,
        id: OperatorId,
        steps: Arc<Steps<K, V, T, U>>,
        wanted: Wanted,
    ) -> Result<Self> {
        let (plan, pages) = (&layout.plan, Page::all(&state)?);
        let can_lag = |clock: &Clock| !plan.inputs[clock.input].is_ahead() || !clock.lookups.is_empty();
        let (told, waiting): (VecDeque<_>, _) = pages.into_iter().partition(|page| page.is_told);
        Ok(Self {
            id,
            wanted,
            history: millis(plan.settings.lookup_history),
            waits: (steps.is_table_held_back && wanted == Wanted::AtTime)
                || plan.operators[id].awaits.iter().any(can_lag)
                    && plan.inputs.iter().all(|it| it.waits_for != Some(id)),
            is_once: plan.run == Run::Once,
            steps,
            findings: Findings::open(&state)?,
            state,
            told_to: told.iter().map(|page| page.latest).max().unwrap_or(i64::MIN),
            dropped_to: i64::MIN,
            told,
            waiting,
            told_of_first: 0,
            open: OpenPage::default(),
            disturbed: HashMap::default(),
            buffer: Vec::new(),
        })
    }

    /// Returns the time for which a record asks the table: its own, but no earlier than the table is sure to remember.
    fn asks_for(&self, moment: Moment) -> i64 {
        moment.time.max(moment.seen - self.history)
    }

    fn as_of(&self, time: i64, known: Option<(u64, i64)>) -> Option<AsOf> {
        (self.wanted == Wanted::AtTime).then_some(AsOf { time, known })
    }

    pub(crate) fn add(&mut self, scope: &mut Scope, key: K, value: V) -> Result<()> {
        let waits = self.waits || self.first_waiting().is_some();
        if self.wanted == Wanted::Newest && !waits {
            return self.tell_newest(scope, key, value);
        }
        let (mut buffer, time) = (std::mem::take(&mut self.buffer), self.asks_for(scope.moment));
        buffer.clear();
        key.encode(&mut buffer);
        let key_bytes = buffer.len();
        if !self.disturbed.is_empty() && self.disturbed.contains_key(&buffer) {
            self.correct(scope)?;
        }
        if let Err(error) = (message_pack().encode)(&value, &mut buffer) {
            scope.note(Notice::Uncorrected, |scope| {
                format!("{} cannot be kept for a correction: {error}", scope.place())
            });
            return self.steps.tell(scope, key, value, self.as_of(time, None));
        }
        let (bytes, Moment { standing, .. }) = (buffer.split_at(key_bytes), scope.moment);
        let id = standing.id().unwrap_or_else(|| result_id(self.state.name(), &buffer, &[scope.moment.time]));
        let standing = if self.wanted == Wanted::AtTime { standing.with_id(id) } else { standing };
        let moment = Moment { standing, ..scope.moment };
        self.open.add(scope, self.id, (moment, time), bytes, waits);
        self.buffer = buffer;
        if self.open.is_full() {
            self.store_open()?;
        }
        if waits {
            return Ok(());
        }
        self.told_to = self.told_to.max(time);
        scope.at(moment, |scope| self.steps.tell(scope, key, value, Some(AsOf { time, known: None })))
    }

    #[inline]
    fn tell_newest(&mut self, scope: &mut Scope, key: K, value: V) -> Result<()> {
        let (moment, step) = (scope.moment, scope.step);
        if moment.standing == Standing::Firm {
            return self.steps.tell(scope, key, value, None);
        }
        // A value that cannot be encoded is found by its id.
        let mut bytes = Vec::new();
        let _ = (message_pack().encode)(&value, &mut bytes);
        let (own_key, is_withdrawal) = (key::bytes_of(&key), moment.standing.is_withdrawal());
        let name = findings::name(moment, &own_key, &bytes);
        if moment.standing.corrects() && self.findings.is_erased(&mut self.state, &name)? {
            scope.late += u64::from(is_withdrawal);
            scope.note(Notice::Uncorrected, |_| "a result is not corrected, because its row was erased".to_owned());
            return Ok(());
        }
        let earlier = if is_withdrawal { findings::take(&mut self.state, &name)? } else { None };
        if is_withdrawal && earlier.is_none() {
            scope.miss_withdrawal();
        }
        scope.found = Some(earlier.unwrap_or_default());
        let row = (self.steps.get)(scope, &key);
        let found = scope.found.take().unwrap_or_default();
        scope.step = step;
        if !is_withdrawal {
            self.findings.keep(&mut self.state, name, &own_key, found)?;
        }
        self.steps.pass_on(scope, key, value, row?)
    }

    /// Returns the time before which no withdrawal can come, or still waits.
    fn withdraws_from(&self, tick: Tick) -> i64 {
        self.waiting.iter().chain(self.open.page()).map(|page| page.least_seen).fold(tick.firm, i64::min)
    }

    fn store_open(&mut self) -> Result<()> {
        match self.open.store(&mut self.state)? {
            Some(page) if page.is_told => self.told.push_back(page),
            Some(page) => self.waiting.push_back(page),
            None => {}
        }
        Ok(())
    }

    /// Notes that an erasure has changed a key of the table. What was found for it goes with the next commit.
    pub(crate) fn erase(&mut self, key: &K) {
        self.findings.note_erasure(&key::bytes_of(key), self.state.next_id());
    }

    /// Notes that a key has just changed in a store of the table.
    pub(crate) fn disturb(&mut self, scope: &mut Scope, key: &K) {
        let time = scope.moment.time;
        if time > self.told_to || is_injected(Bug::LookupIsNotCorrected) {
            return;
        }
        let (bytes, history) = (key::bytes_of(key), self.history);
        if time < self.corrects_from(scope) || time <= self.dropped_to {
            scope.note(Notice::Uncorrected, |scope| {
                format!(
                    "{} changes key {} of the table at {time}. Lookups that are over {history} ms old stay as they \
                     are; raise `lookup_history` if the table is often that far behind",
                    scope.place(),
                    key::shown(&bytes)
                )
            });
        }
        let known = self.disturbed.entry(bytes).or_insert((scope.changes - 1, time));
        known.1 = known.1.min(time);
        scope.timeline.needs[self.id] = i64::MIN / 2;
    }

    /// Returns the earliest time for which later steps still take a correction.
    fn corrects_from(&self, scope: &Scope) -> i64 {
        scope.timeline.of(&scope.layout.plan.operators[self.id].clocks).firm - self.history
    }

    /// Corrects the results of the records that were told before their key was disturbed.
    fn correct(&mut self, scope: &mut Scope) -> Result<()> {
        let disturbed = std::mem::take(&mut self.disturbed);
        let Some(earliest) = disturbed.values().map(|(_, time)| *time).min() else { return Ok(()) };
        let from = earliest.max(self.corrects_from(scope));
        self.store_open()?;
        let mut affected: Vec<Kept> = Vec::new();
        for page in self.told.iter().filter(|page| page.latest >= from) {
            let wanted = |key: &[u8], moment| {
                disturbed.get(key).is_some_and(|(_, time)| self.asks_for(moment) >= from.max(*time))
            };
            for kept in page.read(&self.state, scope, wanted)? {
                match kept.moment.standing.is_withdrawal() {
                    true => drop(kept.withdraws(&affected).map(|at| affected.remove(at))),
                    false => affected.push(kept),
                }
            }
        }
        for kept in affected {
            // An earlier version of the app may have kept records of another type.
            if let Err(error) = (message_pack::<V>().decode)(&kept.value) {
                scope.note(Notice::Uncorrected, |_| format!("a record that was kept cannot be decoded: {error}"));
                continue;
            }
            let (known, id) = (disturbed.get(&kept.key).copied(), kept.moment.standing.id().unwrap_or_default());
            self.tell_kept(scope, &kept, Standing::Withdrawal(id), known)?;
            self.tell_kept(scope, &kept, Standing::Correction(id), None)?;
        }
        Ok(())
    }

    fn tell_kept(
        &mut self,
        scope: &mut Scope,
        kept: &Kept,
        standing: Standing,
        known: Option<(u64, i64)>,
    ) -> Result<()> {
        let (moment, as_of) = (Moment { standing, ..kept.moment }, self.as_of(self.asks_for(kept.moment), known));
        let decoded = K::decode(&kept.key).and_then(|key| Ok((key, (message_pack().decode)(&kept.value)?)));
        scope.for_record(kept.origin.clone(), |scope| {
            scope.own_headers.clone_from(&kept.headers);
            scope.at(moment, |scope| match decoded {
                Ok((key, value)) if as_of.is_none() => {
                    scope.attempt(&kept.key, |scope| self.tell_newest(scope, key, value)).map(drop)
                }
                Ok((key, value)) => {
                    scope.attempt(&kept.key, |scope| self.steps.tell(scope, key, value, as_of)).map(drop)
                }
                // The withdrawal before it has logged the error.
                Err(_) if matches!(standing, Standing::Correction(_)) => Ok(()),
                Err(error) => scope.reject(format_args!("it was kept for a lookup, and cannot be decoded: {error}")),
            })
        })
    }

    /// Returns whether the table has all changes up to the records of a page, as far as that can be known.
    ///
    /// Changes that are held back come only with the table's time. A recent record need not wait for that, since they
    /// will come while it can be corrected. In a replay, the stream would be far ahead by then.
    fn is_ready(&self, page: &Page, Tick { table, now, .. }: Tick) -> bool {
        if self.wanted == Wanted::Newest {
            return table.caught_up >= page.arrived;
        }
        let is_recent = now - self.history / 2 <= page.latest && page.latest <= table.provisional + self.history / 2;
        let has_results = !self.steps.is_table_held_back || table.provisional > page.latest || is_recent;
        table.caught_up >= page.arrived.min(page.latest + 1) && has_results || table.firm - self.history > page.latest
    }

    fn first_waiting(&self) -> Option<&Page> {
        self.waiting.front().or(self.open.page().filter(|page| !page.is_told))
    }

    fn tell_waiting(&mut self, scope: &mut Scope) -> Result<()> {
        if self.waiting.is_empty() {
            self.store_open()?;
        }
        let Some(mut page) = self.waiting.pop_front() else { return Ok(()) };
        let may_stop = self.wanted == Wanted::Newest && scope.layout.plan.run != Run::Stored;
        let records = page.read(&self.state, scope, |_, _| true)?;
        for (index, kept) in records.into_iter().enumerate().skip(std::mem::take(&mut self.told_of_first)) {
            if may_stop && scope.is_piece_full() {
                self.told_of_first = index;
                self.waiting.push_front(page);
                return Ok(());
            }
            self.tell_kept(scope, &kept, kept.moment.standing, None)?;
        }
        if self.wanted == Wanted::Newest {
            return page.remove(&mut self.state);
        }
        page.mark_told(&mut self.state);
        self.told_to = self.told_to.max(page.latest);
        self.told.push_back(page);
        if self.waiting.is_empty() {
            // The next record may be told at once, and must not join records that wait.
            self.store_open()?;
        }
        Ok(())
    }

    /// Returns whether the oldest page can go. A quiet partition of the stream does not keep it.
    fn has_old_page(&self, tick: Tick) -> bool {
        self.told.front().is_some_and(|page| {
            page.latest < tick.firm - self.history
                || page.latest < tick.time - self.history && page.arrived < tick.now - self.history
        })
    }
}

impl<K: Key, V: Data, T: Value, U: Value> Operator for Lookup<K, V, T, U> {
    fn is_due(&mut self, tick: Tick) -> bool {
        if self.is_once && self.waits && Times::is_end(tick.table.caught_up) {
            // The table is complete. A page that is open keeps later records behind its own.
            self.waits = false;
        }
        !self.disturbed.is_empty()
            || self.first_waiting().is_some_and(|page| self.is_ready(page, tick))
            || self.has_old_page(tick)
            || self.findings.has_any_before(tick.firm) && self.findings.has_any_before(self.withdraws_from(tick))
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        self.correct(scope)?;
        if self.first_waiting().is_some_and(|page| self.is_ready(page, tick)) {
            return self.tell_waiting(scope);
        }
        if self.has_old_page(tick)
            && let Some(page) = self.told.pop_front()
        {
            self.dropped_to = self.dropped_to.max(page.latest);
            page.remove(&mut self.state)?;
        }
        let from = self.withdraws_from(tick);
        if self.findings.has_any_before(from) {
            self.findings.forget_some(&mut self.state, from)?;
        }
        Ok(())
    }

    fn holds(&self, tick: Tick) -> Option<(Times, i64)> {
        let waiting = self.waiting.iter().chain(self.open.page().filter(|page| !page.is_told));
        let of_page =
            |page: &Page| Times { firm: page.least_seen, provisional: page.least_seen, caught_up: page.arrived - 1 };
        let held = waiting.map(of_page).fold(Times::ENDLESS, Times::min);
        // In a run with an end, time moves only once.
        let held = if self.is_once && held != Times::ENDLESS { Times::NONE } else { held };
        Some((held, tick.firm.min(held.firm) - self.history))
    }

    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        self.correct(scope)
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.findings.apply_erasures(&mut self.state)?;
        self.store_open()?;
        Ok(Some(&mut self.state))
    }

    fn changed_bytes(&self) -> usize {
        self.state.changed_bytes() + self.open.bytes() + self.disturbed.len() * 128
    }
}
