use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::RSAPublicKey;

use super::*;

pub(super) const NOW: i64 = 1_800_000_000;

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn claims() -> Value {
    json!({"iss": "https://id.example.com", "aud": "flowstone", "sub": "billing", "exp": NOW + 1})
}

pub(super) fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let signed = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
    format!("{signed}.{}", encode(sign(signed.as_bytes())))
}

pub(super) fn key_set(keys: &[Value]) -> Result<KeySet, String> {
    KeySet::parse(json!({"keys": keys}).to_string().as_bytes())
}

fn check(token: &str, keys: &[Value]) -> Result<Identity, JwtError> {
    let expected = Expected {
        issuer: "https://id.example.com".into(),
        audience: "flowstone".into(),
        audience_claim: "aud".into(),
        principal_claim: "sub".into(),
        groups_claim: "groups".into(),
    };
    verify(token, &key_set(keys).unwrap(), &expected, NOW * 1000)
}

/// Merges the fields of `changes` into the JSON object `object`, and returns the result. A field whose value is null is
/// removed.
pub(super) fn with(mut object: Value, changes: &Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    object
}

struct Provider(Ed25519KeyPair);

impl Provider {
    fn new() -> Provider {
        Provider(Ed25519KeyPair::generate().unwrap())
    }

    fn key(&self) -> Value {
        json!({"kty": "OKP", "crv": "Ed25519", "kid": "a", "x": encode(self.0.public_key())})
    }

    /// Returns a signed JWT. Starts from a valid one, and overrides its header fields with `header` and its claims with
    /// `changes`.
    fn token(&self, header: &Value, changes: &Value) -> String {
        let header = with(json!({"alg": "EdDSA", "kid": "a"}), header);
        token(&header, &with(claims(), changes), |message| self.0.sign(message).as_ref().to_vec())
    }

    fn check(&self, header: &Value, changes: &Value) -> Result<Identity, JwtError> {
        check(&self.token(header, changes), &[self.key()])
    }
}

pub(super) struct Rsa(RsaKeyPair);

impl Rsa {
    pub(super) fn new() -> Rsa {
        Rsa(RsaKeyPair::generate(KeySize::Rsa2048).unwrap())
    }

    /// Returns the public key. Its modulus begins with a zero byte, as in DER.
    pub(super) fn key(&self) -> Value {
        let (_, public) = RSAPublicKey::from_der(self.0.public_key().as_ref()).unwrap();
        json!({"kty": "RSA", "kid": "a", "n": encode(public.modulus), "e": encode(public.exponent)})
    }

    pub(super) fn sign(&self, algorithm: &str, message: &[u8]) -> Vec<u8> {
        let encoding: &'static dyn RsaEncoding = match algorithm {
            "RS256" => &signature::RSA_PKCS1_SHA256,
            "RS384" => &signature::RSA_PKCS1_SHA384,
            "RS512" => &signature::RSA_PKCS1_SHA512,
            "PS256" => &signature::RSA_PSS_SHA256,
            "PS384" => &signature::RSA_PSS_SHA384,
            _ => &signature::RSA_PSS_SHA512,
        };
        let mut signature = vec![0; 256];
        self.0.sign(encoding, &SystemRandom::new(), message, &mut signature).unwrap();
        signature
    }
}

