//! Runs a user's [`Processor`] with the state and the timers of each key.

use std::sync::Arc;

use crate::api::{Context, Processor};
use crate::engine::{Entry, Keyed, Moment, Operator, Outlet, Scope, State, Tick, Timer};
use crate::error::{BoxError, Result};
use crate::timestamp::Timestamp;

/// Most timers of a key that fire before one of its records, and most that fire with it. A tick fires any further ones.
const TIMERS_WITH_RECORD_MAX: usize = 1024;

pub(crate) struct Processing<P: Processor> {
    pub(crate) processor: Arc<P>,
    pub(crate) keyed: Keyed<P::Key, P::State>,
    pub(crate) out: Arc<Outlet<P::Key, P::Out>>,
}

/// What one call of the processor has emitted, or why it has failed.
struct Outcome<P: Processor> {
    key: P::Key,
    moment: Moment,
    result: Result<Vec<P::Out>, BoxError>,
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
    let (time, now, due) = (Timestamp(moment.time), scope.now, entry.due);
    let mut context = Context { key, time, state: &mut entry.value, out: Vec::new(), due, now, earliest_wake };
    let result = work(&mut context);
    let Context { out, due, .. } = context;
    match (&result, before) {
        (Ok(()), _) => entry.due = due,
        (Err(_), before) => entry.value = before.flatten(),
    }
    (result.is_err() || !out.is_empty()).then(|| Outcome { key: key.clone(), moment, result: result.map(|()| out) })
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
}

impl<P: Processor> Processing<P> {
    /// Handles a record. If the key's timer is due by the time of the record's own partition, it fires first. So their
    /// order does not depend on when the other partitions get that far.
    ///
    /// A timer that the record sets before that time fires at once. Its results are as late as a record of its time would
    /// be. From a tick they would count as on time, although a later step may have closed their window.
    pub(crate) fn record(&mut self, scope: &mut Scope, key: &P::Key, value: P::In) -> Result<()> {
        let (processor, moment, mut outcomes) = (&*self.processor, scope.moment, Vec::new());
        self.keyed.update(key, |entry, _| {
            for _ in 0..TIMERS_WITH_RECORD_MAX {
                let Some(due) = entry.due[Timer::Event as usize].take_if(|due| *due <= moment.seen) else { break };
                outcomes.extend(wake(processor, scope, key, entry, Moment { time: due, seen: due }));
            }
            outcomes.extend(call(scope, key, entry, (moment, 0), |at| processor.record(at, value)));
            for _ in 0..TIMERS_WITH_RECORD_MAX {
                let Some(due) = entry.due[Timer::Event as usize].take_if(|due| *due < moment.seen) else { break };
                outcomes.extend(wake(processor, scope, key, entry, Moment { time: due, ..moment }));
            }
            Ok(())
        })?;
        self.tell(scope, outcomes)
    }

    fn tell(&self, scope: &mut Scope, outcomes: Vec<Outcome<P>>) -> Result<()> {
        let step = scope.step;
        for Outcome { key, moment, result } in outcomes {
            scope.step = step;
            scope.at(moment, |scope| match result {
                Ok(values) => values.into_iter().try_for_each(|value| self.out.push(scope, key.clone(), value)),
                Err(error) => scope.reject(error),
            })?;
        }
        Ok(())
    }
}

impl<P: Processor> Operator for Processing<P> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.keyed.is_due(tick)
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        let mut outcomes = Vec::new();
        self.keyed.fire(tick, |key, timer, due, entry, _| {
            let time = if timer == Timer::Clock { due.max(tick.time) } else { due };
            outcomes.extend(wake(&*self.processor, scope, key, entry, Moment { time, seen: time }));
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
