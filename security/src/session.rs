//! Signs and verifies the token in the console's cookie.
//!
//! It is `fsc1_` followed by base64url of: issuer, key id, expiry, end of the login, credential version, flags, the
//! names of the user and its groups with line breaks between them, and HMAC-SHA-256. The signing key is derived from a
//! [`Key`] for login tokens, so neither kind of token passes as the other.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::jwt::Groups;
use crate::token::{Key, MAX_TOKEN_BYTES, SIGNATURE_BYTES};

const PREFIX: &str = "fsc1_";
const HAS_PASSWORD: u8 = 1;
const HAS_PARTIAL_GROUPS: u8 = 2;

/// Maximum size of the names in a token, with one byte between two names. Browsers keep cookies of up to 4096 bytes.
pub const NAMES_BYTES_MAX: usize = 2800;

/// A login to the console. In a token it is signed but not encrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The user who logged in. Like the names of groups, it has no control character.
    pub user: String,
    /// The groups that the identity provider named.
    pub groups: Groups,
    /// Version of the user's credentials at the time of the login; `None` after an OIDC login.
    pub credential_version: Option<u64>,
    /// The first time at which this token is invalid, in milliseconds since 1970. A renewal moves it.
    pub expires_ms: i64,
    /// The time at which the login ends, however often its token is renewed.
    pub ends_ms: i64,
}

/// Returns the token for `session`, signed with the key `key` of the broker `issuer`.
pub fn sign(session: &Session, issuer: i32, key: &Key) -> String {
    let flags = session.credential_version.map_or(0, |_| HAS_PASSWORD)
        | if session.groups.is_partial { HAS_PARTIAL_GROUPS } else { 0 };
    let mut bytes = [
        &issuer.to_be_bytes()[..],
        &key.id.to_be_bytes(),
        &session.expires_ms.to_be_bytes(),
        &session.ends_ms.to_be_bytes(),
        &session.credential_version.unwrap_or(0).to_be_bytes(),
        &[flags],
        session.user.as_bytes(),
    ]
    .concat();
    for group in &session.groups.names {
        bytes.push(b'\n');
        bytes.extend_from_slice(group.as_bytes());
    }
    let signature = hmac::sign(&derived(key), &bytes);
    bytes.extend_from_slice(signature.as_ref());
    format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
}

/// Returns the broker and the id of the key that `token` claims to be signed with; `None` if it has another format.
pub fn signer(token: &str) -> Option<(i32, u64)> {
    let bytes = decode(token)?;
    let (issuer, rest) = bytes.split_first_chunk()?;
    Some((i32::from_be_bytes(*issuer), u64::from_be_bytes(*rest.first_chunk()?)))
}

/// Returns the session in `token`, if `key` signed the token, and neither the token nor the login has expired.
pub fn verify(token: &str, key: &Key, now_ms: i64) -> Option<Session> {
    let bytes = decode(token)?;
    let (signed, signature) = bytes.split_last_chunk::<SIGNATURE_BYTES>()?;
    hmac::verify(&derived(key), signed, signature).ok()?;
    let (_signer, rest) = signed.split_first_chunk::<12>()?;
    let (expires_ms, rest) = rest.split_first_chunk()?;
    let (ends_ms, rest) = rest.split_first_chunk()?;
    let (credential_version, rest) = rest.split_first_chunk()?;
    let (flags, names) = rest.split_first()?;
    let mut names = str::from_utf8(names).ok()?.split('\n').map(str::to_owned);
    let session = Session {
        user: names.next()?,
        groups: Groups { names: names.collect(), is_partial: flags & HAS_PARTIAL_GROUPS != 0 },
        credential_version: (flags & HAS_PASSWORD != 0).then_some(u64::from_be_bytes(*credential_version)),
        expires_ms: i64::from_be_bytes(*expires_ms),
        ends_ms: i64::from_be_bytes(*ends_ms),
    };
    (now_ms < session.expires_ms.min(session.ends_ms)).then_some(session)
}

fn decode(token: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(token.strip_prefix(PREFIX).filter(|encoded| encoded.len() <= MAX_TOKEN_BYTES)?).ok()
}

/// Returns the key that signs sessions. No login token reveals it, because all that they sign is longer than `PREFIX`.
fn derived(key: &Key) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&key.hmac_key(), PREFIX.as_bytes()).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::Unverified;

    fn session() -> Session {
        let groups = Groups { names: vec!["ops".into(), "grün a".into()], is_partial: true };
        Session { user: "ann".into(), groups, credential_version: None, expires_ms: 1000, ends_ms: 2000 }
    }

    #[test]
    fn token_is_valid_until_it_expires_or_its_login_ends() {
        let key = Key::generate();
        let by_password =
            Session { groups: Groups::default(), credential_version: Some(0), expires_ms: 3000, ..session() };
        for (session, last_ms) in [(session(), 999), (by_password, 1999)] {
            let token = sign(&session, 3, &key);
            assert_eq!(signer(&token), Some((3, key.id)));
            assert_eq!(verify(&token, &key, last_ms), Some(session));
            assert_eq!(verify(&token, &key, last_ms + 1), None);
            assert_eq!(verify(&token, &Key::generate(), 0), None);
        }
    }

    #[test]
    fn changed_or_shortened_token_is_invalid() {
        let key = Key::generate();
        let token = sign(&session(), 3, &key);
        for index in 0..token.len() {
            let mut changed = token.clone();
            changed.replace_range(index..=index, if token.as_bytes()[index] == b'A' { "B" } else { "A" });
            for forged in [&changed, &token[..index]] {
                assert_eq!(signer(forged).and_then(|_| verify(forged, &key, 0)), None, "{forged}");
            }
        }
    }

    #[test]
    fn session_does_not_pass_as_login_token() {
        let key = Key::generate();
        let token = sign(&session(), 3, &key).replace(PREFIX, "fs1_");
        assert_eq!(Unverified::parse(&token).expect("the format fits").verify(&key, 0), None);
    }

    #[test]
    fn longest_token_fits_into_a_cookie() {
        let session = Session { user: "a".repeat(NAMES_BYTES_MAX), groups: Groups::default(), ..session() };
        assert!(sign(&session, 3, &Key::generate()).len() < 4096 - 100);
    }
}
