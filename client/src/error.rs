//! The error type of this crate.

pub(crate) mod code;
pub(crate) mod rounding;

use std::fmt;
use std::sync::Arc;

use flowstone_api::ErrorStatus;
use flowstone_protocol::PartitionId;
use flowstone_protocol::pb;

pub use self::code::{ErrorCode, ErrorKind};

/// The error that every call of this crate returns. Cheap to clone: all records of a failed batch share one error.
///
/// [`kind`](Error::kind) states what the caller may do, [`code`](Error::code) what happened. The text ends with the
/// remedy. The underlying error, such as a refused connection, is returned by [`source`](std::error::Error::source).
#[derive(Clone)]
pub struct Error(Arc<Inner>);

#[derive(Clone)]
struct Inner {
    detail: flowstone_protocol::Error,
    reach: Reach,
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
}

/// Classifies an error by whether the client can reach and use the broker.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// The error says nothing about whether the broker can be reached.
    Unaffected,
    /// The broker did not answer, or the connection broke.
    Unreachable,
    /// Opening a connection failed outright, as opposed to timing out.
    Refused,
    /// This client cannot use the broker at all, for example because its password is wrong.
    Barred,
}

/// The result of a call of this crate, whose error is an [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    /// Creates an error that the client itself has detected. If `code` is `UNAUTHENTICATED`, the error is
    /// [final](Self::is_final), that is, not retried. The client retries with a new login only when that code comes
    /// from a broker.
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        let error = Self::from(flowstone_protocol::Error::new(code.to_protocol(), message));
        if code == ErrorCode::Unauthenticated { error.into_final() } else { error }
    }

    /// Creates the error for a call that no broker answered. It is retriable and has the code `TIMED_OUT`.
    /// [`Error::is_unreachable`] returns true for it.
    pub(crate) fn unreachable(message: impl Into<String>) -> Self {
        let detail = flowstone_protocol::Error::new(flowstone_protocol::ErrorCode::TimedOut, message);
        Self(Arc::new(Inner { detail, reach: Reach::Unreachable, source: None }))
    }

    /// Creates the error for a connection to `server` that could not be opened.
    pub(crate) fn cannot_reach(
        server: &dyn fmt::Display,
        cause: impl std::error::Error + Send + Sync + 'static,
    ) -> Self {
        let reason = innermost(&cause);
        Self::unreachable(format!("cannot reach the broker at {server}: {reason}; is it running?")).caused_by(cause)
    }

    /// Creates the error for a task of the client that was cancelled or has panicked.
    pub(crate) fn task_ended(error: tokio::task::JoinError) -> Self {
        let code = if error.is_panic() { ErrorCode::Internal } else { ErrorCode::ShuttingDown };
        Self::new(code, format!("a task of the client ended early: {error}"))
    }

    pub(crate) fn closed(what: &str) -> Self {
        Self::new(ErrorCode::ShuttingDown, format!("the {what} is closed; build a new one"))
    }

    /// Converts any error into an [`Error`] with the same text and the original error as its
    /// [`source`](std::error::Error::source):
    ///
    /// - An [`Error`] is returned unchanged.
    /// - An error that has an [`Error`] among its sources gets the kind and code of that [`Error`].
    /// - All other errors are fatal.
    ///
    /// `anyhow::Error` and [`std::io::Error`] hide the error that they wrap, so a wrapped [`Error`] becomes fatal.
    /// To keep its kind and code, first extract the [`Error`] with the wrapper's `downcast`.
    ///
    /// ```
    /// use flowstone_client::{Error, ErrorKind};
    /// let error = "two".parse::<i32>().map_err(Error::other).unwrap_err();
    /// assert_eq!((error.kind(), error.message()), (ErrorKind::Fatal, "invalid digit found in string"));
    /// ```
    pub fn other(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        let other = match error.into().downcast::<Self>() {
            Ok(own) => return *own,
            Err(other) => other,
        };
        let own = Self::find_in(&*other);
        let code = own.map_or(ErrorCode::Unspecified, Self::code);
        let mut detail = flowstone_protocol::Error::new(code.to_protocol(), other.to_string());
        detail.kind = own.map_or(ErrorKind::Fatal, Self::kind).to_protocol();
        let reach = own.map_or(Reach::Unaffected, |own| own.0.reach);
        Self(Arc::new(Inner { detail, reach, source: Some(Arc::from(other)) }))
    }

    /// Searches the error `outermost` and its chain of sources, and returns the first that is this crate's `Error`.
    pub(crate) fn find_in<'a>(outermost: &'a (dyn std::error::Error + 'static)) -> Option<&'a Self> {
        std::iter::successors(Some(outermost), |&error| error.source()).find_map(|it| it.downcast_ref::<Self>())
    }

    /// Wraps the error in a gRPC status, from which [`Error::from_status`] returns it unchanged.
    pub(crate) fn into_status(self) -> tonic::Status {
        let mut status = tonic::Status::unknown(self.message());
        status.set_source(Arc::new(self));
        status
    }

    pub(crate) fn from_detail(detail: &pb::ErrorDetail) -> Self {
        Self::from(flowstone_protocol::Error::from_detail(detail))
    }

    /// Converts the error into its protobuf form.
    pub(crate) fn to_detail(&self) -> pb::ErrorDetail {
        self.0.detail.to_detail()
    }

    /// Converts the gRPC status of a failed call to `server`. Uses the Flowstone error embedded in the status if there
    /// is one, and otherwise gRPC's own code and message.
    pub(crate) fn from_status(server: &dyn fmt::Display, status: tonic::Status) -> Self {
        if let Some(own) = Self::find_in(&status) {
            return own.clone();
        }
        if let Some(error) = flowstone_protocol::Error::from_status(&status) {
            return Self::from(error);
        }
        // gRPC's own text is often only "transport error". The innermost source has the reason.
        let text = match std::error::Error::source(&status) {
            Some(source) => innermost(source).to_string(),
            None if status.message().is_empty() => status.code().description().to_owned(),
            None => status.message().to_owned(),
        };
        let error = match status.code() {
            tonic::Code::Unavailable | tonic::Code::Cancelled | tonic::Code::Unknown | tonic::Code::Aborted => {
                Self::unreachable(format!("cannot reach the broker at {server}: {text}; is it running?"))
            }
            tonic::Code::DeadlineExceeded => {
                Self::new(ErrorCode::TimedOut, format!("the call to {server} timed out: {text}"))
            }
            tonic::Code::ResourceExhausted => Self::new(ErrorCode::Overloaded, text),
            tonic::Code::OutOfRange | tonic::Code::InvalidArgument => Self::new(ErrorCode::MessageTooLarge, text),
            tonic::Code::Unimplemented => Self::new(
                ErrorCode::Unsupported,
                format!("{server} does not know this call ({text}); is it a Flowstone broker of this version?"),
            ),
            tonic::Code::PermissionDenied | tonic::Code::Unauthenticated => {
                Self::new(ErrorCode::PermissionDenied, text)
            }
            _ => Self::new(ErrorCode::Internal, text),
        };
        error.caused_by(status)
    }

    pub(crate) fn caused_by(self, source: impl std::error::Error + Send + Sync + 'static) -> Self {
        self.edit(|inner| inner.source = Some(Arc::new(source)))
    }

    /// Appends a remark to the error's text.
    pub(crate) fn adding(self, remark: &str) -> Self {
        self.edit(|inner| inner.detail.message = format!("{} ({remark})", inner.detail.message))
    }

    /// Makes the error fatal and [final](Self::is_final): the client reports it to the program without retrying.
    pub(crate) fn into_final(self) -> Self {
        self.edit(|inner| (inner.detail.kind, inner.reach) = (ErrorKind::Fatal.to_protocol(), Reach::Barred))
    }

    /// Marks the error as a [failure to open a connection](Self::is_refusal).
    pub(crate) fn into_refusal(self) -> Self {
        self.edit(|inner| inner.reach = Reach::Refused)
    }

    pub(crate) fn at_topic(self, topic: &str) -> Self {
        self.edit(|inner| {
            inner.detail.topic.get_or_insert_with(|| topic.to_owned());
        })
    }

    pub(crate) fn at(self, topic: &str, partition: i32) -> Self {
        self.edit(|inner| {
            inner.detail.topic.get_or_insert_with(|| topic.to_owned());
            inner.detail.partition.get_or_insert(PartitionId::new(partition));
        })
    }

    fn edit(mut self, change: impl FnOnce(&mut Inner)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// Returns the error's category, which tells the application how to react: retry, abort its transaction, or change
    /// the request.
    pub fn kind(&self) -> ErrorKind {
        ErrorKind::from_protocol(self.0.detail.kind())
    }

    /// Returns the code that says what happened. Errors found by the client itself have the nearest code: `TIMED_OUT`
    /// if no broker answered in time, `INVALID_REQUEST` for an invalid setting, `SHUTTING_DOWN` for a closed producer
    /// or consumer, `CORRUPT_BATCH` for records with a wrong checksum, `UNSPECIFIED` for errors of other crates
    /// ([`Error::other`]).
    pub fn code(&self) -> ErrorCode {
        ErrorCode::from_protocol(self.0.detail.code)
    }

    /// Returns the error's text: what is wrong and what to do about it. It does not name topic and partition.
    pub fn message(&self) -> &str {
        &self.0.detail.message
    }

    /// Returns the topic that the error is about; `None` if it is not about a topic.
    pub fn topic(&self) -> Option<&str> {
        self.0.detail.topic.as_deref()
    }

    /// Returns the partition that the error is about; `None` if it is not about a partition.
    pub fn partition(&self) -> Option<i32> {
        self.0.detail.partition.map(PartitionId::get)
    }

    /// Returns whether the same call may succeed later.
    pub fn is_retriable(&self) -> bool {
        self.kind() == ErrorKind::Retriable
    }

    /// Returns whether no broker could be reached, or the connection to a broker broke.
    pub fn is_unreachable(&self) -> bool {
        matches!(self.0.reach, Reach::Unreachable | Reach::Refused)
    }

    /// Returns whether a connection could not be opened: it was refused, its TLS handshake failed, or the host is
    /// unknown or unreachable. Returns false for timeouts and for errors on an established connection.
    pub(crate) fn is_refusal(&self) -> bool {
        if self.0.reach == Reach::Refused {
            return true;
        }
        let mut source = std::error::Error::source(self);
        while let Some(error) = source {
            if let Some(error) = error.downcast_ref::<std::io::Error>() {
                use std::io::ErrorKind::{AddrNotAvailable, ConnectionRefused, HostUnreachable, NetworkUnreachable};
                return matches!(
                    error.kind(),
                    ConnectionRefused | HostUnreachable | NetworkUnreachable | AddrNotAvailable
                );
            }
            // The connector's error type is private: a name that does not resolve has this text.
            if error.to_string() == "dns error" {
                return true;
            }
            source = error.source();
        }
        false
    }

    /// Returns whether the error is caused by the client's credentials, permissions or settings. A retry would end with
    /// the same error, so the program gets the error at once.
    pub(crate) fn is_final(&self) -> bool {
        self.0.reach == Reach::Barred || self.code() == ErrorCode::PermissionDenied && self.is_of_broker()
    }

    /// Returns whether this error is retriable and the broker may have carried out the call despite the error.
    pub(crate) fn may_have_taken_effect(&self) -> bool {
        self.is_retriable() && self.code() != ErrorCode::Unauthenticated
    }

    /// Returns whether a broker sent this error. Otherwise it comes from the transport or the client.
    pub(crate) fn is_of_broker(&self) -> bool {
        !self.is_unreachable() && self.0.source.is_none()
    }

    /// Returns whether the topic or partition of the call does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self.code(), ErrorCode::UnknownTopic | ErrorCode::UnknownPartition)
    }

    /// Returns the id and address of the leader that the error names; `None` if it names no leader.
    pub(crate) fn leader_hint(&self) -> Option<(i32, &str)> {
        self.0.detail.leader_hint.as_ref().map(|(broker, address)| (broker.get(), address.as_str()))
    }
}

