//! Keeps a group right after a guarded step has refused a row's move.
//!
//! The row's task does not learn of the refusal. Its next move takes back a part that the group never got, and not the
//! one that the group still has. So the group keeps, for each part that it has refused, what was to leave for it.

use serde_bytes::ByteBuf;

use super::Move;
use crate::api::{Stream, Table};
use crate::engine::{Scope, State, catching, named, result_id, tag};
use crate::error::Result;
use crate::key::{self, Key};
use crate::operators::table::TableStore;
use crate::plan::StepId;
use crate::topic::{Data, message_pack};

/// The encoded `leaves` of each refused move with the same part that joins.
type Refused = Vec<ByteBuf>;

/// Returns the key of the [`Refused`] for a part.
fn entry<P: Data>(state: &State, group: &[u8], part: &P) -> Result<Vec<u8>> {
    let part = state.encoded(message_pack(), group, part)?;
    Ok(named(tag::OWN, group, &result_id("", &part, &[]).to_be_bytes()))
}

/// Returns what the group really has of a part that leaves.
fn counted<P: Data>(state: &mut State, group: &[u8], part: P) -> Result<Option<(P,)>> {
    let entry = entry(state, group, &part)?;
    let mut refused: Refused = state.get_long(&entry)?.unwrap_or_default();
    let Some(leaves) = refused.pop() else { return Ok(Some((part,))) };
    if refused.is_empty() {
        state.remove_long(entry)?
    } else {
        state.put_long(entry, &refused, false)?
    }
    state.decode(message_pack(), group, &leaves)
}

fn keep<P: Data>(state: &mut State, group: &[u8], Move { leaves, joins }: &Move<P>) -> Result<()> {
    let Some((part,)) = joins else { return Ok(()) };
    let entry = entry(state, group, part)?;
    let mut refused: Refused = state.get_long(&entry)?.unwrap_or_default();
    refused.push(state.encoded(message_pack(), group, leaves)?.into());
    state.put_long(entry, &refused, false)
}

/// Returns the table that `change` makes of the moves, which must be in the partitions of their groups.
pub(super) fn table_of<L: Key, P: Data, A: Data>(
    moves: &Stream<L, Move<P>>,
    (name, kind, step): (&str, &str, StepId),
    change: impl Fn(&mut Option<A>, Move<P>) + Clone + Send + Sync + 'static,
) -> Table<L, A> {
    let accepted = Stream::new(moves.lineage.clone());
    let table = accepted.clone().changing(name, kind, step, change.clone());
    let (id, out) = (table.stores[0].0, accepted.outlet);
    moves.outlet.add(move |scope, group, mut moved| {
        let admit = |store: &mut TableStore<L, A>, scope: &mut Scope| {
            let bytes = key::bytes_of(&group);
            if let Some((part,)) = moved.leaves.take() {
                moved.leaves = counted(&mut store.values.state, &bytes, part)?;
            }
            if !scope.is_guarded {
                return Ok(true);
            }
            let mut sum = store.get(scope, &group)?;
            let trial = catching(true, || {
                change(&mut sum, moved.clone());
                store.values.state.check(message_pack(), &group, sum.as_ref()).map_err(|error| error.to_string())
            });
            let Err(reason) = trial else { return Ok(true) };
            keep(&mut store.values.state, &bytes, &moved)?;
            scope.reject(reason).map(|()| false)
        };
        match scope.with(id, admit)? && (moved.leaves.is_some() || moved.joins.is_some()) {
            true => out.push(scope, group, moved),
            false => Ok(()),
        }
    });
    table
}
