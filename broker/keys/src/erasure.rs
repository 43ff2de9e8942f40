//! The calls that find keys, erase them, and tell how far that has got. See `docs/internals/erasure.md`.

mod begin;
mod find;
mod status;

pub use self::begin::{erase, erase_all};
pub use self::find::find_keys;
pub use self::status::{describe, describe_all, done_to, list};
