//! Consumer groups that this broker coordinates. Their state machine is in `flowstone_coordination::groups`.
//!
//! ```text
//!   listeners --> calls ----+                       commands      (coordinator_routing)
//!                           +--> led, sessions --+------------> coordinator of the partition
//!   tasks: driver, lag -----+                    +<----------- committed state
//! ```
//!
//! The diagram shows which modules call which; "listeners" are the gRPC and Kafka servers. The modules submit commands
//! to the state machine through `coordinator_routing`, and read its committed state. "The partition" is the partition
//! of `__consumer_offsets` that stores the group.
//!
//! [`calls`] has the functions that clients call. [`led`] and [`sessions`] hold state that is valid only while this
//! broker leads the group's partition: member liveness and open sessions. The [`driver`] removes members that send no
//! heartbeats, computes assignments and deletes expired offsets. [`lag`] counts the records that groups have not read
//! yet.

pub mod calls;
pub(crate) mod classic;
mod classic_events;
pub mod classic_members;
mod consumer_protocol;
mod conversion;
pub mod driver;
mod hand_over;
pub(crate) mod lag;
pub mod led;
mod polled;
pub(crate) mod sessions;
pub mod shown_lag;
mod tasks;
