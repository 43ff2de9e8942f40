//! Derives SCRAM keys from a password. A server stores these keys instead of the password.

use std::fmt;
use std::num::NonZeroU32;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::{digest, hmac, pbkdf2};
use zeroize::Zeroizing;

use crate::random::random;
use crate::sasl::SaslError;
use crate::secret::Secret;

/// The iteration count of new SCRAM keys. As in Kafka, a server refuses to store keys with a higher count.
pub const ITERATIONS: u32 = 16_384;
/// The lowest iteration count that clients and servers accept (RFC 7677).
pub const MIN_ITERATIONS: u32 = 4096;

const SALT_BYTES: usize = 24;
const MAX_SALT_BYTES: usize = 1024;

/// The hash function of a SCRAM mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Hash {
    /// SHA-256, the hash function of `SCRAM-SHA-256`.
    Sha256,
    /// SHA-512, the hash function of `SCRAM-SHA-512`.
    Sha512,
}

impl Hash {
    /// All hash functions that are supported for SCRAM: SHA-256 and SHA-512.
    pub const ALL: [Hash; 2] = [Hash::Sha256, Hash::Sha512];

    /// Returns the name of the SASL mechanism.
    pub const fn mechanism(self) -> &'static str {
        match self {
            Hash::Sha256 => "SCRAM-SHA-256",
            Hash::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Returns the hash function of a SASL mechanism, or `None` if the mechanism is not SCRAM.
    pub fn from_mechanism(mechanism: &str) -> Option<Hash> {
        Hash::ALL.into_iter().find(|hash| hash.mechanism() == mechanism)
    }

    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Hash::Sha256 => hmac::HMAC_SHA256,
            Hash::Sha512 => hmac::HMAC_SHA512,
        }
    }

    pub(super) fn output_bytes(self) -> usize {
        self.algorithm().digest_algorithm().output_len()
    }

    pub(super) fn digest(self, data: &[u8]) -> Vec<u8> {
        digest::digest(self.algorithm().digest_algorithm(), data).as_ref().to_vec()
    }

    pub(super) fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), data).as_ref().to_vec()
    }

    /// Computes SCRAM's salted password with PBKDF2, which is the slow step of deriving keys. The caller must have
    /// checked that `iterations` is valid.
    pub(super) fn salt_password(self, password: &Secret, salt: &[u8], iterations: u32) -> Zeroizing<Vec<u8>> {
        let algorithm = match self {
            Hash::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Hash::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let iterations = NonZeroU32::new(iterations).expect("the iteration count was checked");
        let mut salted = Zeroizing::new(vec![0; self.output_bytes()]);
        pbkdf2::derive(algorithm, iterations, salt, password.expose().as_bytes(), &mut salted);
        salted
    }

    pub(super) fn client_key(self, salted: &[u8]) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(self.hmac(salted, b"Client Key"))
    }
}

/// What a server needs to verify one user's password with one hash function.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    /// The hash function.
    pub hash: Hash,
    /// Random bytes that are hashed with the password. The server sends them to any client.
    pub salt: Vec<u8>,
    /// The number of times that the password is hashed.
    pub iterations: u32,
    /// The key that verifies the client's proof.
    pub stored_key: Vec<u8>,
    /// The key that the server signs its last message with.
    pub server_key: Vec<u8>,
}

impl Keys {
    /// Derives keys from a password with a new salt. Takes some milliseconds.
    pub fn generate(hash: Hash, password: &Secret) -> Keys {
        let salt = random::<SALT_BYTES>();
        Keys::derive(hash, &hash.salt_password(password, &salt, ITERATIONS), &salt, ITERATIONS)
    }

    /// Derives keys from a password with a given salt. Takes some milliseconds.
    pub fn with_salt(hash: Hash, password: &Secret, salt: &[u8], iterations: u32) -> Result<Keys, SaslError> {
        let iterations = check_iterations(iterations.into(), ITERATIONS)?;
        Keys::from_salted_password(hash, &hash.salt_password(password, salt, iterations), salt, iterations)
    }

