//! Joins two streams within a span of time.
//!
//! The records that a key keeps of both sides are one value, so a record costs one lookup and no scan. A record is kept
//! until each of its possible partners would be late. So all records that are not late meet all their partners.

mod side;

use std::sync::Arc;

use crate::engine::{Entry, Keyed, Moment, Operator, Outlet, Scope, Standing, State, Tick, Timer, catching, result_id};
use crate::error::Result;
use crate::key::Key;
use crate::topic::{Data, Value};

use side::{Kept, Notes, Pages, Side};

/// The timer that goes by the firm time. The other one goes by the provisional time.
const FIRM: usize = Timer::Clock as usize;

/// A right record matches a left one from `before` earlier to `after` later, in milliseconds. One of them may
/// be negative; records are then kept as if it were 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) before: i64,
    pub(crate) after: i64,
    pub(crate) grace: i64,
}

impl Span {
    /// Returns how far a record may lie behind its partition: until its window and the grace have passed.
    #[inline]
    pub(crate) fn behind_max(self) -> i64 {
        self.grace + self.after.max(0)
    }

    /// Returns how long a left record waits for a partner. After that, a left join gives its result without one.
    pub(crate) fn waits(self) -> i64 {
        self.behind_max() + 1
    }

    pub(crate) fn keeps_left(self) -> i64 {
        self.after.max(0) + self.behind_max() + 1
    }

    fn keeps_right(self) -> i64 {
        self.before.max(0) + self.behind_max() + 1
    }
}

type Sides<L, R> = (Side<L>, Side<R>);

/// Makes a result of a left record and its partner. Returns `None` if the two do not match, or if an
/// inner join has no partner.
pub(crate) type Joiner<L, R, U> = Arc<dyn Fn(&L, Option<&R>) -> Option<U> + Send + Sync>;

pub(crate) struct Join<K, L, R, U> {
    rules: Rules,
    joiner: Joiner<L, R, U>,
    kept: Keyed<K, Sides<L, R>>,
    /// The latest firm time that the operator has had.
    firm: i64,
    key_bytes: Vec<u8>,
    out: Arc<Outlet<K, U>>,
}

#[derive(Clone, Copy)]
struct Rules {
    span: Span,
    /// Whether a left record without a partner gives a result.
    is_left: bool,
}

/// Collects the results of one key, each with its time and standing.
struct Results<'a, L, R, U> {
    joiner: &'a Joiner<L, R, U>,
    key: &'a [u8],
    found: Vec<(i64, Standing, U)>,
    /// If steps are guarded: time and reason for each left record that has failed without a partner.
    failed: Option<Vec<(i64, String)>>,
}

impl<L, R, U> Results<'_, L, R, U> {
    /// Adds a result. All results of a left record share their id, so that one can correct another.
    #[inline]
    fn add(&mut self, left: &Kept<L>, right: Option<&Kept<R>>, standing: Standing, result: U) {
        let is_firm = standing == Standing::Firm && left.3.0.is_none() && right.is_none_or(|right| right.3.0.is_none());
        let id = || result_id("", self.key, &[left.0, left.3.0.unwrap_or(0) as i64]);
        let (time, standing) =
            (right.map_or(left.0, |it| left.0.max(it.0)), if is_firm { standing } else { standing.with_id(id()) });
        self.found.push((time, standing, result));
    }

    /// Adds the result of a left record without a partner.
    fn add_alone(&mut self, left: &Kept<L>, standing: Standing) {
        let alone = || (self.joiner)(&left.2, None);
        let result = match &mut self.failed {
            Some(failed) => catching(true, || Ok(alone())).map_err(|it| failed.push((left.0, it))).ok().flatten(),
            None => alone(),
        };
        if let Some(result) = result {
            self.add(left, None, standing, result);
        }
    }
}

