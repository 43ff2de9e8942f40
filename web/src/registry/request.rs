//! Takes values from a request to the registry, and asks the coordinator with a deadline.

use std::time::Duration;

use flowstone_client::Error;
use flowstone_client::schemas::{Form, Format, LATEST, Schemas, Source};
use serde::de::DeserializeOwned;

use super::errors::{self, INVALID_VERSION, NOT_PERMITTED, UNAVAILABLE, refusal};
use super::paths::unqualified;
use crate::call::{Call, object_text};
use crate::failure::Failure;

/// Deadline of one call to the coordinator. The least patient client, franz-go's, waits 5 s for an answer.
const CALL_MAX: Duration = Duration::from_secs(4);
/// Maximum size of a body. A schema of 1 MiB has at most 6 MiB as a JSON string.
const BODY_BYTES_MAX: usize = 8 << 20;

impl Call {
    pub(super) fn schema_api(&self) -> Result<Schemas, Failure> {
        Ok(self.client()?.schemas())
    }

    pub(super) fn subject(&self) -> Result<&str, Failure> {
        unqualified(self.name("subject"))
    }

    /// Returns the version in the path, which may be [`LATEST`]; `None` if the route has none.
    pub(super) fn version(&self) -> Result<Option<i32>, Failure> {
        let Some(text) = self.name_if_any("version") else { return Ok(None) };
        match text.trim().parse() {
            Ok(version @ (LATEST | 1..)) => Ok(Some(version)),
            _ if text.eq_ignore_ascii_case("latest") => Ok(Some(LATEST)),
            _ => Err(refusal(INVALID_VERSION, "the version is not valid; give a number from 1, or `latest`")),
        }
    }

    /// Returns the first value of a parameter; empty if there is none.
    pub(super) fn parameter(&self, name: &'static str) -> &str {
        self.query.all(name).next().unwrap_or_default()
    }

    /// Returns whether a parameter is `true`. Python writes `True`, `False` and `None`.
    pub(super) fn is_set(&self, name: &'static str) -> bool {
        self.parameter(name).eq_ignore_ascii_case("true")
    }

    pub(super) fn form(&self) -> Form {
        // Confluent's client for Go cannot parse the entry messages that Java needs. It counts entries without them.
        let is_go = self.headers.get("confluent-client-version").is_some_and(|it| it.as_bytes().starts_with(b"go/"));
        if self.parameter("format").eq_ignore_ascii_case("serialized") {
            Form::Serialized
        } else if is_go {
            Form::ShortMaps
        } else {
            Form::Stored
        }
    }

    /// Refuses `findTags` and the values of `format` that are not supported, if they could change the answer for this schema.
    pub(super) fn check_format(&self, source: &Source) -> Result<(), Failure> {
        let text = &source.text;
        if !self.parameter("findTags").is_empty()
            && (text.contains("confluent:tags") || text.contains("_meta)") && text.contains("tags"))
        {
            return Err(refusal(
                NOT_PERMITTED,
                "`findTags` is not supported; leave it out, and read the tags in the schema",
            ));
        }
        let format = match source.format {
            _ if self.parameter("format").eq_ignore_ascii_case("logical") => "logical",
            Format::Avro if !source.references.is_empty() => "resolved",
            Format::Protobuf => "ignore_extensions",
            _ => return Ok(()),
        };
        if self.parameter("format").eq_ignore_ascii_case(format) {
            return Err(refusal(NOT_PERMITTED, format!("`format={format}` is not supported; leave it out")));
        }
        Ok(())
    }

    /// Returns the part of a list that `offset` and `limit` select. A negative limit is no limit.
    pub(super) fn page<T>(&self, mut items: Vec<T>) -> Result<Vec<T>, Failure> {
        let (offset, limit) = (self.count("offset")?.unwrap_or(0), self.count("limit")?.unwrap_or(usize::MAX));
        items.truncate(offset.saturating_add(limit));
        items.drain(..offset.min(items.len()));
        Ok(items)
    }

    fn count(&self, name: &'static str) -> Result<Option<usize>, Failure> {
        match self.parameter(name) {
            "" => Ok(None),
            text => match text.parse::<i64>() {
                Ok(number) => Ok(number.try_into().ok()),
                Err(_) => Err(Failure::invalid(format!("the parameter `{name}` is not valid; give a number"))),
            },
        }
    }

    /// Reads the body as a JSON object, whatever its media type is.
    pub(super) async fn document<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        let bytes = self.bytes().await.map_err(|failure| match failure.status() {
            http::StatusCode::PAYLOAD_TOO_LARGE => {
                refusal(413, format!("a schema may have 1 MiB, and {}", failure.message()))
            }
            _ => failure,
        })?;
        if bytes.len() > BODY_BYTES_MAX {
            let message = format!("the body is larger than {BODY_BYTES_MAX} bytes; a schema may have 1 MiB");
            return Err(refusal(413, message));
        }
        crate::document::parse(object_text(&bytes)?)
    }
}

/// Waits for a call to the coordinator, for [`CALL_MAX`] at most.
pub(super) async fn soon<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Failure> {
    tokio::time::timeout(CALL_MAX, call).await.map_err(|_| unanswered())?.map_err(errors::from_registry)
}

fn unanswered() -> Failure {
    let message = format!(
        "the schema registry did not answer in {CALL_MAX:?}; its log `__schemas` may have no leader, and a change may \
         still take effect; try again, or look at the cluster's health"
    );
    refusal(UNAVAILABLE, message)
}

/// Refuses the first of these fields that a body has set. Each belongs to a feature that is left out.
pub(super) fn refuse_left_out(fields: &[(&str, &Option<LeftOut>)]) -> Result<(), Failure> {
    let is_set = |value: &LeftOut| {
        let bare: String = value.get().split_whitespace().collect();
        !matches!(bare.as_str(), "false" | "\"\"" | "[]" | "{}")
    };
    match fields.iter().find(|(_, value)| value.as_ref().is_some_and(is_set)) {
        Some((name, _)) => Err(refusal(NOT_PERMITTED, format!("`{name}` is not supported; leave it out"))),
        None => Ok(()),
    }
}

/// The value of a field that [`refuse_left_out`] checks.
pub(super) type LeftOut = Box<serde_json::value::RawValue>;
