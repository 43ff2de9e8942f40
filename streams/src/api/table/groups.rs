//! Adds up the rows of a table by group. A row that changes first gives back what it has added.

mod refused;

use std::rc::Rc;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::Table;
use crate::api::{Number, Stream};
use crate::engine::{Outlet, RECORD_BYTES_MAX, Scope};
use crate::error::Result;
use crate::key::{self, Key};
use crate::operators::follower::{Follow, Note};
use crate::store::KEY_BYTES_MAX;
use crate::topic::{Data, Value, message_pack};

/// Most bytes that a row adds to its group. Two such parts and a key fit into a record of the shuffle.
const PART_BYTES_MAX: usize = 450_000;
const _: () = assert!(2 * PART_BYTES_MAX + KEY_BYTES_MAX + 1000 < RECORD_BYTES_MAX);

/// The rows of a table with keys `K` and values `V`, in groups with keys `L`; made by [`Table::group_by`].
///
/// Each sum is a table by group. A group without rows is deleted from it.
#[must_use = "groups do nothing until `count`, `sum` or `aggregate` is called"]
pub struct Groups<K, L, V> {
    table: Table<K, V>,
    group: Arc<dyn Fn(&V) -> L + Send + Sync>,
}

/// What one change of a row does to one group. Both halves are one record, so no value in between can be seen.
#[derive(Clone, Serialize, Deserialize)]
struct Move<P> {
    // The tuples tell `None` from a part that is itself encoded as nil.
    leaves: Option<(P,)>,
    joins: Option<(P,)>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Group<A> {
    rows: u64,
    value: A,
}

impl<K: Key, V: Value> Table<K, V> {
    /// Puts each row into a group, to add up the rows of each. A row that changes or is deleted is subtracted again.
    ///
    /// Such a sum that is added to a running app begins with the rows that the table has.
    pub fn group_by<L: Key>(&self, group: impl Fn(&V) -> L + Send + Sync + 'static) -> Groups<K, L, V> {
        Groups { table: self.view(self.get.clone()), group: Arc::new(group) }
    }
}

impl<K: Key, L: Key, V: Value> Groups<K, L, V> {
    /// Counts the rows of each group. `name` is the name of the store.
    #[track_caller]
    pub fn count(&self, name: &str) -> Table<L, u64> {
        let change = |count: &mut Option<u64>, Move { leaves, joins }: Move<()>| {
            let rows = count.unwrap_or(0).saturating_sub(u64::from(leaves.is_some())) + u64::from(joins.is_some());
            *count = Some(rows).filter(|rows| *rows > 0);
        };
        self.changing((name, "counts"), |_| (), change)
    }

    /// Adds up a number of each row, for each group. `name` is the name of the store.
    ///
    /// A sum of floats keeps the rounding errors, and any NaN, of rows that have left, until its group is empty.
    #[track_caller]
    pub fn sum<N: Number>(&self, name: &str, number: impl Fn(&V) -> N + Send + Sync + 'static) -> Table<L, N> {
        const TOO_LARGE: &str = "the sum is too large for its type";
        let add = |sum: &mut N, number: &N| *sum = sum.plus(number).expect(TOO_LARGE);
        let subtract = |sum: &mut N, number: &N| *sum = sum.minus(number).expect(TOO_LARGE);
        self.add_up((name, "sums"), number, (N::clone, add, subtract))
    }

    /// Adds up the rows of each group, beginning with `A::default()`. `name` is the name of the store.
    ///
    /// `subtract` gets a value that `add` has got before, and must undo that.
    #[track_caller]
    pub fn aggregate<A: Data + Default>(
        &self,
        name: &str,
        add: impl Fn(&mut A, &V) + Send + Sync + 'static,
        subtract: impl Fn(&mut A, &V) + Send + Sync + 'static,
    ) -> Table<L, A>
    where
        V: Data,
    {
        let add = Arc::new(add);
        let add_first = add.clone();
        let first = move |value: &V| {
            let mut sum = A::default();
            add_first(&mut sum, value);
            sum
        };
        self.add_up((name, "aggregates"), V::clone, (first, move |sum: &mut A, value: &V| add(sum, value), subtract))
    }

