//! The use of one limit in one place.

use std::sync::Arc;

use flowstone_protocol::pb;

use super::list::{Limit, Named};
use super::users::{self, Share};

/// Use of a limit from which the health warns of it.
const WARNING_PERCENT: u128 = 80;

/// How much a count collects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    Totals,
    /// Also each name with its part of the use.
    Users,
}

/// How much of a limit is used.
#[derive(Clone, Debug)]
pub struct LimitUse {
    pub limit: Limit,
    pub used: usize,
    pub max: usize,
    /// The coordinator's partition or the listener that was counted; empty if a broker has the limit only once.
    pub place: String,
    /// Unsorted, because a count holds a lock. Empty with [`Detail::Totals`].
    users: Vec<Share>,
}

impl LimitUse {
    /// Returns a use without users.
    pub fn new(limit: Limit, used: usize, max: usize) -> Self {
        Self { limit, used, max, place: String::new(), users: Vec::new() }
    }

    /// Returns the sum of `parts`, or the largest of them if each name [has the limit for itself](Limit::is_per_name).
    pub fn of_parts<N: Into<Arc<str>>>(
        limit: Limit,
        max: usize,
        detail: Detail,
        parts: impl IntoIterator<Item = (N, usize)>,
    ) -> Self {
        let mut counted = Self::new(limit, 0, max);
        for (name, used) in parts {
            counted.used = if limit.is_per_name() { counted.used.max(used) } else { counted.used + used };
            if detail == Detail::Users && used > 0 {
                counted.users.push(Share { name: name.into(), used });
            }
        }
        counted
    }

    /// Adds the users to a use whose total is known. `parts` is not read for [`Detail::Totals`].
    #[must_use]
    pub fn by<N: Into<Arc<str>>>(self, detail: Detail, parts: impl IntoIterator<Item = (N, usize)>) -> Self {
        match detail {
            Detail::Totals => self,
            Detail::Users => Self { users: Self::of_parts(self.limit, self.max, detail, parts).users, ..self },
        }
    }

    #[must_use]
    pub fn at(self, place: impl Into<String>) -> Self {
        Self { place: place.into(), ..self }
    }

    pub fn fill(&self) -> u128 {
        fill(self.used as u64, self.max as u64)
    }

    pub fn is_nearly_used_up(&self) -> bool {
        is_nearly_used_up(self.used as u64, self.max as u64)
    }

    /// Finds the largest users, which sorts all names. The message names no broker and no remedy.
    pub fn into_pb(self) -> pb::LimitUse {
        let has_families = !self.limit.is_per_name() && self.limit.users() != Named::Addresses;
        pb::LimitUse {
            name: self.limit.name().to_owned(),
            used: self.used as u64,
            max: self.max as u64,
            place: self.place,
            users: if has_families { users::largest_families(self.users) } else { users::largest(self.users) },
            ..pb::LimitUse::default()
        }
    }
}

/// Returns a number that orders uses by how near they are to their limits.
pub fn fill(used: u64, max: u64) -> u128 {
    (u128::from(used) << 64) / u128::from(max.max(1))
}

/// Returns whether the health warns of this use. A limit of 0 turns a feature off, and gets no warning.
pub fn is_nearly_used_up(used: u64, max: u64) -> bool {
    used > 0 && u128::from(used) * 100 >= u128::from(max) * WARNING_PERCENT
}