    /// Derives keys from a password that is already hashed, which is what Kafka's tools send.
    pub fn from_salted_password(hash: Hash, salted: &[u8], salt: &[u8], iterations: u32) -> Result<Keys, SaslError> {
        if salted.len() != hash.output_bytes() {
            return Err(SaslError::InvalidKeys("the salted password does not have the length of the hash"));
        }
        let keys = Keys::derive(hash, salted, salt, iterations);
        keys.check()?;
        Ok(keys)
    }

    pub(super) fn derive(hash: Hash, salted: &[u8], salt: &[u8], iterations: u32) -> Keys {
        let stored_key = hash.digest(&hash.client_key(salted));
        Keys { hash, salt: salt.to_vec(), iterations, stored_key, server_key: hash.hmac(salted, b"Server Key") }
    }

    /// Returns fake SCRAM keys for a user that does not exist. No password matches them.
    ///
    /// The salt is derived from the secret `decoy_key` and the user name. It looks like a real salt and stays the same
    /// between login attempts. The iteration count is the default, so only a real user with another count stands out.
    pub fn decoy(hash: Hash, decoy_key: &[u8], user: &str) -> Keys {
        let mut salt = hash.hmac(decoy_key, user.as_bytes());
        salt.truncate(SALT_BYTES);
        // A matching proof would have to contain a value whose hash is all zeros.
        let zeros = vec![0; hash.output_bytes()];
        Keys { hash, salt, iterations: ITERATIONS, stored_key: zeros.clone(), server_key: zeros }
    }

    /// Checks that the iteration count, the salt's length and the keys' lengths are valid.
    pub fn check(&self) -> Result<(), SaslError> {
        check_iterations(self.iterations.into(), ITERATIONS)?;
        if !(1..=MAX_SALT_BYTES).contains(&self.salt.len()) {
            return Err(SaslError::InvalidKeys("the salt must have between 1 and 1024 bytes"));
        }
        if self.stored_key.len() != self.hash.output_bytes() || self.server_key.len() != self.hash.output_bytes() {
            return Err(SaslError::InvalidKeys("a key does not have the length of the hash"));
        }
        Ok(())
    }

    /// Returns whether these SCRAM keys were derived from `password`. Hashing the password takes some milliseconds.
    pub fn verify_password(&self, password: &Secret) -> bool {
        self.check().is_ok() && {
            let salted = self.hash.salt_password(password, &self.salt, self.iterations);
            self.matches_client_key(&self.hash.client_key(&salted))
        }
    }

    /// Returns an HMAC of these SCRAM keys and `password`, keyed with `cache_key`. It is fast to compute. A cache of
    /// verified passwords stores this HMAC instead of the password.
    pub fn cache_tag(&self, password: &Secret, cache_key: &[u8; 32]) -> [u8; 32] {
        let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, cache_key));
        for part in [&self.iterations.to_be_bytes()[..], &self.salt, &self.stored_key, password.expose().as_bytes()] {
            context.update(&(part.len() as u64).to_be_bytes());
            context.update(part);
        }
        context.sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }

    pub(super) fn matches_client_key(&self, client_key: &[u8]) -> bool {
        verify_slices_are_equal(&self.hash.digest(client_key), &self.stored_key).is_ok()
    }

    /// XORs `value` with SCRAM's client signature of `transcript`. This turns the client key into the client's proof,
    /// or the proof back into the client key.
    pub(super) fn mask(&self, value: &[u8], transcript: &str) -> Zeroizing<Vec<u8>> {
        let signature = self.hash.hmac(&self.stored_key, transcript.as_bytes());
        Zeroizing::new(value.iter().zip(signature).map(|(left, right)| left ^ right).collect())
    }

    pub(super) fn server_signature(&self, transcript: &str) -> Vec<u8> {
        self.hash.hmac(&self.server_key, transcript.as_bytes())
    }
}

/// Debug output shows only the hash function and the iteration count. It omits the SCRAM keys, because they would allow
/// guessing the password offline.
impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("hash", &self.hash).field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

pub(super) fn check_iterations(found: u64, max: u32) -> Result<u32, SaslError> {
    let accepted = u32::try_from(found).ok().filter(|count| (MIN_ITERATIONS..=max).contains(count));
    accepted.ok_or(SaslError::Iterations { found, min: MIN_ITERATIONS, max })
}