impl Rules {
    /// Notes a new partner of a left record, or one that is withdrawn.
    #[inline]
    fn count<L, R>(self, left: &mut Kept<L>, right: &Kept<R>, is_withdrawn: bool) {
        match right.3.0 {
            _ if !self.is_left => {}
            None => left.1 = true,
            Some(_) if is_withdrawn => left.3.1 = left.3.1.saturating_sub(1),
            Some(_) => left.3.1 += 1,
        }
    }

    /// Sets the key's timer, or removes its value. The timer waits until both sides have something to drop, so a record
    /// and its partners cost one. Right records also go when the key gets a record, and left ones wait only for so long.
    fn settle<L: Data, R: Data>(self, entry: &mut Entry<Sides<L, R>>) {
        let span = self.span;
        let expires = entry.value.as_ref().and_then(|(left, right)| {
            let left = left.first_to_expire().map(|time| time + span.keeps_left());
            let right = right.first_to_expire().map(|time| time + span.keeps_right());
            let both = left.zip(right).map(|(left, right)| right.clamp(left, left + span.keeps_right()));
            both.or(left).or(right)
        });
        entry.value.take_if(|_| expires.is_none());
        let untold = entry.value.as_ref().filter(|_| self.is_left).and_then(|(left, _)| left.first_untold());
        entry.due = [None; 2];
        match untold {
            Some(time) => entry.due[Timer::Event as usize] = Some(time + span.waits()),
            None => entry.due[FIRM] = expires,
        }
    }
}

/// Returns the current record for a side. For a withdrawal, that is the record which it has taken out.
fn current<T: Data>(side: &mut Side<T>, pages: &mut Pages<'_>, moment: Moment, value: T) -> Result<Option<Kept<T>>> {
    match moment.standing {
        Standing::Withdrawal(id) => side.take(pages, moment.time, id, &value),
        standing => Ok(Some(Kept(moment.time, false, value, Notes(standing.id(), 0, false)))),
    }
}

impl<K: Key, L: Data, R: Data, U: Value> Join<K, L, R, U> {
    pub(crate) fn open(
        state: State,
        (span, is_left): (Span, bool),
        joiner: Joiner<L, R, U>,
        out: Arc<Outlet<K, U>>,
    ) -> Result<Self> {
        let (rules, kept) = (Rules { span, is_left }, Keyed::open(state)?);
        Ok(Self { rules, joiner, kept, firm: i64::MIN / 2, key_bytes: Vec::new(), out })
    }

    pub(crate) fn add_left(&mut self, scope: &mut Scope, key: K, value: L) -> Result<()> {
        let (rules, moment @ Moment { time, standing, .. }) = (self.rules, scope.moment);
        self.add(scope, key, |(left, right), pages, buffer, results| {
            let Some(mut new) = current(left, pages, moment, value)? else { return Ok(false) };
            right.find(pages, (time - rules.span.before, time + rules.span.after), |partner| {
                let Some(result) = (results.joiner)(&new.2, Some(&partner.2)) else { return };
                rules.count(&mut new, partner, false);
                results.add(&new, Some(partner), standing, result);
            })?;
            if new.3.2 {
                results.add_alone(&new, standing);
            }
            if !standing.is_withdrawal() {
                left.has_untold(time);
                left.push(pages, buffer, new)?;
            }
            Ok(true)
        })
    }

    pub(crate) fn add_right(&mut self, scope: &mut Scope, key: K, value: R) -> Result<()> {
        let (rules, moment @ Moment { time, standing, .. }) = (self.rules, scope.moment);
        self.add(scope, key, |(left, right), pages, buffer, results| {
            let Some(new) = current(right, pages, moment, value)? else { return Ok(false) };
            left.find(pages, (time - rules.span.after, time + rules.span.before), |partner| {
                let Some(result) = (results.joiner)(&partner.2, Some(&new.2)) else { return };
                rules.count(partner, &new, standing.is_withdrawal());
                if !standing.is_withdrawal() && std::mem::take(&mut partner.3.2) {
                    results.add_alone(partner, Standing::Withdrawal(0));
                    results.add(partner, Some(&new), Standing::Correction(0), result);
                } else {
                    results.add(partner, Some(&new), standing, result);
                }
            })?;
            match standing.is_withdrawal() {
                true => left.has_untold(time - rules.span.after),
                false => right.push(pages, buffer, new)?,
            }
            Ok(true)
        })
    }

