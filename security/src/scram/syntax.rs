//! Reads and writes the parts of SCRAM messages.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::random::random;
use crate::sasl::SaslError;

/// Returns a new random nonce. Each SCRAM authentication exchange needs its own.
pub fn nonce() -> String {
    // Letters and digits only, as Kafka's are: some clients parse other characters wrongly.
    random::<16>().iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn check_nonce(nonce: &str) -> Result<(), SaslError> {
    if nonce.is_empty() || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(SaslError::Malformed("the nonce is empty or not printable"));
    }
    Ok(())
}

/// Returns the value of the next attribute of a SCRAM message. Fails unless that attribute starts with `prefix`, such
/// as `n=`. The argument `missing` is the error text for that failure.
pub(super) fn attribute<'a>(
    attributes: &mut impl Iterator<Item = &'a str>,
    prefix: &str,
    missing: &'static str,
) -> Result<&'a str, SaslError> {
    attributes.next().and_then(|next| next.strip_prefix(prefix)).ok_or(SaslError::Malformed(missing))
}

/// Checks the extensions (optional attributes) at the end of a SCRAM message. Refuses malformed extensions, mandatory
/// extensions and logins with a delegation token. Ignores all other extensions, as the RFC demands.
pub(super) fn check_extensions<'a>(extensions: impl Iterator<Item = &'a str>) -> Result<(), SaslError> {
    for extension in extensions {
        // The RFC allows only one letter as a name, but Kafka's Java client sends longer names.
        match extension.split_once('=') {
            Some(("tokenauth", value)) if value.eq_ignore_ascii_case("true") => {
                return Err(SaslError::Unsupported("delegation tokens are not supported; log in with a password"));
            }
            Some(("m", _)) => return Err(SaslError::Unsupported("mandatory SCRAM extensions are not supported")),
            Some((name, _)) if !name.is_empty() => {}
            _ => return Err(SaslError::Malformed("an extension is not `NAME=VALUE`")),
        }
    }
    Ok(())
}

pub(super) fn escape_name(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

pub(super) fn unescape_name(escaped: &str) -> Result<String, SaslError> {
    let mut name = String::with_capacity(escaped.len());
    let mut rest = escaped;
    while let Some((before, after)) = rest.split_once('=') {
        name.push_str(before);
        name.push(match after.get(..2) {
            Some("2C") => ',',
            Some("3D") => '=',
            _ => return Err(SaslError::Malformed("`=` in a name must be followed by `2C` or `3D`")),
        });
        rest = &after[2..];
    }
    name.push_str(rest);
    Ok(name)
}

pub(super) fn encode(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

pub(super) fn decode(value: &str) -> Result<Vec<u8>, SaslError> {
    STANDARD.decode(value).map_err(|_| SaslError::Malformed("a value is not base64"))
}
