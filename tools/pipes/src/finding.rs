//! What a check has found.

use std::fmt;

use serde::Serialize;

/// One result of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// Whether the pipe can run.
    pub level: Level,
    /// What was found. It may have several lines.
    pub text: String,
    /// Statements that mend it.
    pub sql: Option<String>,
}

/// How a finding bears on the pipe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// It is as it should be.
    Ok,
    /// The pipe runs, but maybe not as the user expects.
    Warning,
    /// The pipe does not run.
    Refused,
}

impl Finding {
    pub(crate) fn ok(text: impl Into<String>) -> Self {
        Self { level: Level::Ok, text: text.into(), sql: None }
    }

    pub(crate) fn warning(text: impl Into<String>) -> Self {
        Self { level: Level::Warning, text: text.into(), sql: None }
    }

    pub(crate) fn refused(text: impl Into<String>) -> Self {
        Self { level: Level::Refused, text: text.into(), sql: None }
    }

    pub(crate) fn mended_by(self, sql: impl Into<String>) -> Self {
        Self { sql: Some(sql.into()), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.sql.iter().flat_map(|sql| sql.lines()).try_for_each(|line| write!(f, "\n    {line}"))
    }
}
