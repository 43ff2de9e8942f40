//! Verifies JSON Web Tokens of an OIDC identity provider against its published keys.
//!
//! The keys come only from the broker's configuration. A key or a URL in a token's header (`jwk`, `x5c`, `jku`, `x5u`) is
//! ignored.
//!
//! aws-lc-rs does the cryptography. The library `jsonwebtoken` is not used: it lacks ES512, reads the system's clock,
//! and checks the signature before the claims. `docs/internals/security.md` has all the reasons.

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
