//! Signs and verifies the tokens that a broker returns for a login.
//!
//! A token is `fs1_` followed by base64url of: issuer, key id, credential version, expiry, user name and HMAC-SHA-256.

use std::fmt;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::random::random;

/// The beginning of every login token. It contains the version of the token format. No JWT starts like this.
const PREFIX: &str = "fs1_";
pub(crate) const SIGNATURE_BYTES: usize = 32;
pub(crate) const MAX_TOKEN_BYTES: usize = 8192;

/// A key that signs tokens.
#[derive(Clone)]
pub struct Key {
    /// The number by which tokens refer to this key.
    pub id: u64,
    /// The HMAC key.
    pub secret: [u8; 32],
}

impl Key {
    /// Returns a key with a random id and a random secret.
    pub fn generate() -> Key {
        Key { id: u64::from_be_bytes(random()), secret: random() }
    }

    pub(crate) fn hmac_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.secret)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The contents of a token. They are signed but not encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claims {
    /// The id of the broker that signed the token.
    pub issuer: i32,
    /// The id of the key that signed the token.
    pub key_id: u64,
    /// The user who logged in.
    pub user: String,
    /// Version of the user's credentials at the time of the login. The version changes when the password is changed or
    /// the user is disabled, and brokers then refuse the token.
    pub credential_version: u64,
    /// The first time at which the token is invalid, in milliseconds since 1970.
    pub expires_ms: i64,
}

/// Signs `claims` with `key`, and returns the resulting login token. `claims.key_id` must be the id of `key`, or the
/// token is invalid.
pub fn sign(claims: &Claims, key: &Key) -> String {
    let mut bytes = [
        &claims.issuer.to_be_bytes()[..],
        &claims.key_id.to_be_bytes(),
        &claims.credential_version.to_be_bytes(),
        &claims.expires_ms.to_be_bytes(),
        claims.user.as_bytes(),
    ]
    .concat();
    let signature = hmac::sign(&key.hmac_key(), &bytes);
    bytes.extend_from_slice(signature.as_ref());
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
}

/// A parsed login token whose signature has not been verified yet. It exposes only which key is needed to verify it.
pub struct Unverified {
    claims: Claims,
    /// The encoded claims, followed by the signature.
    bytes: Vec<u8>,
}

impl Unverified {
    /// Parses a login token without verifying it. Returns `None` if `token` has another format, for example because it
    /// is a JWT.
    pub fn parse(token: &str) -> Option<Unverified> {
        let encoded = token.strip_prefix(PREFIX).filter(|encoded| encoded.len() <= MAX_TOKEN_BYTES)?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).ok()?;
        let (rest, _) = bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
        let (issuer, rest) = rest.split_first_chunk()?;
        let (key_id, rest) = rest.split_first_chunk()?;
        let (credential_version, rest) = rest.split_first_chunk()?;
        let (expires_ms, user) = rest.split_first_chunk()?;
        let claims = Claims {
            issuer: i32::from_be_bytes(*issuer),
            key_id: u64::from_be_bytes(*key_id),
            user: str::from_utf8(user).ok()?.to_owned(),
            credential_version: u64::from_be_bytes(*credential_version),
            expires_ms: i64::from_be_bytes(*expires_ms),
        };
        Some(Unverified { claims, bytes })
    }

    /// Returns the id of the broker that the token names as its signer. That broker has the key to verify it.
    pub fn issuer(&self) -> i32 {
        self.claims.issuer
    }

    /// Returns the id of the key that the token claims to be signed with.
    pub fn key_id(&self) -> u64 {
        self.claims.key_id
    }

    /// Returns the claims if `key` signed the token and the token has not expired.
    pub fn verify(&self, key: &Key, now_ms: i64) -> Option<Claims> {
        let (signed, signature) = self.bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
        hmac::verify(&key.hmac_key(), signed, signature).ok()?;
        (self.claims.key_id == key.id && now_ms < self.claims.expires_ms).then(|| self.claims.clone())
    }
}

impl fmt::Debug for Unverified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unverified").field("claims", &self.claims).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims(key: &Key) -> Claims {
        Claims { issuer: 3, key_id: key.id, user: "grün.a".into(), credential_version: 7, expires_ms: 1000 }
    }

    #[test]
    fn token_is_valid_until_it_expires() {
        let key = Key::generate();
        let token = Unverified::parse(&sign(&claims(&key), &key)).unwrap();
        assert_eq!((token.issuer(), token.key_id()), (3, key.id));
        assert_eq!(token.verify(&key, 999), Some(claims(&key)));
        assert_eq!(token.verify(&key, 1000), None);
    }

    #[test]
    fn token_of_another_key_is_invalid() {
        let key = Key::generate();
        let token = Unverified::parse(&sign(&claims(&key), &key)).unwrap();
        assert_eq!(token.verify(&Key { id: key.id, secret: random() }, 0), None);
        assert_eq!(token.verify(&Key { id: !key.id, secret: key.secret }, 0), None);
    }

    #[test]
    fn changed_or_shortened_token_is_invalid() {
        let key = Key::generate();
        let token = sign(&claims(&key), &key);
        for index in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(index..=index, if token.as_bytes()[index] == b'A' { "B" } else { "A" });
            for forged in [&changed, &token[..index]] {
                assert_eq!(Unverified::parse(forged).and_then(|token| token.verify(&key, 0)), None, "{forged}");
            }
        }
    }

    #[test]
    fn jwt_is_not_parsed() {
        assert!(Unverified::parse("eyJhbGciOiJub25lIn0.e30.").is_none());
    }
}
