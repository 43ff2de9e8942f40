//! Who uses a topic, and which of its bytes cross racks: a broker's table, the periods in which it is stored, and their
//! sums.
//!
//! ```text
//!   requests --> Meter --each hour--> Ledger --> Period, in `__usage` --> Summary --> rows, and `known_since`
//! ```
//!
//! No use is ever dropped. A full table gives up the client id, then the user, but never the topic. A time of which
//! nothing is stored shows as a gap between periods. So a topic is called unused only with evidence.
//!
//! The crate must not know a runtime, sockets or permissions. Its clock is an argument.

#![forbid(unsafe_code)]

mod connections;
mod knowledge;
mod ledger;
mod meter;
mod period;
mod side;
mod summary;

pub use connections::{ListedConnection, OpenConnections};
pub use knowledge::{known_since, verdict};
pub use ledger::Ledger;
pub use meter::{Meter, Tally, Total, Use};
pub use period::{Activity, BROKER, DAY_MS, EndedRun, Ending, HOUR_MS, OTHER, Period, Row, Span};
pub use side::Side;
pub use summary::{Detail, Figures, Question, Summary};
