//! Joins of tables by a foreign key. A row that has the foreign key is a *child*; the row that it names is its *parent*.
//!
//! ```text
//!   child's task                                           parent's task
//!   a row changes ──► NAME.rows ───── NAME.requests ─────► NAME.children ◄── a parent changes
//!                                                                │
//!   NAME ◄── joined with the row as it is now ◄── NAME.answers ──┘
//! ```
//!
//! An answer counts if the row still has its foreign key. The answers of one parent arrive in order, and each change on
//! either side causes one. So the last answer that counts has the parent's last value, and meets the row's last value.

use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::{Row, Table};
use crate::api::Stream;
use crate::api::lineage::{NewStore, TimeUse};
use crate::key::{self, Key};
use crate::operators::children::{Answer, Children, Request};
use crate::operators::follower::{Follow, Follower, Note};
use crate::plan::{OperatorId, StepId};
use crate::store::KEY_BYTES_MAX;
use crate::topic::{Data, Value};

type ForeignKey<V, L> = Box<dyn Fn(&V) -> Option<L> + Send + Sync>;
/// Returns the result of a row and its parent, if they have one.
type Joiner<V, W, U> = Arc<dyn Fn(&V, Option<&W>) -> Option<U> + Send + Sync>;

impl<K: Key, V: Value> Table<K, V> {
    /// Joins each row with the row of `other` that its foreign key names. The result has this table's keys, without those
    /// whose foreign key is `None` or names no row. `name` is the name of its store.
    ///
    /// The tables may have any partitions, and may be the same. A change goes through two shuffles, and the result keeps
    /// its earlier value meanwhile. Changes that follow each other faster than that may give one result. So a
    /// [`lookup`](Stream::lookup) in the result may find a value from after its record's time.
    #[track_caller]
    pub fn join_by<L: Key, W: Data, U: Data>(
        &self,
        name: &str,
        other: &Table<L, W>,
        foreign_key: impl Fn(&V) -> Option<L> + Send + Sync + 'static,
        f: impl Fn(&V, &W) -> U + Send + Sync + 'static,
    ) -> Table<K, U> {
        let joiner: Joiner<V, W, U> = Arc::new(move |row, parent| parent.map(|parent| f(row, parent)));
        self.joined_by((name, "join"), other, Box::new(foreign_key), joiner)
    }

    /// As [`join_by`](Self::join_by), with all keys of this table.
    #[track_caller]
    pub fn left_join_by<L: Key, W: Data, U: Data>(
        &self,
        name: &str,
        other: &Table<L, W>,
        foreign_key: impl Fn(&V) -> Option<L> + Send + Sync + 'static,
        f: impl Fn(&V, Option<&W>) -> U + Send + Sync + 'static,
    ) -> Table<K, U> {
        let joiner: Joiner<V, W, U> = Arc::new(move |row, parent| Some(f(row, parent)));
        self.joined_by((name, "left join"), other, Box::new(foreign_key), joiner)
    }

    #[track_caller]
    fn joined_by<L: Key, W: Data, U: Data>(
        &self,
        (name, what): (&str, &str),
        parents: &Table<L, W>,
        foreign_key: ForeignKey<V, L>,
        joiner: Joiner<V, W, U>,
    ) -> Table<K, U> {
        let step = self.lineage.plan().step(name);
        let (requests, unmatched) = (Stream::new(self.lineage.clone()), Stream::new(self.lineage.clone()));
        let follow = self.requester(step, (foreign_key, joiner.clone()), &requests, &unmatched);
        let notes = self.follow(name, &format!("foreign keys `{}`", L::name()), step, follow);
        let answers = parents.answers::<K>(name, step, &requests.shuffled(&format!("{name}.requests"), step));
        let matched = self.matched(notes, step, joiner, &answers.shuffled(&format!("{name}.answers"), step));

        let results = unmatched.merge(&matched);
        let changes = Stream::<K, Row<U>>::new(results.lineage.clone());
        let kind = format!("table of a {what} of {} by a foreign key to {}", self.store_names(), parents.store_names());
        let table = changes.clone().replacing(name, &kind, step);
        let (get, out) = (table.get.clone(), changes.outlet);
        results.outlet.add(move |scope, key, row| match row.is_some() || get(scope, &key)?.is_some() {
            true => out.push(scope, key, row),
            false => Ok(()),
        });
        Table { wants_each_change: [&self.wants_each_change[..], &parents.wants_each_change].concat(), ..table }
    }

