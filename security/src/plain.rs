//! The SASL mechanism PLAIN (RFC 4616). Its only message contains the password, so it needs TLS.

use crate::sasl::{self, SaslError};
use crate::secret::Secret;

/// Name of the SASL mechanism PLAIN.
pub const MECHANISM: &str = "PLAIN";

/// Builds the SASL PLAIN message with which a client sends its user name and password.
pub fn message(user: &str, password: &Secret) -> Vec<u8> {
    [b"", user.as_bytes(), password.expose().as_bytes()].join(&0)
}

/// Parses a client's SASL PLAIN message, and returns the user name and the password.
pub fn parse(message: &[u8]) -> Result<(String, Secret), SaslError> {
    let parts: Vec<&str> = sasl::text(message, sasl::MAX_MESSAGE_BYTES)?.split('\0').collect();
    let [authorization_id, user, password] = parts[..] else {
        return Err(SaslError::Malformed("PLAIN needs three parts, separated by zero bytes"));
    };
    sasl::check_user(user)?;
    sasl::check_authorization_id(authorization_id, user)?;
    if password.is_empty() {
        return Err(SaslError::Malformed("the password is empty"));
    }
    Ok((user.to_owned(), Secret::new(password)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_with_empty_or_own_authorization_id_is_accepted() {
        let expected = Ok(("billing".to_owned(), Secret::new("pencil")));
        assert_eq!(message("billing", &Secret::new("pencil")), b"\0billing\0pencil");
        assert_eq!(parse(b"\0billing\0pencil"), expected);
        assert_eq!(parse(b"billing\0billing\0pencil"), expected);
    }

    #[test]
    fn invalid_message_is_refused() {
        for message in
            [&b""[..], b"a\0pw", b"\0\0pw", b"\0a\0", b"\0a\0pw\0", b"admin\0a\0pw", b"\0a\nb\0pw", b"\0a\0\xff"]
        {
            assert!(parse(message).is_err(), "{message:?}");
        }
    }
}
