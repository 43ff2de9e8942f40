//! Durations and sizes as people write them: `250ms`, `1h30m`, `1.5h`, `64 KiB`, `1.5GB`.
//!
//! Settings, flags and parameters all use these two parsers. They compute with integers, so no digit is lost. The module
//! knows no setting: callers check limits, handle words such as `-1`, and write the error texts.
//!
//! `web/console/src/kit/units.js` reads the same spellings. Both are tested with `spellings.txt`.

mod decimal;
pub mod duration;
#[doc(hidden)]
pub mod fuzz_targets;
pub mod size;
#[cfg(test)]
mod tests;
