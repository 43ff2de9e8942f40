//! Session windows. A key keeps its open sessions, and a record between two of them joins them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::combiner::{Adder, Piece};
use crate::api::Windowed;
use crate::engine::{Keyed, Operator, Outlet, Scope, State, Tick, Timer};
use crate::error::Result;
use crate::key::Key;
use crate::timestamp::Timestamp;
use crate::topic::Data;

/// The time of the first record, the time of the last, and their sum.
type Session<A> = (i64, i64, A);

pub(crate) struct Sessions<K, V, A> {
    pub(crate) gap: i64,
    pub(crate) grace: i64,
    pub(crate) adder: Adder<V, A>,
    /// The sessions of a key are sorted, and at least the gap apart.
    pub(crate) open: Keyed<K, Vec<Session<A>>>,
    /// For early results: the keys that have changed since the last commit.
    pub(crate) changed: Option<BTreeSet<K>>,
    pub(crate) out: Arc<Outlet<K, Windowed<A>>>,
}

impl<K: Key, V, A: Data + Default> Sessions<K, V, A> {
    pub(crate) fn add(&mut self, key: K, time: i64, piece: Piece<V, A>) -> Result<()> {
        let (gap, grace, adder, first) = (self.gap, self.grace, self.adder, piece.first(time));
        self.open.update(&key, |entry, _| {
            let sessions = entry.value.get_or_insert_default();
            let from = sessions.partition_point(|(_, last, _)| last + gap <= first);
            let to = sessions.partition_point(|(begin, ..)| *begin < time + gap).max(from);
            let mut joined: Vec<Session<A>> = sessions.drain(from..to).collect();
            joined.insert(joined.partition_point(|(begin, ..)| *begin <= first), (first, time, piece.into_sum(adder)));
            let joined = joined.into_iter().reduce(|(begin, last, mut sum), (_, later_last, later)| {
                (adder.merge)(&mut sum, later);
                (begin, last.max(later_last), sum)
            });
            sessions.splice(from..from, joined);
            entry.due[Timer::Event as usize] = sessions.first().map(|(_, last, _)| last + gap + grace);
            Ok(())
        })?;
        if let Some(changed) = &mut self.changed {
            changed.insert(key);
        }
        Ok(())
    }

    fn tell(&self, scope: &mut Scope, key: K, (first, last, value): Session<A>, is_final: bool) -> Result<()> {
        let end = last + self.gap;
        self.out.push_at(
            scope,
            end - 1,
            key,
            Windowed { start: Timestamp(first), end: Timestamp(end), value, is_final },
        )
    }
}

impl<K: Key, V: 'static, A: Data + Default> Operator for Sessions<K, V, A> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.open.is_due(tick)
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        let (wait, mut closed) = (self.gap + self.grace, Vec::new());
        self.open.fire(tick, |key, _, _, entry, _| {
            let sessions = entry.value.get_or_insert_default();
            let ended = sessions.partition_point(|(_, last, _)| last + wait <= tick.time);
            closed.extend(sessions.drain(..ended).map(|session| (key.clone(), session)));
            entry.due[Timer::Event as usize] = sessions.first().map(|(_, last, _)| last + wait);
            entry.value.take_if(|sessions| sessions.is_empty());
            Ok(())
        })?;
        closed.into_iter().try_for_each(|(key, session)| self.tell(scope, key, session, true))
    }

    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        for key in self.changed.as_mut().map(std::mem::take).unwrap_or_default() {
            for session in self.open.read(&key, |sessions| sessions.cloned())?.unwrap_or_default() {
                self.tell(scope, key.clone(), session, false)?;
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
