//! The server's side of a SCRAM exchange.

use super::keys::{Hash, Keys};
use super::syntax::{attribute, check_extensions, check_nonce, decode, encode, unescape_name};
use crate::sasl::{self, SaslError};

/// The first message that a client sends in a SCRAM login, parsed.
#[derive(Clone, Debug)]
pub struct ClientFirst {
    hash: Hash,
    user: String,
    nonce: String,
    /// GS2 header of the client's first SCRAM message, such as `n,,`. The client repeats it in its last message.
    header: String,
    /// The client's first SCRAM message without its GS2 header.
    body: String,
}

impl ClientFirst {
    /// Parses the client's first SCRAM message.
    pub fn parse(hash: Hash, message: &[u8]) -> Result<ClientFirst, SaslError> {
        let message = sasl::text(message, sasl::MAX_MESSAGE_BYTES)?;
        let (authorization_id, body) = sasl::split_header(message)?;
        let mut attributes = body.split(',');
        let user = unescape_name(attribute(&mut attributes, "n=", "the user name is missing")?)?;
        let nonce = attribute(&mut attributes, "r=", "the nonce is missing")?;
        check_extensions(attributes)?;
        check_nonce(nonce)?;
        sasl::check_user(&user)?;
        sasl::check_authorization_id(&unescape_name(authorization_id)?, &user)?;
        let header = message[..message.len() - body.len()].to_owned();
        Ok(ClientFirst { hash, user, nonce: nonce.to_owned(), header, body: body.to_owned() })
    }

    /// Returns the name that the client claims. It is not verified until [`Challenge::finish`] succeeds.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns the server's next state and its first SCRAM message. `keys` are the user's SCRAM keys, or decoy keys if
    /// the user is unknown. `nonce` is the server's part of the nonce, from [`nonce`](super::nonce).
    pub fn challenge(self, keys: Keys, nonce: &str) -> (Challenge, Vec<u8>) {
        let nonce = format!("{}{nonce}", self.nonce);
        let message = format!("r={nonce},s={},i={}", encode(&keys.salt), keys.iterations);
        (Challenge { first: self, keys, nonce, message: message.clone() }, message.into_bytes())
    }
}

/// State of a SCRAM server that has sent its challenge and waits for the client's proof.
#[derive(Debug)]
pub struct Challenge {
    first: ClientFirst,
    keys: Keys,
    /// The client's nonce followed by the server's.
    nonce: String,
    /// The server's first message.
    message: String,
}

impl Challenge {
    /// Returns the user name that the client sent. It is not verified yet.
    pub fn user(&self) -> &str {
        self.first.user()
    }

    /// Verifies the client's last message, and returns the server's last message.
    pub fn finish(self, message: &[u8]) -> Result<Vec<u8>, SaslError> {
        let message = sasl::text(message, sasl::MAX_MESSAGE_BYTES)?;
        let (without_proof, proof) = message.rsplit_once(",p=").ok_or(SaslError::Malformed("the proof is missing"))?;
        let mut attributes = without_proof.split(',');
        let header = decode(attribute(&mut attributes, "c=", "the channel binding is missing")?)?;
        let nonce = attribute(&mut attributes, "r=", "the nonce is missing")?;
        check_extensions(attributes)?;
        if header != self.first.header.as_bytes() {
            return Err(SaslError::Malformed("the channel binding differs from the header of the first message"));
        }
        if !self.accepts_nonce(nonce) {
            return Err(SaslError::Malformed("the nonce differs from the one that the server sent"));
        }
        let proof = decode(proof)?;
        if proof.len() != self.first.hash.output_bytes() {
            return Err(SaslError::Malformed("the proof does not have the length of the hash"));
        }
        let transcript = format!("{},{},{without_proof}", self.first.body, self.message);
        if !self.keys.matches_client_key(&self.keys.mask(&proof, &transcript)) {
            return Err(SaslError::WrongProof);
        }
        Ok(format!("v={}", encode(self.keys.server_signature(&transcript))).into_bytes())
    }

    /// Returns whether the nonce in the client's last message is the one that the server sent.
    ///
    /// The nonces must match exactly (CVE-2024-56128), with one exception: librdkafka before 2.6.1 prepends the
    /// client's nonce a second time (librdkafka#4895). Accepting that form allows no replay, because it still contains
    /// the server's nonce.
    fn accepts_nonce(&self, nonce: &str) -> bool {
        nonce == self.nonce || nonce.strip_prefix(&self.first.nonce) == Some(&self.nonce)
    }
}
