//! Reads the public keys of an identity provider from a JWKS document (RFC 7517).

use aws_lc_rs::signature::{RsaPublicKeyComponents, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::algorithm::{Algorithm, NAMES, Scheme};

/// Maximum number of keys in a key set. A token without a key id is tried against all keys, so this limits the work
/// that one token can cause.
const MAX_KEYS: usize = 100;

/// Public keys of an identity provider that can verify the signatures of JWTs. `KeySet::default()` is empty.
#[derive(Debug, Default)]
pub struct KeySet {
    keys: Vec<PublicKey>,
}

impl KeySet {
    /// Parses a JWKS document. Skips encryption keys, and keys for other algorithms. Fails if no key is left.
    pub fn parse(document: &[u8]) -> Result<KeySet, String> {
        let document = flowstone_basics::text::decode(document).map_err(|_| "the document is not JSON in UTF-8")?;
        let document: Value =
            serde_json::from_str(&document).map_err(|error| format!("the document is not JSON ({error})"))?;
        let Some(listed) = document["keys"].as_array() else {
            return Err(if document["jwks_uri"].is_string() {
                "the document describes the identity provider; use the URL in its field `jwks_uri`".into()
            } else {
                "the document has no list `keys`, so it is not a JWKS".into()
            });
        };
        let keys: Vec<PublicKey> = listed.iter().filter_map(PublicKey::parse).collect();
        match keys.len() {
            0 => Err(format!("the document has no signing key for {NAMES}; an RSA key needs 2048 bits or more")),
            1..=MAX_KEYS => Ok(KeySet { keys }),
            _ => Err(format!("the document has more than {MAX_KEYS} signing keys")),
        }
    }

    /// Returns whether the set has no key.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Returns the keys that may have signed a token with this algorithm and key id.
    pub(super) fn candidates(&self, algorithm: Algorithm, id: Option<&str>) -> impl Iterator<Item = &PublicKey> {
        self.keys
            .iter()
            .filter(move |key| key.is_for(algorithm) && (id.is_none() || key.id.is_none() || key.id.as_deref() == id))
    }
}

#[derive(Debug)]
pub(super) struct PublicKey {
    pub(super) id: Option<String>,
    /// The only algorithm for which the provider has published the key; `None` if the key names none.
    algorithm: Option<Algorithm>,
    numbers: Numbers,
}

#[derive(Debug)]
enum Numbers {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    Point { curve: String, point: Vec<u8> },
}

impl PublicKey {
    fn parse(key: &Value) -> Option<PublicKey> {
        let algorithm = match key.get("alg") {
            Some(name) => Some(Algorithm::named(name.as_str()?)?),
            None => None,
        };
        let parsed = PublicKey { id: key["kid"].as_str().map(str::to_owned), algorithm, numbers: Numbers::parse(key)? };
        let is_for_signatures = key.get("use").is_none_or(|usage| usage == "sig")
            && key["key_ops"].as_array().is_none_or(|operations| operations.iter().any(|name| name == "verify"))
            && algorithm.is_none_or(|algorithm| parsed.is_for(algorithm));
        is_for_signatures.then_some(parsed)
    }

    fn is_for(&self, algorithm: Algorithm) -> bool {
        let fits = match (&self.numbers, algorithm.scheme) {
            (Numbers::Rsa { .. }, Scheme::Rsa(_)) => true,
            (Numbers::Point { curve, .. }, Scheme::Curve(needed, _)) => curve == needed,
            _ => false,
        };
        fits && self.algorithm.is_none_or(|only| only.name == algorithm.name)
    }

    pub(super) fn has_signed(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        match (&self.numbers, algorithm.scheme) {
            (Numbers::Rsa { n, e }, Scheme::Rsa(parameters)) => {
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signature).is_ok()
            }
            (Numbers::Point { point, .. }, Scheme::Curve(_, verification)) => {
                UnparsedPublicKey::new(verification, point).verify(message, signature).is_ok()
            }
            _ => false,
        }
    }
}

impl Numbers {
    fn parse(key: &Value) -> Option<Numbers> {
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(key[name].as_str()?.trim_end_matches('=')).ok();
        // Some providers add a zero byte in front of a number, and some leave out the zeros that belong there.
        let number = |name: &str| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
        let coordinate = |name: &str, length: usize| {
            let number = number(name)?;
            Some([vec![0; length.checked_sub(number.len())?], number].concat())
        };
        let point = |length| Some([vec![4], coordinate("x", length)?, coordinate("y", length)?].concat());
        let curve = key["crv"].as_str().unwrap_or_default();
        let point = match (key["kty"].as_str()?, curve) {
            ("RSA", _) => {
                let n = number("n").filter(|modulus| (256..=1024).contains(&modulus.len()))?;
                return Some(Numbers::Rsa { n, e: number("e")? });
            }
            ("EC", "P-256") => point(32)?,
            ("EC", "P-384") => point(48)?,
            ("EC", "P-521") => point(66)?,
            ("OKP", "Ed25519") => bytes("x").filter(|point| point.len() == 32)?,
            _ => return None,
        };
        Some(Numbers::Point { curve: curve.to_owned(), point })
    }
}
