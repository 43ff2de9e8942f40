//! Why a query is refused or has stopped, with the place in its text.

use std::fmt;

use flowstone_basics::text::printable;
use flowstone_client::ErrorCode;
use sqlparser::tokenizer::Span;

/// Most characters of a line that an excerpt shows on each side of the place's start.
const EXCERPT_REACH: usize = 70;

/// Why a query is refused or has stopped. `Display` prints the message, and the place if there is one.
#[derive(Clone, Debug)]
pub struct Error(Box<Inner>);

#[derive(Clone, Debug)]
struct Inner {
    kind: ErrorKind,
    message: String,
    place: Option<Place>,
    client: Option<flowstone_client::Error>,
}

/// What an [`Error`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The text is no query that can run.
    Refused,
    /// A topic does not exist.
    NotFound,
    /// The user lacks a permission.
    Denied,
    /// A record does not fit its columns, or an expression fails for it.
    BadRecord,
    /// The query needs more time or memory than it may take.
    Limit,
    /// The cluster has refused a call, or does not answer.
    Cluster,
    /// Any other cause, such as a full disk.
    Failed,
}

/// A part of a query's text, within one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// The line, from 1.
    pub line: usize,
    /// The first character in that line, from 1.
    pub column: usize,
    /// The number of characters.
    pub length: usize,
    /// The line, and a second one that marks the part. It is safe to print.
    pub excerpt: String,
}

/// Why a part of the text is not accepted, and what works instead.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) span: Span,
    pub(crate) message: String,
}

pub(crate) fn refuse<T>(span: Span, message: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal { span, message: message.into() })
}

impl Refusal {
    /// Takes the place of the enclosing part, if the parser has noted none for the refused one.
    pub(crate) fn within(self, span: Span) -> Self {
        if self.span == Span::empty() { Self { span, ..self } } else { self }
    }

    pub(crate) fn in_text(self, text: &str) -> Error {
        Error::new(ErrorKind::Refused, self.message).at(self.span, text)
    }
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl AsRef<str>) -> Self {
        Self(Box::new(Inner { kind, message: printable(message.as_ref()), place: None, client: None }))
    }

    pub(crate) fn at(mut self, span: Span, text: &str) -> Self {
        self.0.place = Some(Place::of(span, text));
        self
    }

    /// Returns what the error is about.
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Returns what has failed and what to do, without the place. It is safe to print.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// Returns the part of the text that is to blame.
    pub fn place(&self) -> Option<&Place> {
        self.0.place.as_ref()
    }

    /// Returns the failed call to the cluster, if that is the cause.
    pub fn client_error(&self) -> Option<&flowstone_client::Error> {
        self.0.client.as_ref()
    }
}

impl Place {
    fn of(Span { start, end }: Span, text: &str) -> Self {
        let (line, column) = (start.line.max(1) as usize, start.column.max(1) as usize);
        let whole = text.split('\n').nth(line - 1).unwrap_or_default().trim_end();
        let letters: Vec<char> = whole.chars().map(|letter| if letter == '\t' { ' ' } else { letter }).collect();
        let first = (column - 1).min(letters.len());
        let after = if end.line == start.line { (end.column as usize).saturating_sub(1) } else { letters.len() };
        let after = after.clamp(first, letters.len());

        let shown = |from: usize, to: usize| printable(&letters[from..to].iter().collect::<String>());
        let (from, to) = (first.saturating_sub(EXCERPT_REACH), letters.len().min(first + EXCERPT_REACH));
        let indent = " ".repeat(shown(from, first).chars().count());
        let marks = "^".repeat(shown(first, after.min(to)).chars().count().max(1));
        Self { line, column, length: (after - first).max(1), excerpt: format!("{}\n{indent}{marks}", shown(from, to)) }
    }
}

impl From<flowstone_client::Error> for Error {
    fn from(cause: flowstone_client::Error) -> Self {
        let kind = match cause.code() {
            ErrorCode::PermissionDenied | ErrorCode::Unauthenticated => ErrorKind::Denied,
            _ if cause.is_not_found() => ErrorKind::NotFound,
            _ => ErrorKind::Cluster,
        };
        let mut error = Self::new(kind, cause.to_string());
        error.0.client = Some(cause);
        error
    }
}

impl From<flowstone_registry::Error> for Error {
    fn from(cause: flowstone_registry::Error) -> Self {
        let kind = match cause.kind() {
            flowstone_registry::ErrorKind::Denied => ErrorKind::Denied,
            flowstone_registry::ErrorKind::Unreachable => ErrorKind::Cluster,
            _ => ErrorKind::Failed,
        };
        Self::new(kind, cause.to_string())
    }
}

impl From<flowstone_streams::Error> for Error {
    fn from(cause: flowstone_streams::Error) -> Self {
        let client = std::error::Error::source(&cause).and_then(|it| it.downcast_ref::<flowstone_client::Error>());
        let kind = match cause.kind() {
            flowstone_streams::ErrorKind::BadRecord => ErrorKind::BadRecord,
            flowstone_streams::ErrorKind::Denied => ErrorKind::Denied,
            flowstone_streams::ErrorKind::Cluster => ErrorKind::Cluster,
            flowstone_streams::ErrorKind::LocalState => ErrorKind::Limit,
            _ => ErrorKind::Failed,
        };
        let mut error = Self::new(kind, cause.to_string());
        error.0.client = client.cloned();
        error
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)?;
        match &self.0.place {
            Some(Place { line, column, length: _, excerpt }) => write!(f, "\nline {line}, column {column}:\n{excerpt}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Error {}
