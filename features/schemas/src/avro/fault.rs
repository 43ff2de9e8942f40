//! What is wrong with a record, and in which field.

use std::fmt::{self, Write};

use flowstone_basics::text::printable;

use crate::error::RecordError;
use crate::json::quoted;

/// A fault of a record. The path grows while the error is returned, so valid records allocate nothing for it.
#[derive(Debug)]
pub(super) struct Fault(Box<(String, String)>);

impl Fault {
    #[cold]
    pub(super) fn new(what: impl Into<String>) -> Self {
        Self(Box::new((String::new(), what.into())))
    }

    #[cold]
    pub(super) fn in_field(self, name: &str) -> Self {
        self.below(format!(".{}", brief(name)))
    }

    #[cold]
    pub(super) fn in_item(self, index: usize) -> Self {
        self.below(format!("[{index}]"))
    }

    #[cold]
    pub(super) fn in_entry(self, key: &str) -> Self {
        self.below(format!("[{}]", quoted(&brief(key))))
    }

    fn below(mut self, step: String) -> Self {
        self.0.0.insert_str(0, &step);
        self
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.0 {
            (path, what) if path.is_empty() => f.write_str(what),
            (path, what) => write!(f, "`{}`: {what}", path.strip_prefix('.').unwrap_or(path)),
        }
    }
}

impl From<Fault> for RecordError {
    fn from(fault: Fault) -> Self {
        Self::new(fault.to_string())
    }
}

/// Returns a user's text for a message: on one line, and cut if it is long.
pub(super) fn brief(text: &str) -> String {
    let end = text.floor_char_boundary(120);
    let mut line = printable(&text[..end]);
    if end < text.len() {
        line.push('…');
    }
    line
}

/// Returns the first few of `names` for a message.
pub(super) fn some_of(names: &[impl AsRef<str>]) -> String {
    const SHOWN_MAX: usize = 8;
    let shown: Vec<_> = names.iter().take(SHOWN_MAX).map(|name| format!("`{}`", brief(name.as_ref()))).collect();
    let mut text = shown.join(", ");
    if names.len() > SHOWN_MAX {
        _ = write!(text, " and {} more", names.len() - SHOWN_MAX);
    }
    text
}
