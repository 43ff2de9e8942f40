//! Fetches names, such as topic names, from the cluster for tab completion. This must be quick and must not print
//! errors, because the user is typing.

use crate::command_line::args::{Common, Given};
use crate::commands::profile;
use crate::connect;
use crate::values::principal;
use clap::{Args, FromArgMatches};
use clap_complete::CompletionCandidate;
use flowstone_client::schemas::ListSubjects;
use std::ffi::{OsStr, OsString};
use std::time::Duration;

/// How long tab completion waits for the cluster to respond.
const ANSWER_MAX: Duration = Duration::from_millis(700);
/// Maximum number of names that tab completion offers.
const NAMES_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Topic,
    Group,
    Queue,
    TransactionalId,
    User,
    Profile,
    ArchivedCluster,
    Hold,
    Mirror,
    Space,
    Subject,
}

/// Returns the names of one kind, such as topics, that begin with the typed text.
pub(super) fn starting_with(kind: Kind, typed: &OsStr) -> Vec<CompletionCandidate> {
    let Some(typed) = typed.to_str() else { return Vec::new() };
    let names = if kind == Kind::Profile { profile::names() } else { asked(kind).unwrap_or_default() };
    let names = names.into_iter().filter(|name| name.starts_with(typed) && is_plain(name));
    names.take(NAMES_MAX).map(CompletionCandidate::new).collect()
}

/// Returns whether `name` is safe to offer as a completion: it needs no shell quoting and does not look like a flag.
/// Bash inserts completions unquoted, so a group named `$(reboot)` would run a command.
fn is_plain(name: &str) -> bool {
    !name.starts_with('-') && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-/".contains(letter))
}

/// Fetches names of one `kind` from the cluster for tab completion. Returns `None` on an error or a timeout.
fn asked(kind: Kind) -> Option<Vec<String>> {
    let common = profile::settle_quietly(common(std::env::args_os())?)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let names = runtime.block_on(listed(kind, &common, ANSWER_MAX));
    // Do not wait for the runtime's threads, because a DNS lookup without an answer cannot be cancelled.
    runtime.shutdown_background();
    names
}

/// Returns the names of one `kind` that the cluster shows to this user. Prints nothing. Returns `None` on an error, or
/// after `timeout`.
pub(crate) async fn listed(kind: Kind, common: &Common, timeout: Duration) -> Option<Vec<String>> {
    let asking = async {
        let client = connect::quiet(common, timeout).await?;
        let admin = client.admin();
        Ok::<Vec<String>, flowstone_client::Error>(match kind {
            Kind::Topic => admin.list_topics().await?.into_iter().map(|topic| topic.name).collect(),
            Kind::Group => admin.list_groups().await?.into_iter().map(|group| group.group).collect(),
            Kind::Queue => admin.list_queues(false).await?.into_iter().map(|it| it.queue.name).collect(),
            Kind::TransactionalId => {
                admin.list_transactions(None).await?.into_iter().map(|it| it.transactional_id).collect()
            }
            Kind::User => {
                let principals = client.security().list_principals().await?;
                principals.iter().map(|it| principal::bare(&it.principal).to_owned()).collect()
            }
            Kind::ArchivedCluster => {
                client.archive().list_backups(None).await?.clusters.into_iter().map(|it| it.cluster_id).collect()
            }
            Kind::Hold => client.archive().list_backups(None).await?.holds.into_iter().map(|hold| hold.name).collect(),
            Kind::Mirror => client.mirrors().list().await?.into_iter().map(|mirror| mirror.name).collect(),
            Kind::Space => {
                client.spaces().list_without_use().await?.spaces.into_iter().map(|it| it.space.name).collect()
            }
            Kind::Subject if client.schemas().is_in_use().await? => {
                client.schemas().subjects(ListSubjects::default()).await?.into_iter().map(|it| it.name).collect()
            }
            Kind::Subject | Kind::Profile => Vec::new(),
        })
    };
    tokio::time::timeout(timeout, asking).await.ok()?.ok()
}

/// Extracts the flags that choose the cluster and the login from the unfinished command line that is being completed.
/// In `arguments`, that line follows `--`.
fn common(arguments: impl Iterator<Item = OsString>) -> Option<Common> {
    let words: Vec<OsString> = arguments.skip_while(|word| word != "--").skip(2).collect();
    let mut line: Vec<OsString> = vec!["flowstone".into()];
    for (at, word) in words.iter().enumerate() {
        let Some(text) = word.to_str() else { continue };
        line.extend((text == "--tls").then(|| word.clone()));
        for flag in ["--server", "--profile", "--ca", "--user", "--password-file", "--cert", "--key", "--token-file"] {
            if text == flag {
                line.extend([word.clone(), words.get(at + 1)?.clone()]);
            } else if text.strip_prefix(flag).is_some_and(|rest| rest.starts_with('=')) {
                line.push(word.clone());
            }
        }
    }
    let matches = Common::augment_args(clap::Command::new("flowstone")).try_get_matches_from(line).ok()?;
    let common = Common::from_arg_matches(&matches).ok()?;
    Some(Common { given: Given::of(&matches), ..common })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_need_quotes_are_not_offered() {
        for name in ["orders", "orders-eu.v2_1", "team/billing", "7"] {
            assert!(is_plain(name), "{name}");
        }
        for name in [
            "$(reboot)",
            "`reboot`",
            "a;reboot",
            "a b",
            "a\nb",
            "a|b",
            "a&b",
            "a>b",
            "a'b",
            "a\"b",
            "a\\b",
            "a*",
            "~",
            "a:b",
            "--all",
        ] {
            assert!(!is_plain(name), "{name}");
        }
    }

    #[test]
    fn server_of_typed_line_is_used() {
        for (line, server) in [
            ("flowstone -- flowstone consume --server h:1 ord", "h:1"),
            ("flowstone -- flowstone --server=h:2 topic describe", "h:2"),
        ] {
            let common = common(line.split(' ').map(Into::into)).expect("a line");
            assert_eq!(common.server, server, "{line}");
        }
    }
}
