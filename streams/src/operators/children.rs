//! The parents' side of a join by a foreign key: it knows the children of each parent, and sends them its value.
//!
//! Each child is an entry of its own, so no value grows with their number. A parent that changes tells one piece of its
//! children at once. If it has more, an entry says where to go on, and ticks tell the rest.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::follower::{rests, work_through};
use super::table::Getter;
use crate::engine::{Moment, Operator, Outlet, Scope, State, Tick, named, tag};
use crate::error::Result;
use crate::key::{self, Key};
use crate::topic::{Value, message_pack};

/// What a child sends to a parent.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) child: ByteBuf,
    /// Whether the child wants the parent's value, now and after each change. If not, it has left.
    pub(crate) stays: bool,
}

/// What a parent sends to a child.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Answer<W> {
    pub(crate) parent: ByteBuf,
    /// The tuple tells `None` from a value that is itself encoded as nil.
    pub(crate) value: Option<(W,)>,
}

/// A change of a parent that not all its children have been told.
#[derive(Clone, Serialize, Deserialize)]
struct Unfinished {
    next_child: ByteBuf,
    moment: Moment,
}

pub(crate) struct Children<L, K, W> {
    state: State,
    get: Getter<L, W>,
    out: Arc<Outlet<K, Answer<W>>>,
    /// No [`Unfinished`] has a key before this one, so scans skip the tombstones of those that are done. `None` if there
    /// is none.
    unfinished_from: Option<Vec<u8>>,
}

/// Returns the first key after all that begin with `prefix`.
fn after_all(mut prefix: Vec<u8>) -> Vec<u8> {
    while prefix.pop_if(|byte| *byte == u8::MAX).is_some() {}
    *prefix.last_mut().expect("a tag below 255") += 1;
    prefix
}

impl<L: Key, K: Key, W: Value> Children<L, K, W> {
    pub(crate) fn open(state: State, get: Getter<L, W>, out: Arc<Outlet<K, Answer<W>>>) -> Result<Self> {
        let unfinished_from = state.scan(&[tag::HELD], &[tag::HELD + 1], 1)?.pop().map(|(key, _)| key);
        Ok(Self { state, get, out, unfinished_from })
    }

    /// Adds a child and answers it, or removes it.
    pub(crate) fn take(&mut self, scope: &mut Scope, parent: &L, request: &Request) -> Result<()> {
        let entry = named(tag::OWN, &key::bytes_of(parent), &request.child);
        match (request.stays, self.state.get(&entry)?.is_some()) {
            (true, false) => self.state.put(entry, Vec::new(), true),
            (false, true) => self.state.remove(entry),
            _ => {}
        }
        if !request.stays {
            return Ok(());
        }
        let answer = self.answer(scope, parent)?;
        self.send(scope, &request.child, answer)
    }

    /// Begins to tell all children of a parent that has changed. That replaces an unfinished earlier change.
    pub(crate) fn tell(&mut self, scope: &mut Scope, parent: &L) -> Result<()> {
        self.tell_from(scope, parent, &[])
    }

    fn tell_from(&mut self, scope: &mut Scope, parent: &L, first_child: &[u8]) -> Result<()> {
        let bytes = key::bytes_of(parent);
        let (from, to) = (named(tag::OWN, &bytes, first_child), after_all(named(tag::OWN, &bytes, &[])));
        let children = rests(&self.state, from.len() - first_child.len(), (&from, &to))?;
        if children.is_empty() {
            return Ok(());
        }
        let answer = self.answer(scope, parent)?;
        let next = work_through(scope, &children, |scope, child| self.send(scope, child, answer.clone()))?;
        if let Some(next_child) = next {
            let key = [&[tag::HELD], &bytes[..]].concat();
            let value = self.state.encoded(message_pack(), &bytes, &Unfinished { next_child, moment: scope.moment })?;
            if self.unfinished_from.as_ref().is_none_or(|from| key < *from) {
                self.unfinished_from = Some(key.clone());
            }
            self.state.put(key, value, false);
        }
        Ok(())
    }

    fn answer(&self, scope: &mut Scope, parent: &L) -> Result<Answer<W>> {
        let value = (self.get)(scope, parent)?.map(|value| (value,));
        Ok(Answer { parent: ByteBuf::from(key::bytes_of(parent)), value })
    }

    fn send(&self, scope: &mut Scope, child: &[u8], answer: Answer<W>) -> Result<()> {
        let child = K::decode(child).map_err(|error| self.state.undecodable(child, error))?;
        self.out.push(scope, child, answer)
    }
}

impl<L: Key, K: Key, W: Value> Operator for Children<L, K, W> {
    fn is_due(&mut self, _: Tick) -> bool {
        self.unfinished_from.is_some()
    }

    fn tick(&mut self, scope: &mut Scope, _: Tick) -> Result<()> {
        let Some(from) = self.unfinished_from.take() else { return Ok(()) };
        let Some((key, value)) = self.state.scan(&from, &[tag::HELD + 1], 1)?.pop() else { return Ok(()) };
        let Unfinished { next_child, moment } = self.state.decode(message_pack(), &key[1..], &value)?;
        let parent = L::decode(&key[1..]).map_err(|error| self.state.undecodable(&key[1..], error))?;
        self.unfinished_from = Some(key.clone());
        self.state.remove(key);
        scope.at(moment, |scope| scope.attempt(&parent, |scope| self.tell_from(scope, &parent, &next_child))).map(drop)
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        Ok(Some(&mut self.state))
    }

    fn changed_bytes(&self) -> usize {
        self.state.changed_bytes()
    }
}
