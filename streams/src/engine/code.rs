//! The functions that tasks call. They stand beside the plan, and not in it, because they read the plan.

use super::{Operator, Raw, Scope, State};
use crate::error::Result;
use crate::layout::Layout;
use crate::plan::{InputId, OperatorId};

/// Decodes a record, and passes it to the first steps.
pub(crate) type Decoder = Box<dyn Fn(&mut Scope, Raw<'_>) -> Result<()> + Send + Sync>;

/// Creates an operator for one task. It gets a [`State`] if its plan has a store.
pub(crate) type Opener = Box<dyn Fn(Option<State>, &Layout, OperatorId) -> Result<Box<dyn Operator>> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Code {
    /// By [`InputId`]. Each input has at least one.
    pub(super) decoders: Vec<Vec<Decoder>>,
    /// By [`OperatorId`].
    pub(crate) openers: Vec<Opener>,
}

impl Code {
    /// Returns the decoders that an input has so far.
    pub(crate) fn decoders_of(&mut self, input: InputId) -> &mut Vec<Decoder> {
        self.decoders.resize_with(self.decoders.len().max(input + 1), Vec::new);
        &mut self.decoders[input]
    }
}
