//! Verifies JSON Web Tokens of an OIDC identity provider against its published keys.
//!
//! The keys come only from the broker's configuration. A token that names a URL or carries a key is refused.

mod keys;
#[cfg(test)]
mod tests;
mod verify;

pub use keys::KeySet;
pub use verify::{Expected, Identity, JwtError, verify};
