//! Verifies JSON Web Tokens of an OIDC identity provider against its published keys.
//!
//! The keys come only from the broker's configuration. A key or a URL in a token's header (`jwk`, `x5c`, `jku`, `x5u`) is
//! ignored.

mod algorithm;
mod claims;
mod groups;
mod keys;
#[cfg(test)]
mod provider_tests;
#[cfg(test)]
mod tests;
mod verify;

pub use groups::Groups;
pub use keys::KeySet;
pub use verify::{Expected, Identity, JwtError, check_id_token, verify};
