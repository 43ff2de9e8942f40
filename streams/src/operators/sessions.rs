//! Session windows. A key keeps its open sessions, and a record between two of them joins them.
//!
//! A session that has given its result is *held* in an entry of its own, until each record that could extend it is late.
//! Such a record withdraws its result, and opens it again.

mod query;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::adder::{Adder, Piece};
use crate::engine::{
    Entry, Keyed, Moment, Operator, Outlet, Queue, Scope, Standing, State, Tick, Timer, limit, named, result_id, tag,
};
use crate::error::Result;
use crate::key::{self, Key};
use crate::timestamp::{Timestamp, sortable};
use crate::topic::{Data, message_pack};
use crate::windowed::Windowed;

pub(crate) use query::query;

/// Most held sessions that one tick forgets.
const PIECE: usize = limit(1024, 2);

/// A result of the session, or of a part of it, has been withdrawn.
const REOPENED: u8 = 1;
/// The session's pieces have entries of their own.
const LISTED: u8 = 2;

/// The time of the first record, the time of the last, their sum, and the flags above.
#[derive(Clone, Serialize, Deserialize)]
struct Session<A>(i64, i64, A, #[serde(default, skip_serializing_if = "is_zero")] u8);

/// A piece of a session that may be split: its id if it is tentative, its first and last time, and its sum.
type Listed<A> = (Option<u64>, i64, i64, A);

#[derive(Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) gap: i64,
    pub(crate) grace: i64,
    pub(crate) is_early: bool,
    /// Whether values may be withdrawn.
    pub(crate) lists: bool,
}

pub(crate) struct Sessions<K, V, A> {
    rules: Rules,
    adder: Adder<V, A>,
    /// The sessions of a key are sorted, and at least the gap apart.
    open: Keyed<K, Vec<Session<A>>>,
    /// The keys of the held sessions, by the times of their last records.
    held: Queue,
    /// No held session has a later record.
    held_to: i64,
    /// For early results: the keys that have changed since the last commit.
    changed: Option<BTreeSet<K>>,
    out: Arc<Outlet<K, Windowed<A>>>,
}

fn is_zero(flags: &u8) -> bool {
    *flags == 0
}

fn held_key(key: &[u8], last: i64) -> Vec<u8> {
    named(tag::OWN, key, &sortable(last))
}

/// Returns the held sessions of a key that have a record from `from` to `to`, or one before and one after.
fn held_within<A: Data>(state: &State, key: &[u8], from: i64, to: i64) -> Result<Vec<Session<A>>> {
    let (mut found, mut failure) = (Vec::new(), Ok(()));
    state.visit(&held_key(key, from), &held_key(key, i64::MAX), &mut |_, bytes| {
        match state.decode::<Session<A>>(message_pack(), key, bytes) {
            Ok(session) if session.0 <= to => found.push(session),
            Ok(_) => return false,
            Err(error) => failure = Err(error),
        }
        failure.is_ok()
    })?;
    failure.map(|()| found)
}

fn list<A: Data>(state: &mut State, key: &[u8], piece: &Listed<A>) -> Result<()> {
    let entry = named(tag::EXTRA, key, &[&sortable(piece.1)[..], &state.next_id()].concat());
    state.encoded(message_pack(), key, piece).map(|bytes| state.put(entry, bytes, true))
}

/// Returns the entries of a session's pieces, in the order of their times.
fn listed<A>(
    state: &State,
    key: &[u8],
    Session(first, last, _, flags): &Session<A>,
) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let bound = |time| named(tag::EXTRA, key, &sortable(time));
    if flags & LISTED == 0 { Ok(Vec::new()) } else { state.scan(&bound(*first), &bound(last + 1), usize::MAX) }
}

impl Rules {
    /// Puts a session among the others, and joins it with those that are less than the gap away.
    fn insert<V, A>(self, adder: &Adder<V, A>, sessions: &mut Vec<Session<A>>, new: Session<A>) {
        let from = sessions.partition_point(|it| it.1 + self.gap <= new.0);
        let to = sessions.partition_point(|it| it.0 < new.1 + self.gap).max(from);
        let mut joined: Vec<Session<A>> = sessions.drain(from..to).collect();
        joined.insert(joined.partition_point(|it| it.0 <= new.0), new);
        let joined = joined.into_iter().reduce(|Session(first, last, mut sum, flags), later| {
            (adder.merge)(&mut sum, later.2);
            Session(first, last.max(later.1), sum, flags | later.3)
        });
        sessions.splice(from..from, joined);
    }

