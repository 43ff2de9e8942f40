//! A connection to PostgreSQL, with simple queries, `COPY` and logical replication.
//!
//! All values travel as text, in styles that do not depend on the server's settings. A password is read when a login
//! needs it, and is in no message. There is no pool, no prepared statement and no background task.

#![forbid(unsafe_code)]

mod connection;
mod error;
mod login;
mod lsn;
mod parameters;
mod quoting;
pub mod replication;
mod row;
mod target;
mod tls;
mod wire;

pub use connection::Connection;
pub use error::{Error, ServerError};
pub use lsn::Lsn;
pub use quoting::{TableName, push_copy_text, quote_name, quote_text};
pub use row::Row;
pub use target::Target;

/// The fuzz target of this crate's parsers.
#[doc(hidden)]
pub fn fuzz(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = (Target::with_environment(&text, &|_| None), Row::parse_message(bytes), ServerError::parse(bytes));
    let _ = replication::Frame::parse(bytes);
    if let Ok(table) = text.parse::<TableName>() {
        assert_eq!(table.to_string().parse(), Ok(table));
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn parsers_take_any_mix_of_their_tokens() {
        let tokens = [
            "postgresql://",
            "host=",
            "port",
            "'",
            "\"",
            "\\",
            "%",
            "@",
            ":",
            "/",
            "?",
            "=",
            ",",
            "[",
            "]",
            ".",
            " ",
            "é",
            "a",
            "\0",
        ];
        for seed in 0..20_000_usize {
            let picks = (0..=seed % 6).map(|place| tokens[seed.wrapping_mul(7919) / 20_usize.pow(place as u32) % 20]);
            super::fuzz(picks.collect::<String>().as_bytes());
        }
    }
}
