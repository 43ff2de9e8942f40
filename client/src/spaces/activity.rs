//! The clients of a space, and what has hindered them.

use flowstone_protocol::pb;
use serde::Serialize;

use crate::security::Quota;

/// The clients of a space, and what has hindered them. A broker forgets its events when it restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceActivity {
    /// The users that the owner has created, sorted by name.
    pub users: Vec<SpaceUser>,
    /// The quotas that can apply to those users and to the owner.
    pub quotas: Vec<Quota>,
    /// The latest 100, newest first.
    pub refusals: Vec<Refusal>,
    /// The latest 100, newest first.
    pub slowdowns: Vec<Slowdown>,
    /// Bytes written per second on the busiest broker, over about ten seconds; `None` unless that rate is limited.
    pub bytes_in: Option<u64>,
    /// The same for the bytes that are read.
    pub bytes_out: Option<u64>,
    /// The brokers whose events are missing, because they have not answered.
    pub silent_brokers: Vec<i32>,
}

/// A user that the owner of a space has created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SpaceUser {
    /// `User:NAME`.
    pub principal: String,
    /// Whether a password is being replaced, and still valid.
    pub has_old_password: bool,
    /// Whether an administrator has disabled the user.
    pub disabled: bool,
    /// The SCRAM mechanisms for which it has a password, such as `SCRAM-SHA-256`.
    pub mechanisms: Vec<String>,
}

/// Equal refusals: of requests for a name of the space, or of requests and logins of its users and owners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Refusal {
    /// Who was refused.
    pub principal: String,
    /// IP address of the client.
    pub host: String,
    /// For people: what was tried.
    pub action: String,
    /// For people: why it fails.
    pub reason: String,
    /// How often it was refused.
    pub count: u64,
    /// Time of the last refusal, in milliseconds since 1970.
    pub last_ms: i64,
}

/// The pauses of one user because of one limit: a rate of the space, or a quota of its users and owners.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Slowdown {
    /// Who was paused.
    pub principal: String,
    /// For people: the limit.
    pub limit: String,
    /// Sum of the pauses of all its requests, in milliseconds.
    pub paused_ms: u64,
    /// When the last pause began, in milliseconds since 1970.
    pub last_ms: i64,
}

impl SpaceActivity {
    pub(super) fn from_pb(activity: pb::SpaceActivity) -> Self {
        let user = |pb::SpaceUser { principal, has_old_password, disabled, mechanisms }| SpaceUser {
            principal,
            has_old_password,
            disabled,
            mechanisms,
        };
        let refusal = |pb::SpaceRefusal { principal, host, action, reason, count, last_ms }| Refusal {
            principal,
            host,
            action,
            reason,
            count,
            last_ms,
        };
        let slowdown = |pb::SpaceSlowdown { principal, limit, paused_ms, last_ms }| Slowdown {
            principal,
            limit,
            paused_ms,
            last_ms,
        };
        Self {
            users: activity.users.into_iter().map(user).collect(),
            quotas: activity.quotas.into_iter().filter_map(Quota::from_pb).collect(),
            refusals: activity.refusals.into_iter().map(refusal).collect(),
            slowdowns: activity.slowdowns.into_iter().map(slowdown).collect(),
            bytes_in: activity.in_bytes_per_second,
            bytes_out: activity.out_bytes_per_second,
            silent_brokers: activity.silent_brokers,
        }
    }
}
