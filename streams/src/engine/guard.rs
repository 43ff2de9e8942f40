//! Turns the panics of steps, and state that is too large, into dead letters, if the app guards its steps.
//!
//! A *refusal* is a panic, or an error that only one value is to blame for. It ends at the nearest
//! [attempt](Scope::attempt). Each step that an outlet calls is one, and each update of a cache undoes itself. So a step
//! needs code of its own only for other memory, and for a user's code that it calls in a tick or at a commit.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::FutureExt;
use futures::future::BoxFuture;

use super::{Moment, OwnedRecord, RECORD_BYTES_MAX, Scope, Standing};
use crate::error::{BoxError, Error, ErrorKind, FailedSum, Result, panic_message};
use crate::key::{self, Key};
use crate::topic::{Data, message_pack};

/// Most bytes that the timers of a key add to its state.
const TIMER_BYTES: usize = 64;

fn reason_for(panic: &(dyn std::any::Any + Send)) -> String {
    let message = panic_message(panic);
    if panic.is::<FailedSum>() { message.to_owned() } else { format!("the step panicked: {message}") }
}

/// Runs `work`, and returns its panic as a refusal.
pub(super) fn caught<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|panic| Err(Error::new(ErrorKind::Step, reason_for(&*panic)).into_refusal()))
}

/// Runs a user's code. If `is_guarded` is set, a panic becomes its error.
#[inline]
pub(crate) fn catching<T, E: From<String>>(is_guarded: bool, work: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        if is_guarded { Err(reason_for(&*panic).into()) } else { std::panic::resume_unwind(panic) }
    })
}

impl Scope {
    /// Runs `work` for the current value, which has this key. If a guarded step refuses the value, this rejects it and
    /// returns `None`. `work` must have changed nothing then.
    #[inline]
    pub(crate) fn attempt<T>(
        &mut self,
        key: &impl Key,
        work: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<Option<T>> {
        if !self.is_guarded {
            return work(self).map(Some);
        }
        let (mut work, mut done) = (Some(work), None);
        self.attempt_guarded(&|| key::bytes_of(key), &mut |scope| {
            done = work.take().map(|work| work(scope)).transpose()?;
            Ok(())
        })?;
        Ok(done)
    }

    /// As [`attempt`](Self::attempt), for a result of this time that a tick or a commit brings about.
    #[inline]
    pub(crate) fn attempt_at<T>(
        &mut self,
        time: i64,
        key: &impl Key,
        work: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<Option<T>> {
        self.at(Moment::of_result(time, Standing::Firm), |scope| scope.attempt(key, work))
    }

    /// It is not generic, so that it is compiled once.
    fn attempt_guarded(
        &mut self,
        key: &dyn Fn() -> Vec<u8>,
        work: &mut dyn FnMut(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let (step, before) = (self.step, (self.moment, self.origin.clone(), self.own_headers.clone(), self.as_of));
        match caught(|| work(self)) {
            Err(error) if error.is_refusal() => {
                (self.moment, self.origin, self.own_headers, self.as_of) = before;
                self.found = None;
                self.reject_with_key(key, error)?;
                self.step = step;
                Ok(())
            }
            other => other,
        }
    }

    /// As [`reject`](Self::reject). If the value comes from no record, the dead letter gets its key and names its time.
    #[cold]
    pub(crate) fn reject_with_key(&mut self, key: &dyn Fn() -> Vec<u8>, reason: impl Display) -> Result<()> {
        if self.origin.is_some() {
            return self.reject(reason);
        }
        let (key, time, letters) = (key(), self.moment.time, self.outbox.dead_letters.len());
        self.reject(format_args!("{reason} (key {}, time {time})", key::shown(&key)))?;
        if let Some(topic) = &self.layout.plan.settings.dead_letters
            && let Some(letter) = self.outbox.dead_letters.get_mut(letters).filter(|_| !key.is_empty())
        {
            let keyed = OwnedRecord { key: Some(key), ..std::mem::take(letter) };
            *letter = keyed.fitted(|bytes| self.layout.limit_below(topic, bytes));
        }
        Ok(())
    }

    /// Refuses a processor's state that could not be stored with its timers, if steps are guarded.
    #[inline]
    pub(crate) fn check_size<S: Data>(&self, key: &impl Key, state: Option<&S>) -> Result<(), BoxError> {
        let Some(state) = state.filter(|_| self.is_guarded) else { return Ok(()) };
        let mut bytes = key::bytes_of(key);
        (message_pack().encode)(state, &mut bytes).map_err(|error| format!("its state cannot be encoded: {error}"))?;
        match bytes.len() + TIMER_BYTES {
            ..=RECORD_BYTES_MAX => Ok(()),
            bytes => {
                Err(format!("its key's state would have {bytes} bytes, and {RECORD_BYTES_MAX} is the limit").into())
            }
        }
    }

    /// Begins an async call. If steps are guarded, a panic becomes its error.
    pub(crate) fn begin_call<U: Send + 'static>(
        &self,
        call: impl FnOnce() -> BoxFuture<'static, Result<U, BoxError>>,
    ) -> BoxFuture<'static, Result<U, BoxError>> {
        if !self.is_guarded {
            return call();
        }
        let begun = catching::<_, BoxError>(true, || Ok(call()));
        let ended = AssertUnwindSafe(async move { begun?.await }).catch_unwind();
        ended.map(|ended| ended.unwrap_or_else(|panic| Err(reason_for(&*panic).into()))).boxed()
    }
}
