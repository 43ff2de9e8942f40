//! Tests of TLS, logins, permissions, quotas and the audit log.

mod audit;
mod logins;
mod oidc;
mod permissions;
mod quotas;
mod readable_patterns;
mod tls;
