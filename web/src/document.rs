//! Parses a JSON body that has no records.

use flowstone_client::ErrorCode;
use serde::de::DeserializeOwned;

use crate::failure::Failure;

/// Maximum number of values in a body. Each takes up to a hundred bytes of memory, although two bytes can send it.
const VALUES_MAX: usize = 250_000;

/// Parses `text`, unless it has so many values that no call would take them.
pub(crate) fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, Failure> {
    if separators(text).nth(VALUES_MAX).is_some() {
        let message = format!("the body has more than {VALUES_MAX} values; send them in several requests");
        return Err(Failure::new(ErrorCode::MessageTooLarge, message));
    }
    serde_json::from_slice(text).map_err(|error| Failure::invalid(format!("the body is not valid: {error}")))
}

/// Returns the commas outside strings.
fn separators(text: &[u8]) -> impl Iterator<Item = &u8> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    text.iter().filter(move |byte| {
        is_in_string ^= **byte == b'"' && !is_escaped;
        is_escaped = **byte == b'\\' && !is_escaped;
        **byte == b',' && !is_in_string
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_list_is_refused_before_it_is_parsed_and_commas_in_strings_do_not_count() {
        let commas = "0,".repeat(VALUES_MAX + 1);
        let refused = parse::<Vec<u8>>(format!("[{commas}").as_bytes()).expect_err("too many");
        assert!(refused.message().contains("more than 250000 values"), "{}", refused.message());
        assert!(parse::<Vec<String>>(format!(r#"["\\", "\"{commas}"]"#).as_bytes()).is_ok());
    }
}
