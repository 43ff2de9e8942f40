//! Values, their types, and the conversions between them.

pub(crate) mod cast;
pub(crate) mod datum;
pub(crate) mod number;
pub(crate) mod packing;
pub(crate) mod time;
pub(crate) mod types;
