//! What queues have delivered of one partition: the state that every replica keeps, and the log entries that change it.
//!
//! A [`DeliveryState`] belongs to one queue. An entry sets the states of records, so applying it cannot fail.
//! [`QueueStates`] has the states of all queues, as a part of the partition's state machine. `flowstone_queues` decides
//! what the entries say.
//!
//! The crate uses no files, sockets or clocks.

#![forbid(unsafe_code)]

mod copy_order;
mod machine;
mod packing;
mod ranges;
mod record;
mod returned;
mod state;
#[cfg(test)]
mod tests;

pub use self::copy_order::check_copy_order;
pub use self::machine::{Fate, Loaded, QueueStates};
pub use self::packing::{is_packing_due, pack};
pub use self::ranges::{RangeWriter, accepts_of};
pub use self::record::{Caution, Generation, LockId, OpenRecord, Phase, QueueId, Transaction};
pub use self::returned::Returned;
pub use self::state::{DeliveryState, OPEN_MAX};