    fn set_timer<A>(self, entry: &mut Entry<Vec<Session<A>>>) {
        entry.value.take_if(|sessions| sessions.is_empty());
        entry.due[Timer::Event as usize] = entry.value.as_ref().map(|all| all[0].1 + self.gap + self.grace);
    }

    /// Returns the time up to which the last record of a session must lie, so that no record can extend it.
    fn firm_to(self, tick: Tick) -> i64 {
        tick.firm - 2 * self.gap - self.grace
    }

    /// Takes a piece out of its session, which may fall apart. Returns whether it was there.
    fn withdraw<V, A: Data>(
        self,
        (adder, state, key): (&Adder<V, A>, &mut State, &[u8]),
        sessions: &mut Vec<Session<A>>,
        withdrawn: &Listed<A>,
    ) -> Result<bool> {
        let Some(at) = sessions.iter().position(|it| (it.0..=it.1).contains(&withdrawn.1)) else { return Ok(false) };
        let entries = listed(state, key, &sessions[at])?;
        let pieces = entries.iter().map(|(_, bytes)| state.decode(message_pack(), key, bytes));
        let mut pieces: Vec<Listed<A>> = pieces.collect::<Result<_>>()?;
        let bytes = state.encoded(message_pack(), key, withdrawn)?;
        let alike = || pieces.iter().position(|it| (it.0, it.1) == (withdrawn.0, withdrawn.1));
        let Some(found) = entries.iter().position(|(_, theirs)| *theirs == bytes).or_else(alike) else {
            return Ok(false);
        };
        state.remove(entries[found].0.clone());
        pieces.remove(found);
        let flags = sessions.remove(at).3;
        pieces
            .into_iter()
            .for_each(|(_, first, last, sum)| self.insert(adder, sessions, Session(first, last, sum, flags)));
        Ok(true)
    }
}

impl<K: Key, V, A: Data> Sessions<K, V, A> {
    pub(crate) fn open(
        state: State,
        rules: Rules,
        adder: Adder<V, A>,
        out: Arc<Outlet<K, Windowed<A>>>,
    ) -> Result<Self> {
        let (held, held_to) = (Queue::open(&state, tag::HELD)?, state.get_long(&[tag::PROGRESS])?.unwrap_or(i64::MIN));
        let changed = rules.is_early.then(BTreeSet::new);
        Ok(Self { rules, adder, open: Keyed::open(state)?, held, held_to, changed, out })
    }

    /// Returns whether a record lies within a session that is open by the time of the record's partition.
    pub(crate) fn is_within_open(&mut self, key: &K, Moment { time, seen, .. }: Moment) -> Result<bool> {
        let from = seen - self.rules.gap - self.rules.grace + 1;
        let has_it = |session: &Session<A>| session.0 <= time && session.1 >= from;
        if self.open.read(key, |sessions| sessions.is_some_and(|all| all.iter().any(has_it)))? {
            return Ok(true);
        }
        Ok(from <= self.held_to && !held_within::<A>(self.open.state(), &key::bytes_of(key), from, time)?.is_empty())
    }

    pub(crate) fn add(&mut self, scope: &mut Scope, key: K, piece: Piece<V, A>) -> Result<()> {
        let (Moment { time, standing, .. }, rules) = (scope.moment, self.rules);
        let new: Listed<A> = (standing.id(), piece.first(time), time, piece.into_sum(&self.adder));
        let (lists, is_behind) = (rules.lists, new.1 - rules.gap < self.held_to);
        let bytes = if lists || is_behind { key::bytes_of(&key) } else { Vec::new() };
        let (mut reopened, reach) = (Vec::new(), if standing.is_withdrawal() { 0 } else { rules.gap - 1 });
        let is_done = self.open.update(&key, |entry, state| {
            let sessions = entry.value.get_or_insert_default();
            if is_behind {
                reopened = held_within(state, &bytes, new.1 - reach, time + reach)?;
            }
            for Session(first, last, sum, flags) in reopened.iter().cloned() {
                state.remove(held_key(&bytes, last));
                state.remove(self.held.key(last, &bytes));
                rules.insert(&self.adder, sessions, Session(first, last, sum, flags | REOPENED));
            }
            // A session of an earlier version of the app is one piece.
            for Session(first, last, sum, flags) in sessions.iter_mut().filter(|it| lists && it.3 & LISTED == 0) {
                list(state, &bytes, &(None, *first, *last, sum.clone()))?;
                *flags |= LISTED;
            }
            let mut is_done = true;
            if standing.is_withdrawal() {
                is_done = rules.withdraw((&self.adder, state, &bytes), sessions, &new)?;
            } else {
                if lists {
                    list(state, &bytes, &new)?;
                }
                rules.insert(&self.adder, sessions, Session(new.1, new.2, new.3, if lists { LISTED } else { 0 }));
            }
            rules.set_timer(entry);
            Ok(is_done)
        })?;
        if !is_done {
            scope.miss_withdrawal();
        }
        for session in reopened {
            let id = result_id(self.open.state().name(), &bytes, &[session.0]);
            self.tell(scope, key.clone(), (session, true), Standing::Withdrawal(id))?;
        }
        if let Some(changed) = &mut self.changed {
            changed.insert(key);
        }
        Ok(())
    }

