//! TLS, SCRAM, tokens and certificates for Flowstone's brokers and clients.
//!
//! This crate opens no sockets. Only [`small_file`], [`Secret::read`] and [`tls::Roots::system`] read files. The login
//! protocols take the current time and their nonces as arguments. The Cargo feature `server` adds the parts that clients
//! do not need.

#[cfg(feature = "server")]
pub mod authority;
#[cfg(feature = "server")]
pub mod certificate;
#[cfg(feature = "server")]
pub mod code_flow;
#[cfg(feature = "server")]
pub mod jwt;
pub mod oauth;
mod pem;
pub mod plain;
mod random;
mod sasl;
pub mod scram;
mod secret;
#[cfg(feature = "server")]
pub mod session;
pub mod small_file;
pub mod tls;
#[cfg(feature = "server")]
pub mod token;

pub use random::random;
pub use rustls;
pub use sasl::SaslError;
pub use secret::Secret;

/// Returns `text` as Notepad or PowerShell saves it.
#[cfg(test)]
fn as_utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(bytes_of).collect()
}
