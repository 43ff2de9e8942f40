//! Reads the public keys of an identity provider from a JWKS document (RFC 7517).

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::crypto::aws_lc::DEFAULT_PROVIDER;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

/// Maximum number of keys in a key set. A token without a key id is tried against all keys, so this limits the work
/// that one token can cause.
const MAX_KEYS: usize = 100;

/// Public keys of an identity provider that can verify RS256, ES256 or EdDSA signatures of JWTs. `KeySet::default()` is
/// empty.
#[derive(Debug, Default)]
pub struct KeySet {
    keys: Vec<PublicKey>,
}

impl KeySet {
    /// Parses a JWKS document. Skips encryption keys, and keys that cannot verify RS256, ES256 or EdDSA signatures.
    /// Fails if no key is left.
    pub fn parse(document: &[u8]) -> Result<KeySet, String> {
        let document = document.strip_prefix(b"\xef\xbb\xbf").unwrap_or(document);
        let document: Value =
            serde_json::from_slice(document).map_err(|error| format!("the document is not JSON ({error})"))?;
        let Some(listed) = document["keys"].as_array() else {
            return Err(if document["jwks_uri"].is_string() {
                "the document describes the identity provider; use the URL in its field `jwks_uri`".into()
            } else {
                "the document has no list `keys`, so it is not a JWKS".into()
            });
        };
        let keys: Vec<PublicKey> = listed.iter().filter_map(PublicKey::parse).collect();
        match keys.len() {
            0 => Err("the document has no signing key for RS256 (2048 bits or more), ES256 or EdDSA".into()),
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
        self.keys.iter().filter(move |key| {
            key.algorithm == algorithm && (id.is_none() || key.id.is_none() || key.id.as_deref() == id)
        })
    }
}

#[derive(Debug)]
pub(super) struct PublicKey {
    pub(super) id: Option<String>,
    algorithm: Algorithm,
    key: DecodingKey,
}

impl PublicKey {
    fn parse(key: &Value) -> Option<PublicKey> {
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(key[name].as_str()?.trim_end_matches('=')).ok();
        let coordinate = |name: &str| bytes(name).filter(|bytes| bytes.len() == 32);
        let (algorithm, decoding_key) = match (key["kty"].as_str()?, key["crv"].as_str()) {
            ("RSA", _) => {
                // Some providers add a zero byte in front, which the verifier would refuse.
                let number = |name| Some(bytes(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
                let modulus = number("n").filter(|modulus| (256..=1024).contains(&modulus.len()))?;
                (Algorithm::RS256, DecodingKey::from_rsa_raw_components(&modulus, &number("e")?))
            }
            ("EC", Some("P-256")) => {
                let point = [vec![4], coordinate("x")?, coordinate("y")?].concat();
                (Algorithm::ES256, DecodingKey::from_ec_der(&point))
            }
            ("OKP", Some("Ed25519")) => (Algorithm::EdDSA, DecodingKey::from_ed_der(&coordinate("x")?)),
            _ => return None,
        };
        let is_for_signatures = key.get("use").is_none_or(|usage| usage == "sig")
            && key["key_ops"].as_array().is_none_or(|operations| operations.iter().any(|name| name == "verify"))
            && key.get("alg").is_none_or(|name| name.as_str().and_then(accepted_algorithm) == Some(algorithm));
        let id = key["kid"].as_str().map(str::to_owned);
        is_for_signatures.then_some(PublicKey { id, algorithm, key: decoding_key })
    }

    pub(super) fn has_signed(&self, message: &[u8], signature: &Vec<u8>) -> bool {
        (DEFAULT_PROVIDER.verifier_factory)(&self.algorithm, &self.key)
            .is_ok_and(|verifier| verifier.verify(message, signature).is_ok())
    }
}

/// Parses the name of a JWT signature algorithm. Returns `None` unless it is RS256, ES256 or EdDSA. The algorithms
/// `none` and HS256 are refused because they would let anybody who knows a public key forge tokens.
pub(super) fn accepted_algorithm(name: &str) -> Option<Algorithm> {
    match name {
        "RS256" => Some(Algorithm::RS256),
        "ES256" => Some(Algorithm::ES256),
        "EdDSA" => Some(Algorithm::EdDSA),
        _ => None,
    }
}
