//! The numbers by which the parts of a plan refer to each other.

/// Index in [`Plan::inputs`](super::Plan::inputs).
pub(crate) type InputId = usize;
/// Index in [`Plan::operators`](super::Plan::operators). An operator's id is above those of all operators before it in the flow of records.
pub(crate) type OperatorId = usize;
/// Index in [`Plan::outputs`](super::Plan::outputs).
pub(crate) type OutputId = usize;
/// Index in [`Plan::steps`](super::Plan::steps).
pub(crate) type StepId = usize;
