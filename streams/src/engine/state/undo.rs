//! Takes back what a guarded step has changed of a key before it refused a value.

use super::{Pending, State};
use crate::engine::guard::caught;
use crate::error::Result;
use crate::key::{self, Key};
use crate::topic::Codec;

#[derive(Default)]
pub(super) struct Undo {
    is_guarded: bool,
    /// While a guarded change runs: each key that it has written, with what was pending for that key before.
    written: Option<Vec<(Vec<u8>, Option<Pending>)>>,
}

impl State {
    pub(crate) fn guarded(mut self, is_guarded: bool) -> Self {
        self.undo.is_guarded = is_guarded;
        self
    }

    #[inline]
    pub(crate) fn is_guarded(&self) -> bool {
        self.undo.is_guarded
    }

    /// Notes that a key is about to be set or removed.
    #[inline]
    pub(super) fn before_write(&mut self, key: &[u8]) {
        if let Some(written) = &mut self.undo.written {
            written.push((key.to_vec(), self.pending.get(key).cloned()));
        }
    }

    /// Refuses a key's value that could not be stored at the commit, if steps are guarded.
    #[inline]
    pub(crate) fn check<V>(&self, codec: Codec<V>, key: &impl Key, value: Option<&V>) -> Result<()> {
        let Some(value) = value.filter(|_| self.is_guarded()) else { return Ok(()) };
        self.encoded(codec, &key::bytes_of(key), value).map(drop)
    }

    /// Changes a key's value, and other entries with it. If `change` fails or panics, or its result could not be stored,
    /// all of them stay as they were.
    #[inline(never)]
    pub(crate) fn all_or_nothing<V: Clone, T>(
        &mut self,
        (codec, key): (Codec<V>, &impl Key),
        value: &mut Option<V>,
        change: impl FnOnce(&mut Option<V>, &mut Self) -> Result<T>,
    ) -> Result<T> {
        let before = value.clone();
        self.undo.written = Some(Vec::new());
        let result = caught(|| {
            let done = change(value, self)?;
            self.check(codec, key, value.as_ref()).map(|()| done)
        });
        if result.is_err() {
            *value = before;
            self.undo_writes();
        }
        self.undo.written = None;
        result
    }

    fn undo_writes(&mut self) {
        for (key, before) in self.undo.written.take().into_iter().flatten().rev() {
            match before {
                Some(before) => self.pending.insert(key, before),
                None => self.pending.remove(&key),
            };
        }
    }

    /// Computes a key's value again after a withdrawal. A failure stops the app: no record is to blame for it, and the
    /// value from before is wrong.
    pub(crate) fn recompute<T>(&self, key: &[u8], work: impl FnOnce() -> Result<T>) -> Result<T> {
        caught(work).map_err(|error| match error.is_refusal() {
            true => self.error(key, format_args!("cannot compute it again after a correction: {error}")),
            false => error,
        })
    }
}
