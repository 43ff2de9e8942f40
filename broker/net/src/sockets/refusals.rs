//! Remembers why connections were refused lately, for the log and for the cluster's health. The refused client cannot
//! be told: its connection is closed before its first byte is read.

use std::mem::discriminant;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use flowstone_broker_config::ConnectionLimit;
use flowstone_protocol::{Advice, advice};
use parking_lot::Mutex;

/// Minimum interval between two log messages about one reason.
const LOG_EVERY: Duration = Duration::from_secs(10);
/// Time without a refusal after which a reason is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(5 * 60);

/// Why a connection was refused.
#[derive(Clone, Debug)]
pub(super) enum Reason {
    /// A listener has reached this limit.
    Limit(ConnectionLimit),
    /// All listeners together have reached this limit.
    Shared(ConnectionLimit),
    /// The connection had not logged in, and was closed for a newer one. At most `logins_max` may wait for a login.
    Displaced { limit: ConnectionLimit, logins_max: usize },
    /// The client's address has used up a quota. Has the error's text.
    Quota(String),
    /// The system could not accept the connection. Has the error's text.
    NotAccepted(String),
}

impl Reason {
    fn key(&self) -> Option<&'static str> {
        match self {
            Self::Limit(limit) | Self::Shared(limit) | Self::Displaced { limit, .. } => Some(limit.key),
            Self::Quota(_) | Self::NotAccepted(_) => None,
        }
    }

    fn is_like(&self, other: &Self) -> bool {
        discriminant(self) == discriminant(other) && self.key() == other.key()
    }

    fn why(&self) -> String {
        match self {
            Self::Limit(limit) => format!("`{}` is reached, which is {limit}", limit.key),
            Self::Shared(limit) => format!(
                "the open files allow {} connections (`{}`), and all are in use or kept for other protocols",
                limit.value, limit.key
            ),
            Self::Displaced { limit, logins_max } => format!(
                "too many connections have not logged in, so old ones are closed; at most {logins_max} may wait, within \
                 `{}`, which is {limit}",
                limit.key
            ),
            Self::Quota(error) => error.clone(),
            Self::NotAccepted(error) => format!("the system cannot accept them: {error}"),
        }
    }

    fn remedy(&self) -> Advice {
        match self {
            Self::Limit(limit) | Self::Shared(limit) => {
                advice!(refused_clients_are_admitted, "stop the client that opens too many, or {}", limit.remedy())
            }
            Self::Displaced { limit, .. } => {
                advice!(refused_clients_are_admitted, "stop the client that does not log in, or {}", limit.remedy())
            }
            Self::Quota(_) => advice!(
                refused_clients_are_admitted,
                "stop the client that opens too many, or raise its quota: `flowstone quota list`"
            ),
            Self::NotAccepted(_) => {
                advice!(
                    clock_and_limit_on_files_are_corrected,
                    "with too many open files, raise the hard limit (`LimitNOFILE=`, `ulimit -Hn`), and restart the broker"
                )
            }
        }
    }
}

/// The refusals for one reason, since that reason was last forgotten.
#[derive(Debug)]
struct Series {
    reason: Reason,
    count: u64,
    last_address: Option<IpAddr>,
    last_at: Instant,
    logged_at: Option<Instant>,
}

impl Series {
    fn is_recent(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_at) < FORGET_AFTER
    }
}

/// A reason for which connections were refused lately, as text for an operator.
#[derive(Debug)]
pub struct Finding {
    /// What happened, as a sentence without its subject: "has refused 3 connections…".
    pub what: String,
    pub remedy: String,
}

/// The recent refusals of a broker's listeners.
#[derive(Debug, Default)]
pub struct Refusals {
    /// At most one for each kind of [`Reason`] and key. Locked only briefly, and not while a message is logged.
    series: Mutex<Vec<Series>>,
}

