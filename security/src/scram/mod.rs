//! SCRAM-SHA-256 and SCRAM-SHA-512 (RFC 5802, RFC 7677): both sides prove that they know a password without sending it.
//!
//! 1. The client sends its name and a nonce: [`ClientLogin::start`], [`ClientFirst::parse`].
//! 2. The server extends the nonce, and adds the salt and the iteration count: [`ClientFirst::challenge`].
//! 3. The client sends its proof: [`ClientLogin::prove`].
//! 4. The server verifies the proof and sends its signature: [`Challenge::finish`], [`ClientProof::finish`].
//!
//! Names and passwords are not normalized with SASLprep, because Kafka's clients do not normalize them.

mod client;
mod keys;
mod server;
mod syntax;
#[cfg(test)]
mod tests;

pub use client::{ClientLogin, ClientProof, SaltedPassword};
pub use keys::{Hash, ITERATIONS, Keys, MIN_ITERATIONS};
pub use server::{Challenge, ClientFirst};
pub use syntax::nonce;

pub use crate::sasl::SaslError as ScramError;
pub use crate::{oauth, plain};
