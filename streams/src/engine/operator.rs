//! What a task asks of the steps that remember something.

use std::any::Any;
use std::task::Context;

use super::{Scope, State, Times};
use crate::error::Result;

/// The times that an operator can wait for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tick {
    /// The earliest provisional time of the operator's inputs. Results are given up to it.
    pub(crate) time: i64,
    /// Their earliest firm time. No value that comes later has a `seen` below it.
    pub(crate) firm: i64,
    /// The worker's clock.
    pub(crate) now: i64,
    /// For a lookup: how far its table has come.
    pub(crate) table: Times,
    /// For a table: the earliest time for which a lookup may still ask.
    pub(crate) needed: i64,
}

/// Work that needs an operator to be back in its place, because later steps read it.
pub(crate) type AfterTick = Box<dyn FnOnce(&mut Scope) -> Result<()>>;

/// One task's instance of a step that remembers something. It is dropped when a transaction fails.
pub(crate) trait Operator: Any {
    /// Returns whether [`tick`](Self::tick) has work.
    fn is_due(&mut self, _tick: Tick) -> bool {
        false
    }

    /// Does a bounded piece of the work that is due. Later operators get no tick until all of it is done.
    fn tick(&mut self, _scope: &mut Scope, _tick: Tick) -> Result<()> {
        Ok(())
    }

    /// Returns the rest of the last tick's work.
    fn after_tick(&mut self) -> Option<AfterTick> {
        None
    }

    /// Returns the times that later operators must not pass, and the earliest time for which this one may still ask a
    /// table. It is called when nothing is due.
    fn holds(&self, _tick: Tick) -> Option<(Times, i64)> {
        None
    }

    /// Passes on the results of async calls that have finished.
    fn poll_calls(&mut self, _scope: &mut Scope, _context: &mut Context<'_>) -> Result<()> {
        Ok(())
    }

    /// Passes on what waits for a commit. It may be called several times before one.
    fn before_commit(&mut self, _scope: &mut Scope) -> Result<()> {
        Ok(())
    }

    /// Writes all changes into the operator's state, and returns that.
    fn seal(&mut self) -> Result<Option<&mut State>> {
        Ok(None)
    }

    /// Returns about how much memory waits for the commit.
    fn changed_bytes(&self) -> usize;
}
