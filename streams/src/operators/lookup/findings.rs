//! What a lookup of the newest value has found for tentative records.
//!
//! A withdrawal must give the result that its record gave, although the table may have changed since. A result need not
//! be serializable, so the values of the table's stores are kept instead. Their keys are:
//!
//! ```text
//!   HELD | the record's `seen` | hash of its id and key | hash of its value | a serial number
//! ```

use crate::engine::{Found, Moment, State, result_id, tag};
use crate::error::Result;
use crate::operators::follower::rests;
use crate::timestamp::{after_tag, sortable};

const END: &[u8] = &[tag::HELD + 1];

pub(super) struct Findings {
    /// No entry is before this time.
    first: i64,
}

fn at(time: i64) -> Vec<u8> {
    [&[tag::HELD][..], &sortable(time)].concat()
}

/// Returns the start of an entry's key, which a record shares with its withdrawal.
pub(super) fn name(moment: Moment, key: &[u8], value: &[u8]) -> Vec<u8> {
    let id = moment.standing.id().unwrap_or_default().cast_signed();
    [&at(moment.seen)[..], &result_id("", key, &[id]).to_be_bytes(), &result_id("", value, &[]).to_be_bytes()].concat()
}

fn first_from(state: &State, from: &[u8]) -> Result<i64> {
    Ok(state.scan(from, END, 1)?.pop().and_then(|(key, _)| after_tag(&key)).unwrap_or(i64::MAX))
}

/// Removes and returns what was found for a record. If no value is equal, as with a sum of floats, any of its id counts.
pub(super) fn take(state: &mut State, name: &[u8]) -> Result<Option<Found>> {
    for start in [name, &name[..name.len() - size_of::<u64>()]] {
        if let Some((key, _)) = state.scan(start, &[start, &[u8::MAX; 32][..]].concat(), 1)?.pop() {
            let found = state.get_long(&key)?;
            return state.remove_long(key).map(|()| found);
        }
    }
    Ok(None)
}

impl Findings {
    pub(super) fn open(state: &State) -> Result<Self> {
        Ok(Self { first: first_from(state, &[tag::HELD])? })
    }

    pub(super) fn keep(&mut self, state: &mut State, mut name: Vec<u8>, found: &Found) -> Result<()> {
        self.first = self.first.min(after_tag(&name).unwrap_or(i64::MIN));
        name.extend(state.next_id());
        state.put_long(name, found, true)
    }

    pub(super) fn has_any_before(&self, time: i64) -> bool {
        self.first < time
    }

    /// Removes some of the entries before this time.
    pub(super) fn forget_some(&mut self, state: &mut State, time: i64) -> Result<()> {
        let from = at(self.first);
        rests(state, 0, (&from, &at(time)))?.into_iter().for_each(|key| state.remove(key));
        self.first = first_from(state, &from)?;
        Ok(())
    }
}