    /// Runs `add` for a record that is not late, and passes on the results. `add` gets the key's sides and a buffer. It
    /// returns false if a withdrawal has not found its record.
    #[inline]
    fn add(
        &mut self,
        scope: &mut Scope,
        key: K,
        add: impl FnOnce(&mut Sides<L, R>, &mut Pages<'_>, &mut Vec<u8>, &mut Results<'_, L, R, U>) -> Result<bool>,
    ) -> Result<()> {
        let (Moment { time, seen, .. }, rules @ Rules { span, .. }) = (scope.moment, self.rules);
        if time + span.behind_max() < seen.max(self.firm) {
            scope.drop_late();
            return Ok(());
        }
        self.key_bytes.clear();
        key.encode(&mut self.key_bytes);
        // Here only a withdrawal has no partner. If that fails, so has the result that it means.
        let failed = scope.is_guarded.then(Vec::new);
        let mut results = Results { joiner: &self.joiner, key: &self.key_bytes, found: Vec::new(), failed };
        let is_done = self.kept.update(&key, |entry, state| {
            let (sides, mut pages) = (
                entry.value.get_or_insert_with(|| (Side::empty(), Side::empty())),
                Pages { state, key: &self.key_bytes },
            );
            sides.1.expire(&mut pages, self.firm - span.keeps_right())?;
            let is_done = add(sides, &mut pages, &mut scope.buffer, &mut results)?;
            rules.settle(entry);
            Ok(is_done)
        })?;
        if !is_done {
            scope.miss_withdrawal();
        }
        let mut found = results.found.into_iter();
        found.try_for_each(|(time, standing, result)| self.out.push_at(scope, time, standing, key.clone(), result))
    }
}

impl<K: Key, L: Data, R: Data, U: Value> Operator for Join<K, L, R, U> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.firm = self.firm.max(tick.firm);
        self.kept.is_due(Tick { now: tick.firm, ..tick })
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        let (rules @ Rules { span, is_left }, mut found) = (self.rules, Vec::new());
        let (told_to, expired_to) = (tick.time - span.waits(), tick.firm - span.keeps_left());
        self.kept.fire(Tick { now: tick.firm, ..tick }, |key, _, _, entry, state| {
            self.key_bytes.clear();
            key.encode(&mut self.key_bytes);
            let mut pages = Pages { state, key: &self.key_bytes };
            let failed = scope.is_guarded.then(Vec::new);
            let mut results = Results { joiner: &self.joiner, key: &self.key_bytes, found: Vec::new(), failed };
            if let Some((left, right)) = &mut entry.value {
                if let Some(first) = left.first_untold().filter(|first| is_left && *first <= told_to) {
                    left.find(&mut pages, (first, told_to), |kept| {
                        if kept.is_untold() {
                            results.add_alone(
                                kept,
                                if kept.0 <= expired_to { Standing::Firm } else { Standing::Tentative(0) },
                            );
                            kept.3.2 = true;
                        }
                    })?;
                    left.3 = told_to;
                }
                left.expire(&mut pages, expired_to)?;
                right.expire(&mut pages, tick.firm - span.keeps_right())?;
            }
            rules.settle(entry);
            found.extend(results.found.into_iter().map(|result| (key.clone(), result)));
            results.failed.into_iter().flatten().try_for_each(|(time, reason)| {
                let moment = Moment::of_result(time, Standing::Firm);
                scope.at(moment, |scope| scope.reject_with_key(&|| self.key_bytes.clone(), reason))
            })
        })?;
        found
            .into_iter()
            .try_for_each(|(key, (time, standing, result))| self.out.push_at(scope, time, standing, key, result))
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.kept.seal()
    }

    fn changed_bytes(&self) -> usize {
        self.kept.changed_bytes()
    }
}
