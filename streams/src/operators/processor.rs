//! Runs a user's [`Processor`] with the state and the timers of each key.
//!
//! A timer may fire before the firm time has reached it. The key's state from before is then saved. If a record arrives
//! that belongs before the timer, the timer's results are withdrawn, and the key goes on from the saved state.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::pairs::Paired;
use crate::engine::injected_bugs::{Bug, is_injected};
use crate::engine::{
    Entry, Keyed, Moment, Operator, Outlet, Queue, Scope, Standing, State, Tick, Timer, catching, limit, result_id, tag,
};
use crate::error::{BoxError, Result};
use crate::key;
use crate::processor::{Context, Processor};
use crate::timestamp::Timestamp;
use crate::topic::message_pack;

/// Most timers of a key that fire before one of its records, and most that fire with it. A tick fires any further ones.
const TIMERS_WITH_RECORD_MAX: usize = 1024;
/// Most saved states that one tick looks at.
const PIECE: usize = limit(1024, 2);
const EVENT: usize = Timer::Event as usize;

pub(crate) struct Processing<P: Processor> {
    processor: Arc<P>,
    keyed: Keyed<P::Key, P::State>,
    /// The keys that have a [`Saved`] state, each no later than that can go.
    saved: Queue,
    out: Arc<Outlet<P::Key, P::Out>>,
}

/// A key's state and timers from before a tentative timer, and the time of the last timer that has fired since.
#[derive(Serialize, Deserialize)]
struct Saved<S>(Option<(S,)>, [Option<i64>; 2], i64);

/// What one call of the processor has emitted, or why it has failed.
struct Outcome<P: Processor> {
    key: P::Key,
    moment: Moment,
    is_timer: bool,
    result: Result<Vec<P::Out>, BoxError>,
}

fn saved_key(key: &[u8]) -> Vec<u8> {
    [&[tag::EXTRA], key].concat()
}

fn saved_state<P: Processor>(saved: &Queue, state: &State, key: &[u8]) -> Result<Option<Saved<P::State>>> {
    let bytes = if saved.is_empty() { None } else { state.get(&saved_key(key))? };
    bytes.map(|bytes| state.decode(message_pack(), key, &bytes)).transpose()
}

/// Queues a key whose saved state can go at `time`. It may be queued already: an entry outlives a state that a record
/// has removed.
fn forget_at(saved: &mut Queue, state: &mut State, time: i64, key: &[u8]) -> Result<()> {
    let entry = saved.key(time, key);
    if state.get(&entry)?.is_none() {
        saved.put(state, entry, Vec::new());
    }
    Ok(())
}

