//! Errors as HTTP answers: `{"error":{"code","kind","message"}}`, with a status that follows from the code.

use axum::body::Body;
use flowstone_client::{Error, ErrorCode, ErrorKind};
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use serde_json::{Map, Value, json};

use crate::response::json;

/// Why a request has failed.
#[derive(Clone, Debug)]
pub(crate) struct Failure(Box<Parts>);

#[derive(Clone, Debug)]
struct Parts {
    status: StatusCode,
    code: ErrorCode,
    kind: ErrorKind,
    message: String,
    /// Further members of the object `error`, such as `position`.
    details: Map<String, Value>,
    headers: HeaderMap,
}

impl Failure {
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::of_kind(code, code.kind(), message.into())
    }

    /// Creates the failure of a malformed request.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::InvalidRequest, message)
    }

    fn of_kind(code: ErrorCode, kind: ErrorKind, message: String) -> Self {
        let status = status_of(code, kind);
        Self(Box::new(Parts { status, code, kind, message, details: Map::new(), headers: HeaderMap::new() }))
    }

    pub(crate) fn with_status(mut self, status: StatusCode) -> Self {
        self.0.status = status;
        self
    }

    /// Adds a member to the object `error`.
    pub(crate) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.details.insert(name.to_owned(), value.into());
        self
    }

    pub(crate) fn with_header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.headers.insert(name, value);
        self
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.0.status
    }

    pub(crate) fn code(&self) -> ErrorCode {
        self.0.code
    }

    pub(crate) fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns a member that [`Self::with`] has added.
    pub(crate) fn detail(&self, name: &str) -> Option<&Value> {
        self.0.details.get(name)
    }

    /// Returns the object with `code`, `kind`, `message` and the details.
    pub(crate) fn to_json(&self) -> Value {
        let mut error = self.0.details.clone();
        error.insert("code".to_owned(), self.code().as_str().into());
        error.insert("kind".to_owned(), self.0.kind.as_str().into());
        error.insert("message".to_owned(), self.message().into());
        error.into()
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        let body = json!({ "error": self.to_json() });
        self.respond_with(&body)
    }

    /// Creates a response with this failure's status and headers, and a body that has more than the error.
    pub(crate) fn respond_with(self, body: &Value) -> Response<Body> {
        let mut response = json(self.status(), body);
        if self.status() == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response.headers_mut().extend(self.0.headers);
        response
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let message = match (error.topic(), error.partition()) {
            (Some(topic), Some(partition)) => format!("{} (topic {topic}, partition {partition})", error.message()),
            _ => error.message().to_owned(),
        };
        Self::of_kind(error.code(), error.kind(), message)
    }
}

fn status_of(code: ErrorCode, kind: ErrorKind) -> StatusCode {
    use ErrorCode::*;

    match code {
        InvalidRequest
        | Unsupported
        | InvalidTopicName
        | InvalidPartitions
        | InvalidReplicationFactor
        | InvalidConfig
        | InvalidRecord
        | InvalidTimestamp
        | InvalidGroup
        | InvalidPattern
        | InvalidTransactionalId
        | InvalidSchema
        | InvalidSubject
        | OffsetMetadataTooLarge => StatusCode::BAD_REQUEST,
        Unauthenticated => StatusCode::UNAUTHORIZED,
        PermissionDenied | InternalTopic => StatusCode::FORBIDDEN,
        UnknownTopic | UnknownPartition | UnknownGroup | UnknownTransaction | UnknownKey | UnknownBackup => {
            StatusCode::NOT_FOUND
        }
        TopicAlreadyExists | GroupNotEmpty | InvalidTransactionState | LogDiverged | TopicReadOnly | NotAMirror => {
            StatusCode::CONFLICT
        }
        UnknownSubject | UnknownSchemaVersion | UnknownSchema | SubjectDeleted | SchemaVersionDeleted => {
            StatusCode::NOT_FOUND
        }
        IncompatibleSchema | SchemaChangeRefused | SchemaReferenced | SubjectNotDeleted | SchemaVersionNotDeleted => {
            StatusCode::CONFLICT
        }
        UnknownQueue => StatusCode::NOT_FOUND,
        QueueAlreadyExists | QueueFull | LockLost | RecordsLost => StatusCode::CONFLICT,
        TopicProtected | TopicDeletionDisabled => StatusCode::CONFLICT,
        UnknownSpace => StatusCode::NOT_FOUND,
        SpaceAlreadyExists | PolicyViolation => StatusCode::CONFLICT,
        KeyChanged => StatusCode::PRECONDITION_FAILED,
        OffsetOutOfRange => StatusCode::GONE,
        MessageTooLarge | BatchTooLarge | SchemaTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        // The change may have been made, so this is not an invitation to repeat it.
        TimedOut => StatusCode::GATEWAY_TIMEOUT,
        _ if kind == ErrorKind::Retriable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
