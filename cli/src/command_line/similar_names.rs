//! Suggests an existing topic, group, queue, transactional id or subject for a name that was not found. The candidates come from the
//! cluster's lists, which have only the names that the user may see.

use crate::command_line::args::Common;
use crate::command_line::spelling;
use crate::commands::completion::{self, Kind};
use clap::ArgMatches;
use std::time::Duration;

/// Maximum wait for a list of names. The error is printed without a suggestion after that.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(3);

/// Returns the names on the command line, each with its kind.
pub(crate) fn typed(mut matches: &ArgMatches) -> Vec<(Kind, String)> {
    let (mut group, mut command) = ("", "");
    while let Some((name, below)) = matches.subcommand() {
        (group, command, matches) = (command, name, below);
    }
    let mut names = Vec::new();
    for id in matches.ids().map(clap::Id::as_str) {
        // Users are left out: listing them needs a permission, and the audit log would record the denial.
        if let Some(kind @ (Kind::Topic | Kind::Group | Kind::Queue | Kind::TransactionalId | Kind::Subject)) =
            completion::kind_of(group, command, id)
            && let Ok(Some(values)) = matches.try_get_many::<String>(id)
        {
            names.extend(values.map(|name| (kind, name.clone())));
        }
    }
    names
}

/// Returns an existing name that is similar to one of the `typed` names. Considers only names that do not exist and
/// that the error `message` mentions. Control characters in the result are escaped.
pub(crate) async fn meant(common: &Common, typed: &[(Kind, String)], message: &str) -> Option<String> {
    for kind in [Kind::Topic, Kind::Group, Kind::Queue, Kind::TransactionalId, Kind::Subject] {
        let mentioned: Vec<&String> =
            typed.iter().filter(|(of, name)| *of == kind && mentions(message, name)).map(|(_, name)| name).collect();
        if mentioned.is_empty() {
            continue;
        }
        let known = completion::listed(kind, common, common.timeout.min(ANSWER_MAX)).await?;
        let mut missing = mentioned.into_iter().filter(|name| !known.contains(name));
        // A topic's name is often given for that of its subject.
        let of_topic =
            |name: &str| known.iter().find(|it| kind == Kind::Subject && it.strip_suffix("-value") == Some(name));
        let similar = |name: &String| {
            of_topic(name).map(String::as_str).or_else(|| spelling::closest(name, known.iter().map(String::as_str)))
        };
        if let Some(name) = missing.find_map(similar) {
            return Some(name.escape_debug().to_string());
        }
    }
    None
}

/// Returns whether `message` contains `name`, and not just as a part of a longer name.
pub(super) fn mentions(message: &str, name: &str) -> bool {
    let is_of_name = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_');
    message
        .match_indices(name)
        .any(|(at, _)| !message[..at].ends_with(is_of_name) && !message[at + name.len()..].starts_with(is_of_name))
}
