//! Errors in Confluent's form: `{"error_code","message"}`. The first three digits of a code are the status.

use axum::body::Body;
use flowstone_client::{Error, ErrorCode};
use http::{Response, StatusCode};
use serde_json::{Value, json};

use crate::failure::Failure;

pub(super) const SUBJECT_NOT_FOUND: u16 = 40401;
pub(super) const SCHEMA_NOT_FOUND: u16 = 40403;
pub(super) const LEVEL_NOT_SET: u16 = 40408;
pub(super) const MODE_NOT_SET: u16 = 40409;
pub(super) const INVALID_SCHEMA: u16 = 42201;
pub(super) const INVALID_VERSION: u16 = 42202;
pub(super) const INVALID_LEVEL: u16 = 42203;
pub(super) const INVALID_MODE: u16 = 42204;
pub(super) const NOT_PERMITTED: u16 = 42205;
pub(super) const INVALID_SUBJECT: u16 = 42208;
pub(super) const TOO_LARGE: u16 = 42209;
/// The registry cannot answer now. Its status is 503, which clients retry.
pub(super) const UNAVAILABLE: u16 = 50001;

const FIELD: &str = "error_code";

/// Creates a failure with one of Confluent's codes.
pub(super) fn refusal(code: u16, message: impl Into<String>) -> Failure {
    with_code(Failure::invalid(message), code)
}

/// Converts the error of a call to the registry's coordinator.
pub(super) fn from_registry(error: Error) -> Failure {
    let code = match error.code() {
        ErrorCode::UnknownSubject => SUBJECT_NOT_FOUND,
        ErrorCode::UnknownSchemaVersion => 40402,
        ErrorCode::UnknownSchema => SCHEMA_NOT_FOUND,
        ErrorCode::SubjectDeleted => 40404,
        ErrorCode::SubjectNotDeleted => 40405,
        ErrorCode::SchemaVersionDeleted => 40406,
        ErrorCode::SchemaVersionNotDeleted => 40407,
        ErrorCode::InvalidSchema => INVALID_SCHEMA,
        ErrorCode::SchemaChangeRefused => NOT_PERMITTED,
        ErrorCode::SchemaReferenced => 42206,
        ErrorCode::InvalidSubject => INVALID_SUBJECT,
        ErrorCode::SchemaTooLarge | ErrorCode::MessageTooLarge => TOO_LARGE,
        ErrorCode::InvalidRequest => 422,
        // A user's topic may have the name of the registry's log.
        ErrorCode::Unsupported | ErrorCode::TopicAlreadyExists | ErrorCode::TimedOut => UNAVAILABLE,
        _ => return error.into(),
    };
    with_code(error.into(), code)
}

fn with_code(failure: Failure, code: u16) -> Failure {
    let status = match code {
        UNAVAILABLE => 503,
        ..1000 => code,
        _ => code / 100,
    };
    failure.with(FIELD, code).with_status(StatusCode::from_u16(status).expect("a code begins with a status"))
}

pub(super) fn into_response(failure: Failure) -> Response<Body> {
    let of_status = match failure.status().as_u16() {
        401 => 40101,
        403 => 40301,
        500.. => UNAVAILABLE,
        status => status,
    };
    let code = failure.detail(FIELD).cloned().unwrap_or(Value::from(of_status));
    let body = json!({FIELD: code, "message": failure.message()});
    failure.respond_with(&body)
}
