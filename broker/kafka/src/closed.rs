//! Reasons why the broker closes a Kafka client's connection. Kafka's protocol cannot send such a reason to the client,
//! so the texts appear only in the broker's log.

use flowstone_kafka::{ApiKey, DecodeError, EncodeError, RequestError};

use super::frames::FrameError;

/// Reasons why the broker closes a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum Closed {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("API {0} is not supported")]
    NotServed(ApiKey),
    #[error("a batch with acks=0 was refused, and the client expects no answer: {0}")]
    Refused(String),
    #[error("the response cannot be encoded: {0}")]
    Response(#[from] EncodeError),
    #[error("malformed request: {0}")]
    Malformed(#[from] DecodeError),
    #[error("the client has not read its response within {0}")]
    NotRead(&'static str),
    #[error("this listener requires TLS; set the client's `security.protocol` to `SASL_SSL` or `SSL`")]
    NeedsTls,
    #[error(
        "the client sent {0} without a login; set its `security.protocol` to `SASL_SSL` and give it a user, or give it \
         a client certificate"
    )]
    NeedsLogin(ApiKey),
    #[error("the login failed: {0}")]
    LoginFailed(String),
    #[error("the login has ended: {0}")]
    Revoked(String),
    /// A connection quota is exceeded, or too many writes wait for a quota.
    #[error("{0}")]
    OverQuota(String),
    #[error(transparent)]
    Socket(#[from] std::io::Error),
}
