//! The error and the checks that all SASL mechanisms share.

/// Why a SASL exchange failed, or why SCRAM keys are invalid. The error messages never quote text from the remote side.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
    /// The client does not know the password, or the user does not exist.
    #[error("wrong user name or password")]
    WrongProof,
    /// The server's SCRAM signature is wrong, so the server has not proved that it knows the user's password.
    #[error("the server could not prove that it knows this user's password; check the server's address")]
    WrongServerSignature,
    /// A message breaks the rules of its mechanism.
    #[error("invalid SASL message: {0}")]
    Malformed(&'static str),
    /// A message asks for a feature that Flowstone does not have.
    #[error("{0}")]
    Unsupported(&'static str),
    /// A SCRAM iteration count is too low to protect the password, or so high that it wastes CPU time.
    #[error("the SCRAM iteration count is {found}, but must be between {min} and {max}")]
    Iterations {
        /// The SCRAM iteration count that was refused.
        found: u64,
        /// The lowest SCRAM iteration count that is accepted.
        min: u32,
        /// The highest SCRAM iteration count that is accepted.
        max: u32,
    },
    /// The salt or a key of a SCRAM credential has the wrong length.
    #[error("invalid SCRAM credential: {0}")]
    InvalidKeys(&'static str),
}

/// Maximum size in bytes of a SCRAM or PLAIN message. The size is limited because the server stores a copy of the
/// message before the client has logged in.
pub(crate) const MAX_MESSAGE_BYTES: usize = 4096;

pub(crate) fn text(message: &[u8], max_bytes: usize) -> Result<&str, SaslError> {
    if message.len() > max_bytes {
        return Err(SaslError::Malformed("it is too long"));
    }
    str::from_utf8(message).map_err(|_| SaslError::Malformed("it is not UTF-8"))
}

/// Refuses a user name that is empty or contains control characters. Such characters could be used to forge log
/// messages.
pub(crate) fn check_user(user: &str) -> Result<(), SaslError> {
    if user.is_empty() || user.contains(char::is_control) {
        return Err(SaslError::Malformed("the user name is empty or contains a control character"));
    }
    Ok(())
}

/// Refuses a client that logs in as `user` but asks to act as a different user. `id` is the SASL authorization id: the
/// user to act as, or empty if the client names none.
pub(crate) fn check_authorization_id(id: &str, user: &str) -> Result<(), SaslError> {
    if !id.is_empty() && id != user {
        return Err(SaslError::Unsupported("a user cannot act as another user; leave the authorization id empty"));
    }
    Ok(())
}

/// Splits the GS2 header (RFC 5801) off a client's first SCRAM or OAUTHBEARER message. Returns the header's
/// authorization id, which is still escaped and may be empty, and the rest of the message.
pub(crate) fn split_header(message: &str) -> Result<(&str, &str), SaslError> {
    const INVALID: SaslError = SaslError::Malformed("it does not start with a header such as `n,,`");
    let (binding, rest) = message.split_once(',').ok_or(INVALID)?;
    let (id, rest) = rest.split_once(',').ok_or(INVALID)?;
    match binding {
        // `y`: the client supports channel binding, and has seen that the server does not.
        "n" | "y" => {}
        _ if binding.starts_with("p=") => {
            return Err(SaslError::Unsupported("channel binding is not supported; turn it off in the client"));
        }
        _ => return Err(INVALID),
    }
    Ok((if id.is_empty() { id } else { id.strip_prefix("a=").ok_or(INVALID)? }, rest))
}
