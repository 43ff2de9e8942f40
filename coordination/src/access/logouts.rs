//! Remembers the logins to the console from which users have logged out, until those would have ended anyway.
//!
//! A login is known by its user and its end, which all cookies of that login have in common.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_protocol::internal::LogoutsChanged;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::{Error, ErrorCode, Timestamp};

/// Maximum number of logouts of one user. A full list also ends the user's logins that end before its first one, so
/// dropping that one revives nothing.
const PER_USER_MAX: usize = 64;
/// Maximum number of users with logouts. The logouts of further users are refused.
const USERS_MAX: usize = 50_000;
/// Maximum number of users whose outdated logouts one command removes.
const FORGOTTEN_MAX: usize = 100;

/// The sorted ends of the logins, in milliseconds since 1970, by user. No list is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Logouts(BTreeMap<Arc<str>, Arc<[i64]>>);

impl Logouts {
    pub(super) fn covers(&self, user: &str, ends_ms: i64) -> bool {
        self.0
            .get(user)
            .is_some_and(|ends| ends.contains(&ends_ms) || (ends.len() >= PER_USER_MAX && ends_ms < ends[0]))
    }

    /// Returns the records that add the logouts in `added`, and forget some whose logins have ended by `now`.
    ///
    /// # Errors
    /// `OVERLOADED` if too many users have logouts.
    pub(super) fn add(&self, added: &LogoutsChanged, now: Timestamp) -> Result<Vec<Kind>, Error> {
        let (user, is_over) = (added.user.as_str(), |ends_ms: &i64| *ends_ms <= now.get());
        let outdated = self.0.iter().filter(|(other, ends)| &***other != user && ends.iter().all(is_over));
        let mut records = Vec::from_iter(outdated.take(FORGOTTEN_MAX).map(|(other, _)| show(other, &[])));
        if self.0.len() - records.len() >= USERS_MAX && !self.0.contains_key(user) {
            let message = "too many users have logged out in the last hours; try again later";
            return Err(Error::new(ErrorCode::Overloaded, message));
        }
        let mut ends = self.0.get(user).map(|ends| ends.to_vec()).unwrap_or_default();
        ends.retain(|ends_ms| !is_over(ends_ms));
        ends.extend(&added.ends_ms);
        ends.sort_unstable();
        ends.dedup();
        records.push(show(user, &ends[ends.len().saturating_sub(PER_USER_MAX)..]));
        Ok(records)
    }

    pub(super) fn apply(&mut self, record: LogoutsChanged) {
        if record.ends_ms.is_empty() {
            self.0.remove(record.user.as_str());
        } else {
            self.0.insert(record.user.into(), record.ends_ms.into());
        }
    }

    pub(super) fn checkpoint_records(&self) -> impl Iterator<Item = Kind> {
        self.0.iter().map(|(user, ends)| show(user, ends))
    }
}

fn show(user: &str, ends_ms: &[i64]) -> Kind {
    Kind::LogoutsChanged(LogoutsChanged { user: user.to_owned(), ends_ms: ends_ms.to_vec() })
}

#[cfg(test)]
mod tests {
    use flowstone_basics::levels::gates;

    use super::*;
    use crate::access::AccessCommand;
    use crate::access::testing::Cluster;
    use crate::metadata::commands::MetadataCommand;

    fn log_out(cluster: &mut Cluster, user: &str, ends_ms: i64, now_ms: i64) -> Result<usize, Error> {
        let logouts = LogoutsChanged { user: user.to_owned(), ends_ms: vec![ends_ms] };
        cluster.run(MetadataCommand::Access(AccessCommand::LogOut { logouts, now: Timestamp::new(now_ms) }))
    }

    #[test]
    fn logout_ends_one_login_and_is_forgotten_after_its_end() {
        let level = gates::ENDED_SESSIONS.level().cast_signed();
        assert_eq!(log_out(&mut Cluster::at_level(level - 1), "User:ann", 100, 0), Ok(0));
        let mut cluster = Cluster::at_level(level);
        log_out(&mut cluster, "User:ann", 100, 0).expect("stored");
        let logins = [("User:ann", 100), ("User:ann", 99), ("User:bob", 100)];
        assert_eq!(logins.map(|(user, ends_ms)| cluster.rules().has_logged_out(user, ends_ms)), [true, false, false]);
        assert_eq!(cluster.restored().access(), cluster.rules());
        log_out(&mut cluster, "User:bob", 300, 100).expect("stored");
        assert_eq!(Vec::from_iter(cluster.rules().logouts.0.keys().map(|user| &**user)), ["User:bob"]);
    }

    #[test]
    fn many_logouts_take_bounded_space_and_revive_no_login() {
        let mut cluster = Cluster::at_level(gates::ENDED_SESSIONS.level().cast_signed());
        for ends_ms in 1..=200 {
            log_out(&mut cluster, "User:ann", ends_ms, 0).expect("stored");
        }
        assert_eq!(cluster.rules().logouts.0["User:ann"].len(), PER_USER_MAX);
        assert!((1..=200).all(|ends_ms| cluster.rules().has_logged_out("User:ann", ends_ms)));
        assert!(!cluster.rules().has_logged_out("User:ann", 201));
    }
}
