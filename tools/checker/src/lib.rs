//! Checks whether the acknowledgements and records that clients observed could have come from a correct log.
//!
//! ```
//! use std::time::Duration;
//! use flowstone_checker::{History, Isolation, Kind, Offset, PartitionId, SenderKind};
//!
//! let mut history = History::new();
//! let log = history.log("orders", PartitionId::new(0));
//! let sender = history.sender(SenderKind::IDEMPOTENT);
//! let lost = history.send(sender, log, Duration::ZERO);
//! history.acknowledged(lost, Offset::new(1), Duration::from_millis(2));
//!
//! // When all has healed: one reader reads everything.
//! let reader = history.reader(Isolation::ReadUncommitted);
//! history.assigned(reader, log, Offset::new(0));
//! history.read_past(reader, log, Offset::new(2));
//! history.fully_read(log);
//! let verdict = history.judge();
//! assert_eq!(verdict.anomalies[0].kind, Kind::Unseen);
//! ```
//!
//! [`queue`] has a history of its own, for the workers of a queue.
//!
//! # How it is used
//! A *value* is the unique payload of one test record.
//!
//! A workload records each event in a [`History`], in the order in which the events happen. It records a send before
//! the value is sent, the outcome once it is known, and a read once the record has arrived. The outcome of a send is
//! *acknowledged*, *failed* (the value is not stored and never will be) or *unknown* (the value may be stored now or
//! later). A send without an outcome counts as unknown. [`History::send`] gives each value a unique number, and
//! [`payload`] converts between numbers and bytes.
//!
//! # What it guarantees
//! - It raises no false alarms. A correct log cannot cause any reported anomaly, whatever the unknown outcomes were.
//! - It finds every anomaly that [`Kind`] lists, once a reader has passed the anomaly's offset. Offsets that no reader
//!   has passed are not checked.
//! - It needs about 50 bytes of memory per send and 8 bytes per offset. Reading an offset again needs no more memory.
//!
//! The crate must not depend on how a log works internally. It must not read a clock either: times are arguments.

#![forbid(unsafe_code)]

mod anomaly;
mod history;
mod ids;
mod judge;
mod marks;
mod offsets;
pub mod payload;
mod pipeline;
pub mod queue;
mod transactions;

pub use flowstone_protocol::{Offset, PartitionId};

pub use anomaly::{Anomaly, Kind, Verdict};
pub use history::{History, Isolation, Observed, ReaderId, SenderId, SenderKind};
pub use ids::{LogId, ValueId};
pub use marks::{Asked, GroupId, Mark, ObserverId, View};
pub use transactions::{TransactionEnd, TransactionId, TransactionWrite, TransactionWrites};