/// Returns the last error in a chain of sources.
fn innermost<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    let mut reason = error;
    while let Some(source) = reason.source() {
        reason = source;
    }
    reason
}

/// For the crates of Flowstone that build on this one. It is no part of this crate's interface.
#[doc(hidden)]
impl From<flowstone_protocol::Error> for Error {
    fn from(detail: flowstone_protocol::Error) -> Self {
        Self(Arc::new(Inner { detail, reach: Reach::Unaffected, source: None }))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0.detail, f)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code(), self.0.detail)?;
        if let Some(source) = &self.0.source {
            write!(f, " (caused by: {source})")?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source.as_ref().map(|source| &**source as &(dyn std::error::Error + 'static))
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn status_error_has_text_of_innermost_source() {
        let refused = std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "refused by a test");
        let outer = std::io::Error::other(Error::new(ErrorCode::Internal, "vague").caused_by(refused));
        let error = Error::from_status(&"h:1", tonic::Status::from_error(Box::new(outer)));
        assert!(error.is_unreachable() && error.to_string().contains("refused by a test"), "{error}");
    }

    #[test]
    fn status_with_broker_error_keeps_its_text_and_kind() {
        let code = flowstone_protocol::ErrorCode::UnknownTopic;
        let told = flowstone_protocol::Error::new(code, "there is no such topic; create it").with_topic("t");
        let error = Error::from_status(&"h:1", told.to_status());
        assert_eq!((error.code(), error.kind(), error.topic()), (ErrorCode::UnknownTopic, ErrorKind::Fatal, Some("t")));
        assert!(error.is_not_found() && !error.is_unreachable());
        assert!(error.source().is_none());
    }

    #[test]
    fn broken_connection_is_retriable_and_names_its_cause() {
        let error = Error::from_status(&"h:1", tonic::Status::unavailable("tcp connect error"));
        assert!(error.is_retriable() && error.is_unreachable());
        assert!(error.to_string().contains("h:1"), "{error}");
        assert!(error.source().is_some_and(|source| source.to_string().contains("tcp connect error")));
    }

    #[test]
    fn foreign_error_becomes_source_and_own_error_is_unchanged() {
        let theirs = Error::other(std::io::Error::other("no such price"));
        assert_eq!((theirs.kind(), theirs.message()), (ErrorKind::Fatal, "no such price"));
        assert!(theirs.source().is_some_and(|source| source.is::<std::io::Error>()));
        let boxed: Box<dyn std::error::Error + Send + Sync> = Error::new(ErrorCode::TransactionAborted, "lost").into();
        assert_eq!(Error::other(boxed).code(), ErrorCode::TransactionAborted);
    }

    /// An application-defined error that wraps a client error and has its own message.
    #[derive(Debug)]
    struct Billing(Error);

    impl fmt::Display for Billing {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("order 17 has no bill")
        }
    }

    impl std::error::Error for Billing {
        fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
            Some(&self.0)
        }
    }

    #[test]
    fn wrapped_own_error_keeps_its_kind() {
        let wrapped = Error::other(Billing(Error::new(ErrorCode::TransactionAborted, "lost")));
        assert_eq!((wrapped.kind(), wrapped.code()), (ErrorKind::Abortable, ErrorCode::TransactionAborted));
        assert_eq!(wrapped.message(), "order 17 has no bill");
        assert!(wrapped.source().is_some_and(|source| source.is::<Billing>()));
    }

    #[test]
    fn adding_a_partition_does_not_change_clones() {
        let shared = Error::new(ErrorCode::TimedOut, "late");
        let placed = shared.clone().at("t", 3);
        assert_eq!((shared.topic(), placed.topic(), placed.partition()), (None, Some("t"), Some(3)));
    }
}