/// Calls the processor for one key. With dead letters the app goes on after a failure, so then the key's state and
/// timers are put back.
fn call<P: Processor>(
    scope: &Scope,
    key: &P::Key,
    entry: &mut Entry<P::State>,
    (moment, earliest_wake): (Moment, i64),
    work: impl FnOnce(&mut Context<'_, P>) -> Result<(), BoxError>,
) -> Option<Outcome<P>> {
    let before = scope.layout.plan.settings.dead_letters.is_some().then(|| entry.value.clone());
    let (time, now, due, state) = (Timestamp(moment.time), scope.now, entry.due, &mut entry.value);
    let mut context = Context { key, time, state, out: Vec::new(), due, now, earliest_wake };
    let result =
        catching(scope.is_guarded, || work(&mut context).and_then(|()| scope.check_size(key, context.state.as_ref())));
    let Context { out, due, .. } = context;
    match (&result, before) {
        (Ok(()), _) => entry.due = due,
        (Err(_), before) => entry.value = before.flatten(),
    }
    (result.is_err() || !out.is_empty()).then(|| Outcome {
        key: key.clone(),
        moment,
        is_timer: false,
        result: result.map(|()| out),
    })
}

/// Calls the processor for a timer of this time. It can set only a later one, so that time gets on.
fn wake<P: Processor>(
    processor: &P,
    scope: &Scope,
    key: &P::Key,
    entry: &mut Entry<P::State>,
    moment: Moment,
) -> Option<Outcome<P>> {
    call(scope, key, entry, (moment, moment.time + 1), |at| processor.timer(at))
        .map(|outcome| Outcome { is_timer: true, ..outcome })
}

/// Puts a key back to where it was before its timers after `seen` fired, and returns the withdrawals of their results.
/// The results were not kept, so the timers run again.
fn go_back<P: Processor>(
    (processor, scope): (&P, &Scope),
    (key, id): (&P::Key, impl Fn(i64) -> u64),
    Saved(value, due, last): Saved<P::State>,
    seen: i64,
    entry: &mut Entry<P::State>,
) -> Vec<Outcome<P>> {
    *entry = Entry { value: value.map(|(value,)| value), due };
    while let Some(due) = entry.due[EVENT].take_if(|due| *due <= seen) {
        wake(processor, scope, key, entry, Moment::of_result(due, Standing::Firm));
    }
    let (mut later, mut withdrawals) = (Entry { value: entry.value.clone(), due: entry.due }, Vec::new());
    while let Some(due) = later.due[EVENT].take_if(|due| *due <= last) {
        let moment = Moment::of_result(due, Standing::Withdrawal(id(due)));
        withdrawals.extend(wake(processor, scope, key, &mut later, moment).filter(|outcome| outcome.result.is_ok()));
    }
    withdrawals
}

impl<P: Processor> Processing<P> {
    pub(crate) fn open(state: State, processor: Arc<P>, out: Arc<Outlet<P::Key, P::Out>>) -> Result<Self> {
        Ok(Self { processor, saved: Queue::open(&state, tag::HELD)?, keyed: Keyed::open(state)?, out })
    }

    /// Handles a record. If the key's timer is due by the time of the record's own partition, it fires first. So their
    /// order does not depend on when the other partitions get that far.
    ///
    /// A timer that the record sets before that time fires at once. Its results are as late as a record of its time would
    /// be. From a tick they would count as on time, although a later step may have closed their window.
    pub(crate) fn record(&mut self, scope: &mut Scope, key: &P::Key, value: Paired<P::In>) -> Result<()> {
        let (processor, moment, mut outcomes) = (&*self.processor, scope.moment.firm(), Vec::new());
        let bytes = if self.saved.is_empty() { Vec::new() } else { key::bytes_of(key) };
        self.keyed.update(key, |entry, state| {
            if let Some(saved) = saved_state::<P>(&self.saved, state, &bytes)? {
                state.remove(saved_key(&bytes));
                if saved.2 > moment.seen && !is_injected(Bug::TimerIsNotUndone) {
                    let id = |due| result_id(state.name(), &bytes, &[due]);
                    outcomes = go_back((processor, scope), (key, id), saved, moment.seen, entry);
                }
            }
            for _ in 0..TIMERS_WITH_RECORD_MAX {
                let Some(due) = entry.due[EVENT].take_if(|due| *due <= moment.seen) else { break };
                outcomes.extend(wake(processor, scope, key, entry, Moment::of_result(due, Standing::Firm)));
            }
            outcomes.extend(call(scope, key, entry, (moment, 0), |at| match value {
                Paired::New(value) => processor.record(at, value),
                Paired::Replaced(earlier, value) => processor.correct(at, earlier, value),
            }));
            for _ in 0..TIMERS_WITH_RECORD_MAX {
                let Some(due) = entry.due[EVENT].take_if(|due| *due < moment.seen) else { break };
                outcomes.extend(wake(processor, scope, key, entry, Moment { time: due, ..moment }));
            }
            Ok(())
        })?;
        self.tell(scope, outcomes)
    }

    fn tell(&self, scope: &mut Scope, outcomes: Vec<Outcome<P>>) -> Result<()> {
        let step = scope.step;
        for Outcome { key, moment, is_timer, result } in outcomes {
            scope.step = step;
            scope.at(moment, |scope| match result {
                // Whether a timer fires with a record depends on speed, so its results never get that record's headers.
                Ok(values) if is_timer => scope.for_record(None, |scope| {
                    values.into_iter().try_for_each(|value| self.out.push(scope, key.clone(), value))
                }),
                Ok(values) => values.into_iter().try_for_each(|value| self.out.push(scope, key.clone(), value)),
                // The record with which a timer fires is not to blame for it.
                Err(error) if is_timer => {
                    scope.for_record(None, |scope| scope.reject_with_key(&|| key::bytes_of(&key), error))
                }
                Err(error) => scope.reject_with_key(&|| key::bytes_of(&key), error),
            })?;
        }
        Ok(())
    }

    /// Removes some of the saved states whose timers the firm time has reached.
    fn forget_some(&mut self, firm: i64) -> Result<()> {
        let state = self.keyed.state();
        for (_, key, _) in self.saved.take(state, firm, PIECE)? {
            let saved =
                state.get(&saved_key(&key))?.map(|bytes| state.decode(message_pack(), &key, &bytes)).transpose()?;
            match saved {
                Some(Saved::<P::State>(.., last)) if last > firm => forget_at(&mut self.saved, state, last, &key)?,
                Some(_) => state.remove(saved_key(&key)),
                None => {}
            }
        }
        Ok(())
    }
}

impl<P: Processor> Operator for Processing<P> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.saved.first() <= tick.firm || self.keyed.is_due(tick)
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        if self.saved.first() <= tick.firm {
            return self.forget_some(tick.firm);
        }
        let mut outcomes = Vec::new();
        self.keyed.fire(tick, |key, timer, due, entry, state| {
            let bytes = key::bytes_of(key);
            let saved = saved_state::<P>(&self.saved, state, &bytes)?;
            let moment = if timer == Timer::Clock {
                // What the clock's timer does cannot be repeated, so there is no way back behind it.
                if saved.is_some() {
                    state.remove(saved_key(&bytes));
                }
                Moment::of_result(due.max(tick.time), Standing::Firm)
            } else if due > tick.firm {
                let is_first = saved.is_none();
                let Saved(value, timers, _) =
                    saved.unwrap_or_else(|| Saved(entry.value.clone().map(|it| (it,)), [Some(due), entry.due[1]], due));
                state.put(
                    saved_key(&bytes),
                    state.encoded(message_pack(), &bytes, &Saved(value, timers, due))?,
                    is_first,
                );
                if is_first {
                    forget_at(&mut self.saved, state, due, &bytes)?;
                }
                Moment::of_result(due, Standing::Tentative(result_id(state.name(), &bytes, &[due])))
            } else {
                Moment::of_result(due, Standing::Firm)
            };
            outcomes.extend(wake(&*self.processor, scope, key, entry, moment));
            Ok(())
        })?;
        self.tell(scope, outcomes)
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.keyed.seal()
    }

    fn changed_bytes(&self) -> usize {
        self.keyed.changed_bytes()
    }
}
