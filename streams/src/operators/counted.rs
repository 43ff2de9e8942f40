//! Windows of a fixed number of records.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::adder::{Adder, Piece};
use super::table::Values;
use crate::engine::{Moment, Operator, Outlet, Scope, State, value_key};
use crate::error::Result;
use crate::key::Key;
use crate::plan::WindowQuery;
use crate::timestamp::Timestamp;
use crate::topic::{Data, message_pack};
use crate::windowed::Windowed;

/// The number of records, their earliest and latest time, and their sum.
type Open<A> = (u64, i64, i64, A);

pub(crate) struct Counted<K, V, A> {
    pub(crate) records: u64,
    pub(crate) adder: Adder<V, A>,
    pub(crate) open: Values<K, Open<A>>,
    /// For early results: the keys that have changed since the last commit, with the moment of their last record.
    pub(crate) changed: Option<BTreeMap<K, Moment>>,
    pub(crate) out: Arc<Outlet<K, Windowed<A>>>,
}

fn windowed<A>((_, first, last, value): Open<A>, is_final: bool) -> Windowed<A> {
    Windowed { start: Timestamp(first), end: Timestamp(last + 1), value, is_final }
}

/// Returns what reads the open window of a key from committed state.
pub(crate) fn query<A: Data>() -> WindowQuery {
    Box::new(|state, key, since| {
        let open = state.get(&value_key(key))?.map(|bytes| state.decode(message_pack(), key, &bytes)).transpose()?;
        let window = open.map(|open: Open<A>| windowed(open, false));
        Ok(Box::new(Vec::from_iter(window.filter(|window| since.is_none_or(|since| window.end.0 > since)))))
    })
}

impl<K: Key, V, A: Data> Counted<K, V, A> {
    /// Adds a piece of one record.
    pub(crate) fn add(&mut self, scope: &mut Scope, key: K, piece: Piece<V, A>) -> Result<()> {
        let time = scope.moment.time;
        let full = self.open.update(&key, |open| {
            let (count, first, last, mut sum) = match open.take() {
                Some((count, first, last, sum)) => (count + 1, time.min(first), time.max(last), Some(sum)),
                None => (1, time, time, None),
            };
            piece.add_to(&self.adder, &mut sum);
            *open = sum.map(|sum| (count, first, last, sum));
            open.take_if(|_| count >= self.records)
        })?;
        if let Some(changed) = &mut self.changed {
            changed.insert(key.clone(), scope.moment);
        }
        full.map_or(Ok(()), |full| self.out.push(scope, key, windowed(full, true)))
    }
}

impl<K: Key, V: 'static, A: Data> Operator for Counted<K, V, A> {
    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        for (key, moment) in self.changed.as_mut().map(std::mem::take).unwrap_or_default() {
            if let Some(open) = self.open.get(&key)? {
                scope.at(moment, |scope| self.out.push(scope, key, windowed(open, false)))?;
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
