//! The headers of a request.

use http::{HeaderMap, HeaderName};

use crate::failure::Failure;

/// Returns the text of a header that may be given once.
pub(crate) fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>, Failure> {
    let mut values = headers.get_all(name).iter().map(|value| value.to_str().map(str::trim));
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(Ok(text)), None) if !text.is_empty() => Ok(Some(text)),
        _ => Err(Failure::invalid(format!("the header `{name}` is not valid; send it once, with a text in ASCII"))),
    }
}
