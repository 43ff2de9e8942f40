//! A catalog's answer, and the error that it stands for.

use std::time::{Duration, SystemTime};

use flowstone_basics::text::printable;
use flowstone_tables::{Error, ErrorKind, Result};
use http::{HeaderMap, StatusCode};
use serde_json::Value;

/// Number of characters of the server's own words that an error repeats.
const QUOTED_MAX: usize = 500;
/// A server that asks for a longer wait is asked again after this time.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

pub(super) struct Answer {
    pub(super) status: StatusCode,
    /// Null if the body is not JSON.
    pub(super) json: Value,
    /// The reason for a failure, fit to be printed, with a colon before it. Empty if the server gives none.
    pub(super) words: String,
    pub(super) retry_after: Option<Duration>,
}

impl Answer {
    /// `secrets` were in the request. They are taken out of the words, since a server may repeat a wrong login.
    pub(super) fn new(status: StatusCode, headers: &HeaderMap, body: &[u8], secrets: &[String]) -> Self {
        let json: Value = serde_json::from_slice(body).unwrap_or_default();
        if status.is_success() {
            return Self { status, json, words: String::new(), retry_after: None };
        }
        let text_of = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        // AWS may name the error's type only in this header, and may append a colon and a URL to it.
        let kind = text_of("x-amzn-errortype").and_then(|text| text.split(':').next());
        let words = quoted(reason(&json, body, kind), secrets);
        let retry_after = text_of("retry-after").and_then(|text| parse_wait(text, SystemTime::now()));
        Self { status, json, words, retry_after }
    }

    /// Returns whether the server limits the rate of requests. Some of AWS's services do that with the status 400.
    pub(super) fn is_throttled(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS
            || (self.status == StatusCode::BAD_REQUEST && self.words.contains("Throttling"))
    }

    /// Returns whether the server cannot answer now, but may later. 501 says that it never will.
    pub(super) fn is_overloaded(&self) -> bool {
        self.is_throttled() || (self.status.is_server_error() && self.status != StatusCode::NOT_IMPLEMENTED)
    }

    /// Returns whether the login was not accepted. Some servers answer an expired token with 403.
    pub(super) fn rejects_login(&self) -> bool {
        matches!(self.status.as_u16(), 401 | 403 | 419)
    }

    /// Returns whether the catalog does not have what was asked for. A proxy whose server is away may answer 404 too,
    /// but without Iceberg's error.
    pub(super) fn is_missing(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.json["error"].is_object()
    }

    /// Returns the JSON of a success. `what` is what the catalog was asked to do.
    pub(super) fn accepted(self, what: &str) -> Result<Value> {
        if self.status.is_success() { Ok(self.json) } else { Err(self.error(what)) }
    }

    pub(super) fn error(&self, what: &str) -> Error {
        let (kind, remedy) = match self.status.as_u16() {
            401 | 419 => {
                (ErrorKind::Denied, "; check `--catalog-token-file`, `--catalog-client-id` or `--catalog-sigv4`")
            }
            403 => (ErrorKind::Denied, "; the login lacks a permission, or is not valid"),
            404 if !self.is_missing() => (ErrorKind::Unavailable, ""),
            408 | 425 => (ErrorKind::Unavailable, ""),
            _ if self.is_overloaded() => (ErrorKind::Unavailable, ""),
            400..=499 | 501 => (ErrorKind::Refused, ""),
            _ => (ErrorKind::Unavailable, ""),
        };
        let Self { status, words, .. } = self;
        let wait = self.retry_after.map(|wait| format!("; it asks to wait for {wait:?}")).unwrap_or_default();
        kind.because(format!("the catalog was asked to {what}, and answered {status}{words}{remedy}{wait}"))
            .with_retry_after(self.retry_after)
    }
}

