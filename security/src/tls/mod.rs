//! Builds rustls configurations for clients and servers from the contents of PEM files.
//!
//! All configurations allow TLS 1.2 and 1.3. None allows early data or resumes sessions, so each connection verifies
//! the certificates again.

mod clients;
mod config;
mod error;
mod exceptions;
mod explain;
mod material;
#[cfg(all(test, feature = "server"))]
mod openssl_tests;
mod parsed;
#[cfg(all(test, feature = "server"))]
mod tests;
mod trust;
mod verifier;

pub use clients::TrustedClients;
pub use config::{
    ALPN_H2, ALPN_HTTP1, ClientCertificates, client_config, common_name_config, peer_config, server_config, server_name,
};
pub use error::TlsError;
pub use explain::{explain, lacks_dns_names};
pub use material::Identity;
pub use trust::Roots;
#[cfg(feature = "server")]
pub(crate) use {parsed::Parsed, verifier::is_host};
