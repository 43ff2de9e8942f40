//! What travels with a value from step to step: its times, and whether it may be taken back.

use std::hash::Hasher;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Moment {
    pub(crate) time: i64,
    /// The newest time that the record's source partition had shown, up to this record. It decides whether the record
    /// is late, so that a replay decides the same, whatever the other partitions did meanwhile.
    pub(crate) seen: i64,
    pub(crate) standing: Standing,
}

/// Whether a value may be taken back. The number is the [id](result_id) of the result from which the value comes.
///
/// A result is corrected by two values: its withdrawal, and then the correction. Both pass the steps that it has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Standing {
    #[default]
    Firm,
    /// The value may be withdrawn until the firm time has passed its `seen`.
    Tentative(u64),
    /// As `Tentative`, in the place of a value that has been withdrawn.
    Correction(u64),
    /// The value is an earlier one, with its times, and no longer counts.
    Withdrawal(u64),
}

impl Moment {
    /// Returns the moment of a result of a step that holds records back. Such a result is never late.
    #[inline]
    pub(crate) fn of_result(time: i64, standing: Standing) -> Self {
        Self { time, seen: time, standing }
    }

    /// Returns the same times for a value that is never taken back.
    #[inline]
    pub(crate) fn firm(self) -> Self {
        Self { standing: Standing::Firm, ..self }
    }
}

impl Standing {
    #[inline]
    pub(crate) fn id(self) -> Option<u64> {
        match self {
            Self::Firm => None,
            Self::Tentative(id) | Self::Correction(id) | Self::Withdrawal(id) => Some(id),
        }
    }

    #[inline]
    pub(crate) fn is_withdrawal(self) -> bool {
        matches!(self, Self::Withdrawal(_))
    }

    /// Returns whether the value is one of the two that correct a result.
    pub(crate) fn corrects(self) -> bool {
        matches!(self, Self::Correction(_) | Self::Withdrawal(_))
    }

    /// Returns the standing of a tentative result that is made from a value with this standing.
    pub(crate) fn with_id(self, id: u64) -> Self {
        match self {
            Self::Firm | Self::Tentative(_) => Self::Tentative(id),
            Self::Correction(_) => Self::Correction(id),
            Self::Withdrawal(_) => Self::Withdrawal(id),
        }
    }
}

/// Returns the id that a result shares with its withdrawals and corrections. Ids are stored, so this must never change.
pub(crate) fn result_id(store: &str, key: &[u8], numbers: &[i64]) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(store.as_bytes());
    hasher.write(&[0]);
    hasher.write(key);
    numbers.iter().for_each(|number| hasher.write(&number.to_be_bytes()));
    hasher.finish()
}