    #[track_caller]
    fn add_up<P: Data, A: Data>(
        &self,
        names: (&str, &str),
        part: impl Fn(&V) -> P + Send + Sync + 'static,
        functions: (
            impl Fn(&P) -> A + Send + Sync + 'static,
            impl Fn(&mut A, &P) + Send + Sync + 'static,
            impl Fn(&mut A, &P) + Send + Sync + 'static,
        ),
    ) -> Table<L, A> {
        let functions = Arc::new(functions);
        let change = move |group: &mut Option<Group<A>>, Move { leaves, joins }: Move<P>| {
            let (first, add, subtract) = &*functions;
            if let Some((part,)) = leaves {
                group.take_if(|group| group.rows <= 1);
                if let Some(group) = group {
                    subtract(&mut group.value, &part);
                    group.rows -= 1;
                }
            }
            if let Some((part,)) = joins {
                match group {
                    Some(group) => {
                        add(&mut group.value, &part);
                        group.rows += 1;
                    }
                    None => *group = Some(Group { rows: 1, value: first(&part) }),
                }
            }
        };
        self.changing(names, part, change).showing(|group| Some(group.value))
    }

    /// Returns a table whose values the moves of the rows change. `part` returns what a row adds to its group.
    #[track_caller]
    fn changing<P: Data, A: Data>(
        &self,
        (name, what): (&str, &str),
        part: impl Fn(&V) -> P + Send + Sync + 'static,
        change: impl Fn(&mut Option<A>, Move<P>) + Clone + Send + Sync + 'static,
    ) -> Table<L, A> {
        let Self { table, group } = self;
        let (step, moves) = (table.lineage.plan().step(name), Stream::<L, Move<P>>::new(table.lineage.clone()));
        let (get, group, out) = (table.get.clone(), group.clone(), moves.outlet.clone());
        let follow: Follow<K> = Arc::new(move |scope, key, notes| {
            let row = get(scope, &key)?;
            scope.step = step;
            let new = row.map(|row| (group(&row), part(&row)));
            let (joins, note) = match new.map(|(group, part)| note_of(&group, &part).map(|note| ((group, part), note)))
            {
                Some(Ok((joins, note))) => (Some(joins), Some(note)),
                Some(Err(reason)) => scope.reject(reason).map(|()| (None, None))?,
                None => (None, None),
            };
            let earlier = notes.get(&key)?;
            if earlier.as_ref().map(|it| (&it.to, &it.part)) == note.as_ref().map(|it| (&it.to, &it.part)) {
                return Ok(());
            }
            // A lookup takes the moves up to its time. It must never get a subtraction without the addition before.
            let moment = earlier.as_ref().map_or(scope.moment, |earlier| earlier.not_before(scope.moment));
            let leaves = match earlier {
                Some(earlier) => {
                    let part: P = notes.state.decode(message_pack(), &key::bytes_of(&key), &earlier.part)?;
                    Some((earlier.destination::<L>(&notes.state)?, part))
                }
                None => None,
            };
            notes.update(&key, |stored| *stored = note.map(|note| Note { time: moment.time, ..note }))?;
            // With headers, a move could be too large for the shuffle, and its group would then be wrong for good.
            let headers = scope.own_headers.replace(Rc::default());
            let sent = scope.at(moment, |scope| send(scope, &out, leaves, joins));
            scope.own_headers = headers;
            sent
        });
        table.follow(name, &format!("groups `{}`", L::name()), step, follow);
        let kind = format!("table of {what} of the groups of {}", table.store_names());
        let sums = refused::table_of(&moves.shuffled(name, step), (name, &kind, step), change);
        Table { wants_each_change: table.wants_each_change.clone(), ..sums }
    }
}

/// Returns the note for a row that adds `part` to `group`. The error is a whole reason to refuse the row.
fn note_of<L: Key, P: Data>(group: &L, part: &P) -> Result<Note, String> {
    let (to, mut bytes) = (key::bytes_of(group), Vec::new());
    (message_pack().encode)(part, &mut bytes).map_err(|error| format!("its value cannot be encoded: {error}"))?;
    if to.len() > KEY_BYTES_MAX {
        return Err(format!("the key of its group has {} bytes, and {KEY_BYTES_MAX} is the limit", to.len()));
    }
    if bytes.len() > PART_BYTES_MAX {
        return Err(format!("its value has {} bytes, and a group takes {PART_BYTES_MAX}", bytes.len()));
    }
    Ok(Note { to: ByteBuf::from(to), time: 0, part: ByteBuf::from(bytes) })
}

/// Sends one move to each group that a row leaves or joins.
fn send<L: Key, P: Value>(
    scope: &mut Scope,
    out: &Outlet<L, Move<P>>,
    leaves: Option<(L, P)>,
    mut joins: Option<(L, P)>,
) -> Result<()> {
    if let Some((group, part)) = leaves {
        let joins = joins.take_if(|(joined, _)| *joined == group).map(|(_, part)| (part,));
        out.push(scope, group, Move { leaves: Some((part,)), joins })?;
    }
    joins.map_or(Ok(()), |(group, part)| out.push(scope, group, Move { leaves: None, joins: Some((part,)) }))
}
