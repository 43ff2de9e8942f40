//! [`Refusal`]: the answer of a server that has not carried out a request.

use std::error::Error;
use std::{fmt, iter};

use flowstone_basics::text::printable;
use http::{HeaderMap, StatusCode};

use crate::cause::Cause;

/// Maximum number of characters that are shown of one element of a server's answer.
const TEXT_CHARS_MAX: usize = 200;

/// The status of a failed request, and the code and the message in its XML. The rest of the XML is not shown, because
/// it may repeat the request's token.
#[derive(Clone, Debug)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    pub(crate) cause: Cause,
    code: String,
    message: String,
    /// The bucket's region, if the server has named it.
    region: String,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        let field = |name: &str, header: &str| {
            let header = headers.get(header).and_then(|value| value.to_str().ok());
            shown(header.unwrap_or_else(|| element(&body, name)))
        };
        let (code, region) = (field("Code", "x-ms-error-code"), field("Region", "x-amz-bucket-region"));
        let texts = ["Message", "Details", "AuthenticationErrorDetail"].map(|name| element(&body, name));
        let cause = Cause::of(status.as_u16(), &code, &texts.join("\n"));
        Self { status, cause, code, message: shown(texts[0]), region }
    }

    /// Returns the refusal that has led to the library's `error`, if one has.
    pub(crate) fn behind(error: &object_store::Error) -> Option<Self> {
        let found = sources(error).find_map(|source| source.downcast_ref::<Self>());
        found.cloned().or_else(|| Self::inside_batch(&sources(error).last()?.to_string()))
    }

    /// Azure refuses a deletion inside a successful answer. The library passes that on only as this text.
    fn inside_batch(text: &str) -> Option<Self> {
        let (_, rest) = text.strip_prefix("Bulk delete request failed for key ")?.split_once(": ")?;
        let (reason, status) = rest.strip_suffix(')')?.rsplit_once(" (code: ")?;
        let status: StatusCode = status.parse().ok()?;
        let cause = Cause::of(status.as_u16(), "", reason);
        Some(Self { status, cause, code: String::new(), message: shown(reason), region: String::new() })
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the server answered {}", self.status)?;
        for text in [&self.code, &self.message].into_iter().filter(|text| !text.is_empty()) {
            write!(f, ": {}", text.trim_end_matches('.'))?;
        }
        if self.cause == Cause::Region && !self.region.is_empty() {
            write!(f, "; the bucket is in the region {}", self.region)?;
        }
        self.cause.remedy().map_or(Ok(()), |remedy| write!(f, "; {remedy}"))
    }
}

impl Error for Refusal {}

/// Returns `error` and its sources, the innermost last.
pub(crate) fn sources(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    iter::successors(Some(error as &(dyn Error + 'static)), |error| (*error).source())
}

/// Returns the text of the first element `name` in `xml`.
fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    let text = xml.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
    text.split('<').next().unwrap_or_default()
}

/// Returns the beginning of the first line of `text`, without control characters.
fn shown(text: &str) -> String {
    printable(text.lines().next().unwrap_or_default()).chars().take(TEXT_CHARS_MAX).collect()
}
