//! The columns of a topic's table.