    fn tell(
        &self,
        scope: &mut Scope,
        key: K,
        (session, is_final): (Session<A>, bool),
        standing: Standing,
    ) -> Result<()> {
        let (start, end) = (Timestamp(session.0), Timestamp(session.1 + self.rules.gap));
        self.out.push_at(scope, end.0 - 1, standing, key, Windowed { start, end, value: session.2, is_final })
    }

    /// Passes on a session that has ended, and holds it if a record may still extend it.
    fn close(&mut self, scope: &mut Scope, key: K, session: Session<A>, tick: Tick) -> Result<()> {
        let (state, bytes) = (self.open.state(), key::bytes_of(&key));
        let (id, is_held) = (result_id(state.name(), &bytes, &[session.0]), session.1 > self.rules.firm_to(tick));
        if is_held {
            let value = state.encoded(message_pack(), &bytes, &session)?;
            state.put(held_key(&bytes, session.1), value, true);
            self.held.put(state, self.held.key(session.1, &bytes), Vec::new());
            if session.1 > self.held_to {
                self.held_to = session.1;
                state.put_long(vec![tag::PROGRESS], &self.held_to, false)?;
            }
        } else {
            listed(state, &bytes, &session)?.into_iter().for_each(|(entry, _)| state.remove(entry));
        }
        let standing = match session.3 & REOPENED != 0 {
            true => Standing::Correction(id),
            false if is_held => Standing::Tentative(id),
            false => Standing::Firm,
        };
        self.tell(scope, key, (session, true), standing)
    }

    fn forget_some(&mut self, to: i64) -> Result<()> {
        let state = self.open.state();
        for (last, key, _) in self.held.take(state, to, PIECE)? {
            if self.rules.lists
                && let Some(bytes) = state.get(&held_key(&key, last))?
            {
                let session: Session<A> = state.decode(message_pack(), &key, &bytes)?;
                listed(state, &key, &session)?.into_iter().for_each(|(entry, _)| state.remove(entry));
            }
            state.remove(held_key(&key, last));
        }
        Ok(())
    }
}

impl<K: Key, V: 'static, A: Data> Operator for Sessions<K, V, A> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.open.is_due(tick) || self.held.first() <= self.rules.firm_to(tick)
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        let (rules, mut closed) = (self.rules, Vec::new());
        if !self.open.is_due(tick) {
            return self.forget_some(rules.firm_to(tick));
        }
        self.open.fire(tick, |key, _, _, entry, _| {
            let sessions = entry.value.get_or_insert_default();
            let ended = sessions.partition_point(|it| it.1 + rules.gap + rules.grace <= tick.time);
            closed.extend(sessions.drain(..ended).map(|session| (key.clone(), session)));
            rules.set_timer(entry);
            Ok(())
        })?;
        closed.into_iter().try_for_each(|(key, session)| self.close(scope, key, session, tick))
    }

    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        for key in self.changed.as_mut().map(std::mem::take).unwrap_or_default() {
            for session in self.open.read(&key, |sessions| sessions.cloned())?.unwrap_or_default() {
                self.tell(scope, key.clone(), (session, false), Standing::Firm)?;
            }
        }
        Ok(())
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.open.seal()
    }

    fn changed_bytes(&self) -> usize {
        self.open.changed_bytes()
    }
}
