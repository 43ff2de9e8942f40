//! What a task asks of the steps that remember something.

use std::any::Any;
use std::task::Context;

use super::{Scope, State};
use crate::error::Result;

/// The two times that an operator can wait for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tick {
    /// The earliest time of the operator's inputs. No record that comes later has a `seen` below it.
    pub(crate) time: i64,
    /// The worker's clock.
    pub(crate) now: i64,
}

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
