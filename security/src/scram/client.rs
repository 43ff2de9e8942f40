//! The client's side of a SCRAM exchange.

use std::fmt;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use zeroize::Zeroizing;

use super::keys::{Hash, Keys, check_iterations};
use super::syntax::{attribute, check_extensions, check_nonce, decode, encode, escape_name};
use crate::sasl::{self, SaslError};
use crate::secret::Secret;

/// The highest SCRAM iteration count that the client accepts. A malicious server could send a higher count to keep the
/// client's CPU busy.
const MAX_ITERATIONS: u32 = 1_000_000;

/// Header of the client's first SCRAM message. It declares no channel binding and no authorization id.
const HEADER: &str = "n,,";

/// State of a SCRAM client that has sent its first message and waits for the server's challenge.
#[derive(Debug)]
pub struct ClientLogin {
    hash: Hash,
    password: Secret,
    nonce: String,
    /// The client's first SCRAM message without its GS2 header: only the user name and the nonce.
    first_message: String,
}

impl ClientLogin {
    /// Starts a SCRAM login. Returns the login's state and the first message for the server. Generate the `nonce`
    /// argument with the function [`nonce`](super::nonce).
    pub fn start(hash: Hash, user: &str, password: &Secret, nonce: &str) -> (ClientLogin, Vec<u8>) {
        let first_message = format!("n={},r={nonce}", escape_name(user));
        let message = format!("{HEADER}{first_message}").into_bytes();
        (ClientLogin { hash, password: password.clone(), nonce: nonce.to_owned(), first_message }, message)
    }

    /// Answers the server's SCRAM challenge. Returns the login's next state and the message with the client's proof.
    /// The call hashes the password, which takes from milliseconds to about a second.
    pub fn prove(self, challenge: &[u8]) -> Result<(ClientProof, Vec<u8>), SaslError> {
        self.prove_cached(challenge, &mut SaltedPassword::default())
    }

    /// Returns the client's answer to the server's SCRAM challenge, like [`ClientLogin::prove`]. Skips hashing the
    /// password if `cache` already has the hash.
    pub fn prove_cached(
        self,
        challenge: &[u8],
        cache: &mut SaltedPassword,
    ) -> Result<(ClientProof, Vec<u8>), SaslError> {
        let challenge = sasl::text(challenge, sasl::MAX_MESSAGE_BYTES)?;
        let mut attributes = challenge.split(',');
        let nonce = attribute(&mut attributes, "r=", "the server's nonce is missing")?;
        let salt = decode(attribute(&mut attributes, "s=", "the salt is missing")?)?;
        let iterations = attribute(&mut attributes, "i=", "the iteration count is missing")?;
        check_extensions(attributes)?;
        check_nonce(nonce)?;
        if nonce.strip_prefix(&self.nonce).is_none_or(str::is_empty) {
            return Err(SaslError::Malformed("the server's nonce does not extend the client's nonce"));
        }
        if salt.is_empty() {
            return Err(SaslError::Malformed("the salt is empty"));
        }
        let iterations = iterations.parse().map_err(|_| SaslError::Malformed("the iteration count is not a number"))?;
        let iterations = check_iterations(iterations, MAX_ITERATIONS)?;

        let salted = cache.get_or_compute(self.hash, &self.password, &salt, iterations);
        let keys = Keys::derive(self.hash, salted, &salt, iterations);
        let without_proof = format!("c={},r={nonce}", encode(HEADER));
        let transcript = format!("{},{challenge},{without_proof}", self.first_message);
        let proof = keys.mask(&self.hash.client_key(salted), &transcript);
        let message = format!("{without_proof},p={}", encode(&proof)).into_bytes();
        Ok((ClientProof { server_signature: keys.server_signature(&transcript) }, message))
    }
}

/// Cache of the hashed password from the last SCRAM login. Later logins with the same password and salt reuse the hash
/// instead of computing it again.
#[derive(Default)]
pub struct SaltedPassword {
    /// The hash function, password, salt and iteration count that `salted` was computed from.
    inputs: Option<(Hash, Secret, Vec<u8>, u32)>,
    salted: Zeroizing<Vec<u8>>,
}

impl SaltedPassword {
    fn get_or_compute(&mut self, hash: Hash, password: &Secret, salt: &[u8], iterations: u32) -> &[u8] {
        let inputs = Some((hash, password.clone(), salt.to_vec(), iterations));
        if self.inputs != inputs {
            *self = SaltedPassword { inputs, salted: hash.salt_password(password, salt, iterations) };
        }
        &self.salted
    }
}

impl fmt::Debug for SaltedPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SaltedPassword").finish_non_exhaustive()
    }
}

/// A client that has sent its proof and waits for the server's signature.
pub struct ClientProof {
    server_signature: Vec<u8>,
}

impl ClientProof {
    /// Verifies the signature in the server's final SCRAM message. The client must not trust the server unless this
    /// succeeds.
    pub fn finish(self, message: &[u8]) -> Result<(), SaslError> {
        let message = sasl::text(message, sasl::MAX_MESSAGE_BYTES)?;
        if message.starts_with("e=") {
            return Err(SaslError::WrongProof);
        }
        let mut attributes = message.split(',');
        let signature = decode(attribute(&mut attributes, "v=", "the server's signature is missing")?)?;
        check_extensions(attributes)?;
        verify_slices_are_equal(&signature, &self.server_signature).map_err(|_| SaslError::WrongServerSignature)
    }
}

impl fmt::Debug for ClientProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientProof").finish_non_exhaustive()
    }
}