/// Finds the reason in Iceberg's error, in that of AWS's gateway, or in a plain text. `kind` is from a header.
fn reason(json: &Value, body: &[u8], kind: Option<&str>) -> String {
    let text = String::from_utf8_lossy(body);
    let is_plain = !(json.is_object() || text.is_empty() || text.trim_start().starts_with('<') || text == "null");
    let first = |places: &[&str]| places.iter().find_map(|place| json.pointer(place)?.as_str());
    let message = if is_plain { Some(&*text) } else { first(&["/error/message", "/message", "/Message", "/error"]) };
    match (message, kind.or(first(&["/error/type", "/__type"]))) {
        (Some(message), Some(kind)) => format!("{message} ({kind})"),
        (message, kind) => message.or(kind).unwrap_or_default().to_owned(),
    }
}

fn quoted(mut text: String, secrets: &[String]) -> String {
    for secret in secrets.iter().filter(|secret| !secret.is_empty()) {
        text = text.replace(secret, "***");
    }
    let shown: String = printable(text.trim()).chars().take(QUOTED_MAX).collect();
    match shown.trim().trim_end_matches('.') {
        "" => String::new(),
        shown => format!(": {shown}"),
    }
}

/// Parses the value of `Retry-After`: a number of seconds, or a date.
fn parse_wait(text: &str, now: SystemTime) -> Option<Duration> {
    let seconds = match text.trim().parse() {
        Ok(seconds) => seconds,
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).ok()?.as_secs_f64().ceil() as u64,
    };
    (seconds > 0).then(|| Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(status: u16, body: &str) -> Error {
        let secrets = ["token-1".to_owned()];
        Answer::new(StatusCode::from_u16(status).unwrap(), &HeaderMap::new(), body.as_bytes(), &secrets).error("commit")
    }

    #[test]
    fn answer_gives_its_kind_and_its_words_without_the_login() {
        for (status, body, kind, end) in [
            (409, r#"{"error":{"message":"is\nfrozen","type":"Held"}}"#, ErrorKind::Refused, r": is\nfrozen (Held)"),
            (400, r#"{"__type":"ThrottlingException"}"#, ErrorKind::Unavailable, ": ThrottlingException"),
            (413, "<html>too large</html>", ErrorKind::Refused, "Too Large"),
            (404, "no healthy upstream", ErrorKind::Unavailable, ": no healthy upstream"),
            (429, "", ErrorKind::Unavailable, "Too Many Requests"),
            (500, r#"{"message":"token-1 has failed."}"#, ErrorKind::Unavailable, ": *** has failed"),
        ] {
            let error = error(status, body);
            assert_eq!(error.kind(), kind, "{error}");
            assert!(error.to_string().ends_with(end), "{error}");
        }
    }

    #[test]
    fn throttling_that_only_a_header_names_is_an_outage() {
        let mut headers = HeaderMap::new();
        headers.insert("x-amzn-errortype", http::HeaderValue::from_static("ThrottlingException:http://internal/"));
        let answer = Answer::new(StatusCode::BAD_REQUEST, &headers, br#"{"message":"Rate exceeded"}"#, &[]);
        let error = answer.error("commit");
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        assert!(error.to_string().ends_with(": Rate exceeded (ThrottlingException)"), "{error}");
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_millis(500);
        for (text, seconds) in [
            ("7", Some(7)),
            ("Thu, 01 Jan 1970 00:01:00 GMT", Some(60)),
            ("Thu, 01 Jan 1970 00:00:00 GMT", None),
            ("18446744073709551615", Some(3600)),
            ("0", None),
            ("soon", None),
        ] {
            assert_eq!(parse_wait(text, now), seconds.map(Duration::from_secs), "{text}");
        }
    }

    #[test]
    fn damaged_answers_give_printable_errors() {
        let whole = r#"{"error":{"message":"a\u001b[2J é","type":"T"}} Thu, 01 Jan 2099 00:01:00 GMT"#.as_bytes();
        for start in 0..whole.len() {
            for end in start..=whole.len() {
                let piece = &whole[start..end];
                let wait = http::HeaderValue::from_bytes(piece).ok();
                let headers = HeaderMap::from_iter(wait.map(|wait| (http::header::RETRY_AFTER, wait)));
                let answer = Answer::new(StatusCode::CONFLICT, &headers, piece, &[]);
                assert!(!answer.error("commit").to_string().contains(char::is_control));
            }
        }
    }
}
