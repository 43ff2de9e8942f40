//! Erases keys from topics and their dead letters, and collects the evidence. The command line and the HTTP API use it.
//!
//! An [`Eraser`] has brokers search every partition, and decides which stored keys are the named ones. It returns a
//! [`Report`] of what it has found or erased, and a [`Receipt`] of the places that still have the records. A topic that
//! fails is named there, and does not stop the others. [`UnderWay`] lists the unfinished erasures of all topics.
//!
//! The crate stores nothing, and never knows the broker's internals.

#![forbid(unsafe_code)]

mod calls;
mod deleted;
mod eraser;
mod evidence;
mod forms;
mod json;
mod key;
pub mod key_file;
mod letters;
mod matcher;
mod places;
mod receipt;
mod report;
mod request;
mod scope;
mod search;
mod table_mark;
mod under_way;

pub use eraser::Eraser;
pub use flowstone_client::keys::ErasureState;
pub use key::Key;
pub use matcher::Matcher;
pub use receipt::{KeyReceipt, Place, Receipt, Replica, TopicReceipt};
pub use report::{Found, Outcome, Report, TopicReport};
pub use request::Request;
pub use table_mark::TableMark;
pub use under_way::{OpenErasure, UnderWay};
