//! Finds the bytes of the key that a URL names.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use percent_encoding::percent_decode_str;

use crate::failure::Failure;
use crate::query::Query;
use crate::route::NAMED_IN_QUERY;

/// Returns the key. `segment` is its part of the path, still encoded.
pub(in crate::records) fn key(segment: &str, query: &Query) -> Result<Vec<u8>, Failure> {
    match (query.text("key")?, query.text("key_base64")?) {
        (None, None) => Ok(percent_decode_str(segment).collect()),
        (Some(text), None) if segment == NAMED_IN_QUERY => Ok(text.into()),
        (None, Some(text)) if segment == NAMED_IN_QUERY => {
            // A `+` that was not encoded has become a space.
            let standard = text.trim_end_matches('=').replace([' ', '-'], "+").replace('_', "/");
            let decoded = STANDARD_NO_PAD.decode(standard);
            decoded.map_err(|error| Failure::invalid(format!("the parameter `key_base64` is not valid: {error}")))
        }
        _ => Err(Failure::invalid(
            "the key is given twice; write it in the path, or write `-` there and add `key` or `key_base64`",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_comes_from_the_path_or_from_one_parameter() {
        let found = |segment: &str, query: &str| key(segment, &Query::parse(query).expect("a query")).ok();
        for (segment, query, wanted) in [
            ("a%2Fb+%FF", "", &b"a/b+\xff"[..]),
            ("-", "", b"-"),
            ("-", "key=", b""),
            ("-", "key=..+%2B", b".. +"),
            ("-", "key_base64=+/8=", b"\xfb\xff"),
            ("-", "key_base64=-_8", b"\xfb\xff"),
        ] {
            assert_eq!(found(segment, query).as_deref(), Some(wanted), "{segment}?{query}");
        }
        for (segment, query) in [("a", "key=a"), ("-", "key=a&key_base64=YQ"), ("-", "key_base64=*")] {
            assert_eq!(found(segment, query), None, "{segment}?{query}");
        }
    }
}