    /// Returns what a changed row does: it leaves its earlier parent, and asks the current one. Without a foreign key, its
    /// result goes to `unmatched` at once.
    fn requester<L: Key, W: Value, U: Value>(
        &self,
        step: StepId,
        (foreign_key, joiner): (ForeignKey<V, L>, Joiner<V, W, U>),
        requests: &Stream<L, Request>,
        unmatched: &Stream<K, Row<U>>,
    ) -> Follow<K> {
        let (get, requests, unmatched) = (self.get.clone(), requests.outlet.clone(), unmatched.outlet.clone());
        Arc::new(move |scope, key, notes| {
            let (mut row, child) = (get(scope, &key)?, ByteBuf::from(key::bytes_of(&key)));
            scope.step = step;
            let mut parent = row.as_ref().and_then(&foreign_key).map(|parent| (key::bytes_of(&parent), parent));
            if let Some((bytes, _)) = parent.take_if(|(bytes, _)| bytes.len() + child.len() > KEY_BYTES_MAX) {
                let bytes = bytes.len() + child.len();
                scope.reject(format_args!(
                    "its key and foreign key have {bytes} bytes, and {KEY_BYTES_MAX} is the limit"
                ))?;
                row = None;
            }
            let alone = row.filter(|_| parent.is_none()).and_then(|row| joiner(&row, None));
            let earlier = notes.get(&key)?;
            if earlier.as_ref().map(|note| &note.to[..]) != parent.as_ref().map(|(bytes, _)| &bytes[..]) {
                let time = scope.moment.time;
                let new =
                    parent.as_ref().map(|(to, _)| Note { to: ByteBuf::from(to.clone()), time, ..Note::default() });
                notes.update(&key, |note| *note = new)?;
                if let Some(earlier) = earlier {
                    let request = Request { child: child.clone(), stays: false };
                    requests.push(scope, earlier.destination(&notes.state)?, request)?;
                }
            }
            match parent {
                Some((_, parent)) => requests.push(scope, parent, Request { child, stays: true }),
                None => unmatched.push(scope, key, alone.map(|result| (result,))),
            }
        })
    }

    /// Returns this table's answers to the requests of children, and to its own changes.
    #[track_caller]
    fn answers<C: Key>(&self, name: &str, step: StepId, requests: &Stream<K, Request>) -> Stream<C, Answer<V>> {
        let answers = Stream::new(requests.lineage.with(&self.lineage));
        let (name, kind) = (format!("{name}.children"), format!("children `{}` of {}", C::name(), self.store_names()));
        let store = NewStore { name: &name, kind, step, time: TimeUse::Ignores, query: None };
        let (get, out) = (self.get.clone(), answers.outlet.clone());
        let id =
            answers.lineage.store::<K, _>(store, move |state, _, _| Children::open(state, get.clone(), out.clone()));
        requests.outlet.add(move |scope, parent, request| {
            scope.with(id, |children: &mut Children<K, C, V>, scope| children.take(scope, &parent, &request))
        });
        self.touched.add(move |scope, parent, ()| {
            scope.with(id, |children: &mut Children<K, C, V>, scope| children.tell(scope, &parent))
        });
        answers
    }

    /// Returns the results of the answers that still count. `notes` has the foreign key of each row.
    fn matched<W: Value, U: Value>(
        &self,
        notes: OperatorId,
        step: StepId,
        joiner: Joiner<V, W, U>,
        answers: &Stream<K, Answer<W>>,
    ) -> Stream<K, Row<U>> {
        let get = self.get.clone();
        answers.then(step, move |scope, key, Answer { parent, value }, out| {
            let note = scope.with(notes, |follower: &mut Follower<K>, _| follower.notes.get(&key))?;
            let Some(note) = note.filter(|note| note.to == parent) else { return Ok(()) };
            let row = get(scope, &key)?;
            scope.step = step;
            let result = row.and_then(|row| joiner(&row, value.as_ref().map(|(value,)| value)));
            let moment = note.not_before(scope.moment);
            scope.at(moment, |scope| out.push(scope, key, result.map(|result| (result,))))
        })
    }
}
