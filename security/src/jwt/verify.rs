//! Checks the header, the claims and the signature of a JWT.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::algorithm::{Algorithm, NAMES};
use super::claims::{find, is_name, list};
use super::groups::Groups;
use super::keys::KeySet;
use crate::oauth;

/// Number of milliseconds by which a token may be used before its `nbf` (not before) time. This tolerance covers an
/// identity provider whose clock is ahead.
///
/// The expiry time has no tolerance. A session ends when its token expires, so a login with an expired token would end
/// at once (KAFKA-13848).
const CLOCK_SKEW_MS: i64 = 60_000;

/// Claims that a JWT must have to be accepted: its issuer, its audience, and a claim with the user name.
///
/// The name of a claim may be a path, such as `realm_access.roles`.
#[derive(Debug, Clone)]
pub struct Expected {
    /// Value that a token's issuer claim, `iss`, must equal exactly.
    pub issuer: String,
    /// Value that a token's audience claim must equal or contain.
    pub audience: String,
    /// The name of the claim that contains the audience, such as `aud`.
    pub audience_claim: String,
    /// The name of the claim that contains the user name, such as `sub`.
    pub principal_claim: String,
    /// The name of the claim that contains the user's groups. A token need not have it.
    pub groups_claim: String,
}

/// The user that a verified JWT identifies, with the user's groups and the token's expiry time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// User name from the token, without the prefix `User:` that principal names have.
    pub user: String,
    /// The user's groups.
    pub groups: Groups,
    /// The first time at which the token is invalid, in milliseconds since 1970.
    pub expires_ms: i64,
}

/// Reason why a JWT was refused. The error messages never quote any part of the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    /// The key that signed the token is not among the identity provider's known keys. The token's header and claims are
    /// valid, so reloading the keys may help.
    #[error("the token is signed with a key that is not in `oidc.jwks`")]
    UnknownKey {
        /// Time at which the token claims to have been issued, in milliseconds since 1970.
        issued_ms: Option<i64>,
    },
    /// The token is invalid for a reason other than an unknown signing key, so reloading the keys would not help.
    #[error("{0}")]
    Invalid(String),
}

fn invalid(cause: impl Into<String>) -> JwtError {
    JwtError::Invalid(cause.into())
}

/// Verifies the header, claims and signature of a JWT. Returns the user that the token identifies.
pub fn verify(token: &str, keys: &KeySet, expected: &Expected, now_ms: i64) -> Result<Identity, JwtError> {
    oauth::check_length(token.len()).map_err(invalid)?;
    let parts = Parts::split(token).ok_or_else(|| {
        invalid("the token is not a signed JWT; give only the token, without quotes or JSON around it")
    })?;
    let algorithm = check_header(&parts.header)?;
    // The claims come before the signature, so that a token for another service never causes a download of keys.
    let identity = check_claims(&parts.claims, expected, now_ms)?;
    let id = parts.header["kid"].as_str();
    if keys.candidates(algorithm, id).any(|key| key.has_signed(algorithm, parts.signed.as_bytes(), &parts.signature)) {
        Ok(identity)
    } else if id.is_some() && keys.candidates(algorithm, id).any(|key| key.id.is_some()) {
        Err(invalid("the token's signature is wrong"))
    } else {
        Err(JwtError::UnknownKey { issued_ms: time_ms(&parts.claims, "iat").ok() })
    }
}

/// Checks that an ID token answers the login with this `nonce`, and was issued to `client_id`. The token must also pass
/// [`verify`].
pub fn check_id_token(token: &str, client_id: &str, nonce: &str) -> Result<(), JwtError> {
    let claims = Parts::split(token).map(|parts| parts.claims).unwrap_or_default();
    if claims["nonce"] != nonce {
        return Err(invalid("the token's claim `nonce` is not that of this login"));
    }
    if !list(&claims, "aud").contains(&Some(client_id)) || claims.get("azp").is_some_and(|party| party != client_id) {
        return Err(invalid("the token's claim `aud` or `azp` names another client than `oidc.client_id`"));
    }
    Ok(())
}

struct Parts<'a> {
    header: Value,
    claims: Value,
    /// The part of the JWT that the signature covers: the encoded header and claims, joined by a dot.
    signed: &'a str,
    signature: Vec<u8>,
}

impl Parts<'_> {
    fn split(token: &str) -> Option<Parts<'_>> {
        let object = |part| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok().filter(Value::is_object);
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        Some(Parts { header: object(header)?, claims: object(claims)?, signed, signature })
    }
}

fn check_header(header: &Value) -> Result<Algorithm, JwtError> {
    if header.get("crit").is_some() {
        return Err(invalid("the token's header contains `crit`, but no extension is supported"));
    }
    let algorithm = header["alg"].as_str().and_then(Algorithm::named);
    algorithm.ok_or_else(|| invalid(format!("the token is not signed with {NAMES}")))
}

fn check_claims(claims: &Value, expected: &Expected, now_ms: i64) -> Result<Identity, JwtError> {
    if claims["iss"] != expected.issuer {
        return Err(invalid("the token's claim `iss` differs from the broker's `oidc.issuer`"));
    }
    let name = &expected.audience_claim;
    let audiences = list(claims, name);
    if audiences.is_empty() {
        return Err(invalid(format!(
            "the token has no claim `{name}`; have the identity provider add it, or name another claim, such as \
             `client_id` or `azp`, in the broker's `oidc.audience_claim`"
        )));
    }
    if !audiences.contains(&Some(expected.audience.as_str())) {
        return Err(invalid(format!("the token's claim `{name}` does not contain the broker's `oidc.audience`")));
    }
    let expires_ms = time_ms(claims, "exp")?;
    if now_ms >= expires_ms {
        return Err(invalid("the token has expired; get a new one from the identity provider"));
    }
    // `nbf` is optional in access tokens (RFC 9068), and many providers leave it out.
    if claims.get("nbf").is_some() && time_ms(claims, "nbf")? > now_ms.saturating_add(CLOCK_SKEW_MS) {
        return Err(invalid("the token is not valid yet; check the clocks of the broker and the identity provider"));
    }
    let name = &expected.principal_claim;
    let user = find(claims, name).and_then(Value::as_str).filter(|user| is_name(user)).ok_or_else(|| {
        invalid(format!("the token has no user name in the claim `{name}`; check the broker's `oidc.principal`"))
    })?;
    Ok(Identity { user: user.to_owned(), groups: Groups::read(claims, &expected.groups_claim), expires_ms })
}

fn time_ms(claims: &Value, name: &str) -> Result<i64, JwtError> {
    /// Upper limit for a time in a token, in seconds since 1970: the end of the year 9999. Later times could overflow a
    /// timer.
    const MAX_SECONDS: f64 = 253_402_300_799.0;
    let seconds = claims[name].as_f64().ok_or_else(|| {
        invalid(format!("the token has no time in the claim `{name}`; configure the identity provider to add it"))
    })?;
    Ok((seconds.clamp(0.0, MAX_SECONDS) * 1000.0) as i64)
}
