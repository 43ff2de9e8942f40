//! The messages that the two sides exchange after `START_REPLICATION`.

use crate::error::Error;
use crate::lsn::Lsn;

/// Microseconds from 1970 to 2000, from where PostgreSQL counts time.
pub const EPOCH_US: i64 = 946_684_800_000_000;

/// A message from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// A message of the output plugin.
    Data {
        /// Position of the change in the WAL; 0 for a message that describes none.
        lsn: Lsn,
        /// The plugin's bytes.
        message: &'a [u8],
    },
    /// A sign of life.
    Keepalive {
        /// Position up to which the server has read the WAL, and has sent each committed transaction.
        sent: Lsn,
        /// Whether the server asks for a [`status`] at once.
        wants_status: bool,
    },
}

impl<'a> Frame<'a> {
    /// Reads what [`Connection::next_copied`](crate::Connection::next_copied) has returned.
    #[inline]
    pub fn parse(data: &'a [u8]) -> Result<Self, Error> {
        let lsn = data.get(1..).and_then(<[u8]>::first_chunk).map(|bytes| Lsn(u64::from_be_bytes(*bytes)));
        match (data.first(), lsn) {
            (Some(b'w'), Some(lsn)) if data.len() >= 25 => Ok(Self::Data { lsn, message: &data[25..] }),
            (Some(b'k'), Some(sent)) if data.len() >= 18 => Ok(Self::Keepalive { sent, wants_status: data[17] != 0 }),
            _ => Err(Error::Protocol("a damaged message of the replication".to_owned())),
        }
    }
}

/// Returns the message that lets the slot drop the WAL before `confirmed`. `now_us` counts from 1970. With
/// `wants_keepalive`, the server answers at once.
pub fn status(confirmed: Lsn, now_us: i64, wants_keepalive: bool) -> Vec<u8> {
    let (lsn, clock) = (confirmed.0.to_be_bytes(), (now_us - EPOCH_US).to_be_bytes());
    [&b"r"[..], &lsn, &lsn, &lsn, &clock, &[u8::from(wants_keepalive)]].concat()
}
