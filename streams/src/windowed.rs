//! What a window gives.

use serde::{Deserialize, Serialize};

use crate::timestamp::Timestamp;

/// The result of one window of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Windowed<A> {
    /// The first time in the window. For a session or a number of records, it is that of the earliest record.
    pub start: Timestamp,
    /// The first time after the window. A session ends one gap after its last record.
    pub end: Timestamp,
    /// The sum of the window's records.
    pub value: A,
    /// False for an [early](crate::InWindow::early) result, and for an [open](crate::Running::windows) window.
    pub is_final: bool,
}
