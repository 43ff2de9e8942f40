//! Parcels: files that carry batches to brokers in other racks through a bucket, where traffic costs nothing.
//!
//! ```text
//!   batch --> Sender --put--> bucket --get--> Loader
//!               |  `-----------Load------------^ |
//!               |<------------Answer-------------'
//!               `--release--> Lines --> Raft --Reference--> Loader::resolve --> the batch
//! ```
//!
//! A parcel is never the only copy of a batch, and any parcel may vanish at any time. Whatever fails, each batch is
//! released by its deadline, and then goes directly, with a [`Reason`]. `docs/internals/parcels.md` has the design.
//!
//! The crate must not know a runtime, sockets, Raft or what a batch holds. Time and randomness are arguments.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod fuzz_targets;
mod layout;
mod lines;
mod load;
mod loader;
mod memory;
mod names;
mod outages;
mod pace;
mod places;
mod reason;
mod seal;
mod sender;
mod settings;
mod sweep;
#[cfg(test)]
mod tests;

pub use layout::{Unsealed, loaders};
pub use lines::{Lines, Ticket};
pub use load::{Answer, Load};
pub use loader::{Loader, Loading, Opened};
pub use names::{ParcelId, folder};
pub use places::Reference;
pub use reason::Reason;
pub use sender::{Effect, Offer, Released, Sender, Status};
pub use settings::Settings;
pub use sweep::Sweep;
