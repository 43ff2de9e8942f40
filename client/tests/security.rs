//! TLS, logins, permissions, quotas and the local socket, as a program sees them.

#[path = "security/fake_auth.rs"]
mod fake_auth;
#[path = "security/logins.rs"]
mod logins;
#[path = "security/permissions.rs"]
mod permissions;
#[path = "security/secured.rs"]
mod secured;
#[path = "security/socket.rs"]
mod socket;
mod support;
#[path = "security/tls.rs"]
mod tls;
