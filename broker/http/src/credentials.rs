//! Reads the header `Authorization`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_protocol::{Error, ErrorCode};
use flowstone_security::Secret;
use http::{HeaderMap, header};

/// What a client sends to log in. It is not verified yet.
pub(crate) enum Credentials<'a> {
    Token(&'a str),
    /// A user's name and password.
    Password(String, Secret),
}

impl<'a> Credentials<'a> {
    /// Returns the credentials of a request; `None` if it has no header `Authorization`.
    pub(crate) fn read(headers: &'a HeaderMap) -> Result<Option<Self>, Error> {
        let Some(value) = headers.get(header::AUTHORIZATION) else { return Ok(None) };
        let (scheme, credentials) = value.to_str().ok().and_then(|value| value.split_once(' ')).unwrap_or_default();
        if scheme.eq_ignore_ascii_case("Bearer") {
            return Ok(Some(Self::Token(credentials.trim())));
        }
        let Some((user, password)) = basic(credentials.trim()).filter(|_| scheme.eq_ignore_ascii_case("Basic")) else {
            let why =
                "the header `Authorization` is malformed; send `Bearer TOKEN`, or `Basic` with USER:PASSWORD in base64";
            return Err(Error::new(ErrorCode::Unauthenticated, why));
        };
        Ok(Some(Self::Password(user, password)))
    }
}

/// Decodes the user and the password of HTTP's scheme `Basic`.
fn basic(credentials: &str) -> Option<(String, Secret)> {
    let decoded = Secret::new(String::from_utf8(STANDARD.decode(credentials).ok()?).ok()?);
    let (user, password) = decoded.expose().split_once(':')?;
    Some((user.to_owned(), Secret::new(password)))
}