#[test]
fn tokens_of_all_algorithms_are_accepted_only_with_their_signature() {
    let (ed, rsa) = (Provider::new(), Rsa::new());
    let curves = [
        ("ES256", "P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        ("ES384", "P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        ("ES512", "P-521", &signature::ECDSA_P521_SHA512_FIXED_SIGNING),
    ]
    .map(|(algorithm, curve, signing)| (algorithm, curve, EcdsaKeyPair::generate(signing).unwrap()));
    let mut keys = vec![ed.key(), rsa.key()];
    keys.extend(curves.iter().map(|(_, curve, pair)| {
        let point = &pair.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        json!({"kty": "EC", "crv": curve, "kid": "a", "x": encode(x), "y": encode([&[0], y].concat())})
    }));
    let sign = |algorithm: &str, message: &[u8]| match curves.iter().find(|(name, ..)| *name == algorithm) {
        Some((.., pair)) => pair.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec(),
        None if algorithm.starts_with("Ed") => ed.0.sign(message).as_ref().to_vec(),
        None => rsa.sign(algorithm, message),
    };
    for algorithm in "EdDSA Ed25519 ES256 ES384 ES512 RS256 RS384 RS512 PS256 PS384 PS512".split(' ') {
        let header = json!({"alg": algorithm, "kid": "a"});
        let groups = Groups { names: Vec::new(), is_partial: true };
        let identity = Identity { user: "billing".into(), groups, expires_ms: (NOW + 1) * 1000 };
        let signed = token(&header, &claims(), |message| sign(algorithm, message));
        assert_eq!(check(&signed, &keys), Ok(identity), "{algorithm}");
        for signature in [sign(algorithm, b"another message"), Vec::new()] {
            let refusal = check(&token(&header, &claims(), |_| signature.clone()), &keys);
            assert_eq!(refusal, Err(JwtError::Invalid("the token's signature is wrong".into())), "{algorithm}");
        }
    }
}

#[test]
fn key_that_names_an_algorithm_verifies_no_other() {
    let rsa = Rsa::new();
    let keys = [with(rsa.key(), &json!({"alg": "PS256"}))];
    for (algorithm, is_accepted) in [("PS256", true), ("RS256", false), ("PS512", false)] {
        let token = token(&json!({"alg": algorithm, "kid": "a"}), &claims(), |message| rsa.sign(algorithm, message));
        assert_eq!(check(&token, &keys).is_ok(), is_accepted, "{algorithm}");
    }
}

#[test]
fn unsigned_token_and_token_signed_with_the_public_key_are_refused() {
    let provider = Provider::new();
    let public = hmac::Key::new(hmac::HMAC_SHA256, provider.0.public_key().as_ref());
    for token in [
        token(&json!({"alg": "none"}), &claims(), |_| Vec::new()),
        token(&json!({"alg": "HS256", "kid": "a"}), &claims(), |message| {
            hmac::sign(&public, message).as_ref().to_vec()
        }),
    ] {
        assert!(check(&token, &[provider.key()]).unwrap_err().to_string().contains("not signed with RS256"));
    }
}

#[test]
fn optional_header_fields_are_ignored_unless_they_are_critical() {
    let (provider, other) = (Provider::new(), Provider::new());
    let url = "https://example.invalid";
    let header =
        json!({"jku": url, "x5u": url, "jwk": other.key(), "x5c": ["MIIC"], "x5t": "dA", "cty": "a", "typ": "b"});
    assert!(provider.check(&header, &json!({})).is_ok());
    let signed_by_the_key_in_its_header = other.token(&header, &json!({}));
    assert!(check(&signed_by_the_key_in_its_header, &[provider.key()]).unwrap_err().to_string().contains("signature"));
    assert!(provider.check(&json!({"crit": ["b64"]}), &json!({})).unwrap_err().to_string().contains("`crit`"));
}

#[test]
fn wrong_or_missing_claim_is_refused_with_the_cause() {
    let provider = Provider::new();
    for (changes, cause) in [
        (json!({"iss": null}), "`iss`"),
        (json!({"iss": "https://id.example.com/"}), "`iss`"),
        (json!({"aud": null}), "`aud`"),
        (json!({"aud": "flowstone2"}), "`aud`"),
        (json!({"aud": ["other"]}), "`aud`"),
        (json!({"exp": null}), "`exp`"),
        (json!({"exp": "never"}), "`exp`"),
        (json!({"exp": NOW}), "expired"),
        (json!({"nbf": NOW + 61}), "not valid yet"),
        (json!({"nbf": "tomorrow"}), "`nbf`"),
        (json!({"sub": null}), "`sub`"),
        (json!({"sub": ""}), "`sub`"),
        (json!({"sub": "a\nb"}), "`sub`"),
    ] {
        let error = provider.check(&json!({}), &changes).unwrap_err().to_string();
        assert!(error.contains(cause), "{changes}: {error}");
    }
}

#[test]
fn groups_audience_lists_and_a_clock_that_is_ahead_are_accepted() {
    let provider = Provider::new();
    for (changes, groups) in [
        (json!({"groups": ["ops", "/dev team"], "aud": ["other", "flowstone"]}), vec!["ops", "/dev team"]),
        (json!({"groups": "ops", "nbf": NOW + 60, "exp": 1e300}), vec!["ops"]),
    ] {
        assert_eq!(provider.check(&json!({}), &changes).unwrap().groups.names, groups);
    }
}

#[test]
fn groups_that_are_left_out_or_unreadable_make_the_list_partial() {
    let provider = Provider::new();
    for (changes, names, is_partial) in [
        (json!({}), vec![], true),
        (json!({"group": ["a"]}), vec![], true),
        (json!({"groups": []}), vec![], false),
        (json!({"groups": ["a"], "hasgroups": false, "_claim_names": {"address": "src1"}}), vec!["a"], false),
        (json!({"_claim_names": {"groups": "src1"}}), vec![], true),
        (json!({"hasgroups": true}), vec![], true),
        (json!({"hasgroups": "true"}), vec![], true),
        (json!({"groups": ["a", 1, "b\n"]}), vec!["a"], true),
        (json!({"groups": [{"id": "17", "name": "a"}]}), vec![], true),
        (json!({"groups": {"a": true}}), vec![], true),
    ] {
        let groups = provider.check(&json!({}), &changes).unwrap().groups;
        assert_eq!(groups.names, names, "{changes}");
        assert_eq!(groups.is_partial, is_partial, "{changes}");
    }
}

#[test]
fn unknown_key_is_reported_only_for_an_otherwise_valid_token() {
    let provider = Provider::new();
    let unknown = JwtError::UnknownKey { issued_ms: Some(NOW * 1000) };
    assert_eq!(provider.check(&json!({"kid": "b"}), &json!({"iat": NOW})), Err(unknown));
    assert!(matches!(provider.check(&json!({"kid": "b"}), &json!({"aud": "other"})), Err(JwtError::Invalid(_))));
}

#[test]
fn token_without_key_id_is_tried_against_all_keys() {
    let (provider, other) = (Provider::new(), Provider::new());
    let token = provider.token(&json!({"kid": null}), &json!({}));
    assert!(check(&token, &[other.key(), provider.key()]).is_ok());
    assert_eq!(check(&token, &[other.key()]), Err(JwtError::UnknownKey { issued_ms: None }));
}

#[test]
fn text_that_is_no_jwt_is_refused() {
    let provider = Provider::new();
    let extended = provider.token(&json!({}), &json!({})) + ".e30";
    for token in ["", "..", "a.b.c", "e30.e30", "W10.W10.", &extended, &"a".repeat(70_000)] {
        assert!(matches!(check(token, &[provider.key()]), Err(JwtError::Invalid(_))));
    }
}

#[test]
fn unusable_keys_are_skipped() {
    let provider = Provider::new();
    let mut keys = vec![
        json!(7),
        json!({"kty": "oct", "k": "c2VjcmV0"}),
        json!({"kty": "AKP", "alg": "ML-DSA-44"}),
        json!({"kty": "RSA", "n": encode([0xff; 128]), "e": "AQAB"}),
    ];
    let changes = [
        json!({"use": "enc"}),
        json!({"key_ops": ["encrypt"]}),
        json!({"alg": "HS256"}),
        json!({"alg": "RS256"}),
        json!({"crv": "X25519"}),
        json!({"x": "AA"}),
    ];
    keys.extend(changes.iter().map(|change| with(provider.key(), change)));
    assert!(key_set(&keys).unwrap_err().contains("no signing key"));
    keys.push(provider.key());
    assert!(check(&provider.token(&json!({}), &json!({})), &keys).is_ok());
}

#[test]
fn document_that_is_no_jwks_is_refused_with_the_cause() {
    for (document, cause) in [("<html>", "not JSON"), ("[]", "`keys`"), (r#"{"jwks_uri": "x"}"#, "`jwks_uri`")] {
        assert!(KeySet::parse(document.as_bytes()).unwrap_err().contains(cause), "{document}");
    }
}
