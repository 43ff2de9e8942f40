//! [`Refusal`]: the answer of a server that has not carried out a request.

use std::fmt;

use http::StatusCode;

/// Maximum number of characters that are taken from one element of a server's answer.
const TEXT_CHARS_MAX: usize = 200;

/// The status of a failed request, and the code and the message in its XML. The rest of the XML is dropped, because
/// it may repeat the request's token.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    code: String,
    message: String,
}

impl Refusal {
    pub(crate) fn new(status: StatusCode, body: &[u8]) -> Self {
        let body = String::from_utf8_lossy(body);
        Self { status, code: element(&body, "Code"), message: element(&body, "Message") }
    }

    /// Returns whether the bucket exists, and lacks the object. The status alone does not show that: a missing bucket,
    /// or a gateway without a route, answers 404 too.
    pub(crate) fn is_missing_object(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && matches!(&*self.code, "NoSuchKey" | "BlobNotFound")
    }

    fn remedy(&self) -> &'static str {
        match (self.status.as_u16(), &*self.code) {
            (_, "RequestTimeTooSkewed") => "; set this machine's clock",
            (300..=399, _) | (_, "AuthorizationHeaderMalformed") => "; check `archive.region` and `archive.endpoint`",
            (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => {
                "; check the keys in `archive.credentials`, and that they may put, get, list and delete"
            }
            (_, "NoSuchBucket" | "ContainerNotFound") => "; create the bucket, or correct `archive.url`",
            (404, _) => "; check `archive.url` and `archive.endpoint`",
            _ => "",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the server answered {}", self.status)?;
        for text in [&self.code, &self.message].into_iter().filter(|text| !text.is_empty()) {
            write!(f, ": {}", text.trim_end_matches('.'))?;
        }
        f.write_str(self.remedy())
    }
}

impl std::error::Error for Refusal {}

/// Returns the first line of the first element `name` in `xml`, without control characters.
fn element(xml: &str, name: &str) -> String {
    let text = xml.split_once(&format!("<{name}>")).map_or("", |(_, rest)| rest);
    let line = text.split(['<', '\n']).next().unwrap_or_default();
    line.chars().filter(|char| !char.is_control()).take(TEXT_CHARS_MAX).collect()
}
