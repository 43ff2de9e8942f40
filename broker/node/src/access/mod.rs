//! Authenticates the clients of this broker and checks their permissions.
//!
//! ```text
//!   listener --Origin--> Access --Caller--> core --Caller::check--> rules in the metadata
//!                          |                            |
//!          certificate, password, token, JWT      audit log, quotas
//! ```
//!
//! In the diagram, `Origin` describes the client's connection, and `Caller` is the authenticated client. "core" is the
//! code that executes the request. The bottom row shows what `Access` verifies, and what else `Caller` uses.
//!
//! The code that accepts a request gets a [`Caller`] from [`Access`], and passes it to every function that reads,
//! writes or changes something for this request. The [`Caller`] is the only place for permission checks.

mod activity;
mod admission;
pub mod audit;
mod authentication;
mod caller;
mod denial;
mod identity;
mod login;
mod oidc;
mod passwords;
mod policy;
mod quotas;
mod reach;
mod recent;
mod sessions;
pub mod stored_caller;
mod token_keys;
mod user_counters;
mod work_clock;

pub use flowstone_broker_net::sockets::origin::{Channel, Origin};
pub use flowstone_coordination::access::{Mode, Operation, Resource};

pub(crate) use self::activity::newest_events;
pub use self::authentication::Access;
pub use self::caller::Caller;
pub(crate) use self::caller::CallerWatch;
pub use self::login::{Login, Step};
pub use self::oidc::{Oidc, Provider, TOKEN_HEADER_BYTES};
pub use self::quotas::{Load, ReadTurn, THROTTLE_MAX, TopicRef, Usage, WriteTurn};
pub use self::reach::permission_reach;
pub use self::sessions::is_due_for_renewal;
pub(crate) use self::token_keys::KeySource;
pub use self::work_clock::WorkClock;