impl Refusals {
    /// Records a refusal, and logs it unless its reason was logged a moment ago.
    pub(super) fn report(&self, reason: &Reason, address: Option<IpAddr>) {
        if let Some(refused) = self.record(reason, address, Instant::now()) {
            let (address, limit) = (address.map(tracing::field::display), reason.key());
            tracing::warn!(refused, address, limit, "refusing connections: {}; {}", reason.why(), reason.remedy());
        }
    }

    /// Records a refusal. If a log message is due, returns the number of all recent refusals for this reason.
    fn record(&self, reason: &Reason, last_address: Option<IpAddr>, now: Instant) -> Option<u64> {
        let mut all = self.series.lock();
        all.retain(|series| series.is_recent(now));
        let known = all.iter().position(|series| series.reason.is_like(reason)).map(|at| all.swap_remove(at));
        let (before, logged_at) = known.map_or((0, None), |series| (series.count, series.logged_at));
        let is_due = logged_at.is_none_or(|at| now.saturating_duration_since(at) >= LOG_EVERY);
        let (count, logged_at) = (before + 1, if is_due { Some(now) } else { logged_at });
        all.push(Series { reason: reason.clone(), count, last_address, last_at: now, logged_at });
        is_due.then_some(count)
    }

    /// Returns a finding for each reason that has refused a connection in the last five minutes.
    pub fn findings(&self, now: Instant) -> Vec<Finding> {
        let finding = |Series { reason, count, last_address, .. }: &Series| {
            let from = last_address.map(|address| format!(", the last from {address}")).unwrap_or_default();
            let done = match reason {
                Reason::NotAccepted(_) => "has left connections waiting".to_owned(),
                _ => format!("has refused {count} connection{}{from}", if *count == 1 { "" } else { "s" }),
            };
            Finding { what: format!("{done}: {}", reason.why()), remedy: reason.remedy().into() }
        };
        let all = self.series.lock();
        let mut recent: Vec<&Series> = all.iter().filter(|series| series.is_recent(now)).collect();
        recent.sort_by_key(|series| series.reason.key());
        recent.into_iter().map(finding).collect()
    }
}

#[cfg(test)]
mod tests {
    use flowstone_broker_config::{Config, Machine};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn reasons() -> [Reason; 2] {
        let mut config = Config::dev("data", 0);
        config.fit_to(Machine::new(Some(1 << 30), 1 << 20));
        let limits = config.connection_limits().kafka;
        [Reason::Limit(limits.total), Reason::Limit(limits.per_address)]
    }

    #[test]
    fn each_limit_is_logged_at_once_and_then_rarely_with_its_count() {
        let (refusals, [total, per_address], start) = (Refusals::default(), reasons(), Instant::now());
        let logged = (0..25).filter_map(|seconds| refusals.record(&total, None, start + seconds * SECOND));
        assert_eq!(logged.collect::<Vec<_>>(), [1, 11, 21]);
        assert_eq!(refusals.record(&per_address, None, start + 24 * SECOND), Some(1));
    }

    #[test]
    fn finding_names_the_limit_and_ends_five_minutes_after_the_last_refusal() {
        let (refusals, [total, _], start) = (Refusals::default(), reasons(), Instant::now());
        let last = start + 200 * SECOND;
        refusals.record(&total, Some([10, 0, 0, 1].into()), start);
        refusals.record(&total, Some([10, 0, 0, 2].into()), last);
        let findings = refusals.findings(last + FORGET_AFTER - SECOND);
        let [Finding { what, remedy }] = &findings[..] else { panic!("{findings:?}") };
        let why = "`limits.kafka_connections` is reached, which is 10485 (from the memory)";
        assert_eq!(*what, format!("has refused 2 connections, the last from 10.0.0.2: {why}"));
        assert!(remedy.contains("more memory or set `limits.kafka_connections`"), "{remedy}");
        assert!(refusals.findings(last + FORGET_AFTER).is_empty());
        assert_eq!(refusals.record(&total, None, last + FORGET_AFTER), Some(1), "the count starts again");
    }
}
