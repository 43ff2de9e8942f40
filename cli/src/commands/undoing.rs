//! Tells whether a deletion of topics or queues can be undone, before and after it, and how.

use crate::command_line::args::Common;
use crate::failure::Failure;
use crate::output::shell;
use crate::output::stdio::{say, would_ask};
use crate::values::moment;
use flowstone_client::Admin;
use flowstone_client::admin::{Deletion, Kept};
use std::time::Duration;

/// A kind of things that can come back after a deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Thing {
    Topic,
    Queue,
}

/// Whether a deletion that is not made yet could be undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Prospect {
    /// It could, for this time.
    Kept(Duration),
    Final,
    /// The cluster has not answered the question.
    Unknown,
}

impl Prospect {
    /// Asks the cluster. `now` is the flag `--now`.
    pub(crate) async fn of(admin: &Admin, now: bool) -> Self {
        if now {
            return Prospect::Final;
        }
        match admin.undelete_window().await {
            Ok(Duration::ZERO) => Prospect::Final,
            Ok(window) => Prospect::Kept(window),
            Err(_) => Prospect::Unknown,
        }
    }

    /// Returns the prospect for a question to the user. Does not ask the cluster if the user is not asked.
    pub(crate) async fn for_question(admin: &Admin, now: bool, yes: bool) -> Self {
        if would_ask(yes) { Self::of(admin, now).await } else { Prospect::Unknown }
    }

    /// Returns the question whether to delete `what`.
    pub(crate) fn question(self, what: &str) -> String {
        match self {
            Prospect::Kept(window) => format!("Delete {what}? This can be undone for up to {}.", span(window)),
            Prospect::Final => format!("Delete {what} permanently? This cannot be undone."),
            Prospect::Unknown => format!("Delete {what}? It is unknown whether this can be undone."),
        }
    }

    /// Prints the note of a dry run.
    pub(crate) fn tell(self) {
        match self {
            Prospect::Kept(window) => {
                say(format_args!("note: the deletion could be undone for up to {}", span(window)))
            }
            Prospect::Final => say(format_args!("note: the deletion cannot be undone")),
            Prospect::Unknown => say(format_args!("note: it is unknown whether the deletion could be undone")),
        }
    }
}

impl Thing {
    /// Returns the name of the thing, which is also that of its commands.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Thing::Topic => "topic",
            Thing::Queue => "queue",
        }
    }

    /// Returns the command `verb` for the thing `name` on the same cluster, in backticks. `flags` begins with a space.
    pub(crate) fn command(self, verb: &str, name: &str, flags: &str, common: &Common) -> String {
        let quoted = shell::quoted(name);
        let (word, typed) = (self.word(), common.typed_flags());
        if name.starts_with('-') {
            format!("`flowstone {word} {verb}{flags}{typed} -- {quoted}`")
        } else {
            format!("`flowstone {word} {verb} {quoted}{flags}{typed}`")
        }
    }

    /// Says until when the deletion of `name` can be undone, and how. Says nothing if it cannot.
    pub(crate) fn tell_undo(self, name: &str, deletion: &Deletion, common: &Common) {
        match deletion.kept {
            Kept::No => {}
            Kept::Until(time_ms) => {
                let condition = if self == Thing::Topic { ", unless a disk runs short before" } else { "" };
                say(format_args!("note: {}{condition}", self.way_back(name, time_ms, common)));
            }
            _ => say(format_args!(
                "note: it is unknown whether this can be undone; {} shows it",
                self.command("list", name, " --deleted", common)
            )),
        }
    }

    /// Says which command brings the deleted `name` back, and until when.
    pub(crate) fn way_back(self, name: &str, until_ms: i64, common: &Common) -> String {
        format!("{} brings it back until {}", self.command("undelete", name, "", common), moment::rfc3339(until_ms))
    }

    /// Adds to the `error` of an undelete of `name`, whose new name is taken, how to choose another one.
    pub(crate) fn name_is_taken(self, name: &str, error: flowstone_client::Error, common: &Common) -> Failure {
        let command = self.command("undelete", name, " --as NEW", common);
        Failure::failed(format!("{error}; {command} gives the deleted {} another name", self.word()))
    }
}

fn span(window: Duration) -> String {
    moment::span(i64::try_from(window.as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_says_permanently_only_of_a_final_deletion() {
        for (prospect, question) in [
            (Prospect::Kept(Duration::from_secs(5400)), "Delete t? This can be undone for up to 1h30m."),
            (Prospect::Final, "Delete t permanently? This cannot be undone."),
            (Prospect::Unknown, "Delete t? It is unknown whether this can be undone."),
        ] {
            assert_eq!(prospect.question("t"), question);
        }
    }
}
