//! Async calls for the values of a stream: several at a time, with results in the order of the values.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;

use crate::engine::{Header, Moment, Operator, Origin, Outlet, Scope};
use crate::error::{BoxError, Error, ErrorKind, Result};
use crate::key::Key;
use crate::timestamp::millis;
use crate::topic::Value;

pub(crate) type Call<V, U> = Arc<dyn Fn(V) -> BoxFuture<'static, Result<U, BoxError>> + Send + Sync>;

/// What a result needs of its value's record.
struct Place<K> {
    key: K,
    moment: Moment,
    origin: Option<Origin>,
    own_headers: Option<Rc<Vec<Header>>>,
}

pub(crate) struct Calls<K, V, U> {
    call: Call<V, U>,
    limit: usize,
    /// Values whose call has not begun. The task takes no record while the step is full, so these come from one record
    /// or one tick.
    waiting: VecDeque<(Place<K>, V)>,
    /// For each of `futures`: its value's place, and when it began.
    running: VecDeque<(Place<K>, i64)>,
    futures: FuturesOrdered<BoxFuture<'static, Result<U, BoxError>>>,
    out: Arc<Outlet<K, U>>,
}

impl<K: Key, V, U: Value> Calls<K, V, U> {
    pub(crate) fn new(call: Call<V, U>, limit: usize, out: Arc<Outlet<K, U>>) -> Self {
        Self { call, limit, waiting: VecDeque::new(), running: VecDeque::new(), futures: FuturesOrdered::new(), out }
    }

    pub(crate) fn add(&mut self, scope: &mut Scope, key: K, value: V) {
        let (origin, own_headers) = (scope.origin.clone(), scope.own_headers.clone());
        self.waiting.push_back((Place { key, moment: scope.moment, origin, own_headers }, value));
        scope.calls.values += 1;
        scope.calls.full_steps += usize::from(self.waiting.len() + self.running.len() == self.limit);
    }
}

impl<K: Key, V: 'static, U: Value> Operator for Calls<K, V, U> {
    fn poll_calls(&mut self, scope: &mut Scope, context: &mut Context<'_>) -> Result<()> {
        let step = scope.step;
        loop {
            scope.step = step;
            while self.running.len() < self.limit
                && let Some((place, value)) = self.waiting.pop_front()
            {
                scope.origin.clone_from(&place.origin);
                self.futures.push_back(scope.begin_call(|| (self.call)(value)));
                self.running.push_back((place, scope.now));
            }
            (scope.origin, scope.own_headers) = (None, None);
            let Poll::Ready(Some(result)) = self.futures.poll_next_unpin(context) else { break };
            scope.calls.values -= 1;
            scope.calls.full_steps -= usize::from(self.waiting.len() + self.running.len() == self.limit);
            let (place, _) = self.running.pop_front().expect("a place for each future");
            (scope.origin, scope.own_headers) = (place.origin, place.own_headers);
            scope.at(place.moment, |scope| match result {
                Ok(value) => self.out.push(scope, place.key, value),
                Err(error) => scope.reject(error),
            })?;
        }
        let timeout = scope.layout.plan.settings.call_timeout;
        let Some((place, _)) = self.running.front().filter(|(_, began)| scope.now - began > millis(timeout)) else {
            return Ok(());
        };
        scope.origin.clone_from(&place.origin);
        let message = format!(
            "{} has not answered for {} within {timeout:?}; give the call a timeout of its own, or raise `call_timeout`",
            scope.layout.plan.steps[step],
            scope.place()
        );
        Err(Error::new(ErrorKind::Step, message))
    }

    fn changed_bytes(&self) -> usize {
        0
    }
}
