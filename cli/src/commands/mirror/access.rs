//! What `mirror run --dry-run` and `mirror promote` say about users, ACLs, quotas and spaces.

use crate::command_line::args::Common;
use crate::failure::{Failure, Outcome};
use crate::output::counted;
use crate::output::stdio::say;
use flowstone_client::mirror::Mirror;
use flowstone_mirror::access::{AccessCopier, PROBLEM_PREFIX, Pass};
use flowstone_mirror::file::MirrorFile;

/// Shows what a copier would change, and what it cannot copy. Fails if a list cannot be read or written.
pub(super) async fn preview(file: &MirrorFile, common: &Common) -> Outcome {
    let pass = warn(file, common).await;
    pass.changes.iter().for_each(|change| say(format_args!("dry run: {PROBLEM_PREFIX}{change}")));
    if pass.changes_left > 0 {
        say(format_args!("dry run: would make {}", counted(pass.changes_left.into(), "further change")));
    }
    match pass.failures.is_empty() || pass.has_ended {
        true => Ok(()),
        false => Err(Failure::failed("some users, ACLs or quotas cannot be copied; see the warnings")),
    }
}

/// Compares the clusters, and warns of all that does not follow the source. Changes nothing.
pub(super) async fn warn(file: &MirrorFile, common: &Common) -> Pass {
    if !is_copied(file) {
        return Pass::default();
    }
    let pass = AccessCopier::new(file, common.timeout).pass(true).await;
    tell(&pass);
    pass
}

fn tell(pass: &Pass) {
    pass.notes.iter().for_each(|note| say(format_args!("note: {PROBLEM_PREFIX}{note}")));
    troubles(pass).for_each(|trouble| say(format_args!("warning: {PROBLEM_PREFIX}{trouble}")));
}

/// Copies once more before a promotion, and warns of the trouble that `warned` does not have.
pub(super) async fn copy_last(file: &MirrorFile, common: &Common, warned: &Pass) -> Outcome {
    if file.access.is_empty() {
        return Ok(());
    }
    let pass = AccessCopier::new(file, common.timeout).pass(false).await;
    for trouble in troubles(&pass).filter(|new| !troubles(warned).any(|old| old == *new)) {
        say(format_args!("warning: {PROBLEM_PREFIX}{trouble}"));
    }
    check_whole(file, &pass)
}

/// Fails if the file asks for everything, and a list could not be read or written.
pub(super) fn check_whole(file: &MirrorFile, pass: &Pass) -> Outcome {
    if !file.everything || pass.failures.is_empty() || pass.has_ended {
        return Ok(());
    }
    Err(Failure::failed(
        "some users, ACLs or quotas cannot be copied, as the warnings say; to go on without them, list the other kinds \
         under `access` in the file",
    ))
}

/// Shows how a reversal would change the users, ACLs and quotas of the former source.
pub(super) async fn before_reversal(file: &MirrorFile, common: &Common) {
    if file.everything && !file.access.is_empty() {
        let pass = AccessCopier::new(file, common.timeout).reverse(true).await;
        pass.changes.iter().for_each(|change| say(format_args!("to do: {PROBLEM_PREFIX}{change}")));
        if pass.changes_left > 0 {
            say(format_args!("to do: {}", counted(pass.changes_left.into(), "further change")));
        }
        pass.failures.iter().for_each(|failure| say(format_args!("warning: {PROBLEM_PREFIX}{failure}")));
    }
}

/// Makes those changes, and warns of all that will not follow the new source. Returns what has failed.
pub(super) async fn after_reversal(file: &MirrorFile, common: &Common) -> Vec<String> {
    if file.access.is_empty() {
        return Vec::new();
    }
    let mut copier = AccessCopier::new(file, common.timeout);
    let failures = if file.everything { copier.reverse(false).await.failures } else { Vec::new() };
    tell(&copier.pass(true).await);
    failures.iter().map(|why| format!("{PROBLEM_PREFIX}{why}; the command can be repeated")).collect()
}

/// Warns if the destination knows nothing, for a promotion without the source.
pub(super) fn warn_without_report(file: &MirrorFile, mirror: &Mirror) {
    if is_copied(file) && mirror.reported_at_ms.is_none() {
        say(format_args!(
            "warning: {PROBLEM_PREFIX}it is unknown whether the copies are in step, since there is no report"
        ));
    }
}

/// Returns whether the file has `access`, and says so if it has not.
fn is_copied(file: &MirrorFile) -> bool {
    if file.access.is_empty() {
        say(format_args!("note: the file has no `access`, so no users, ACLs or quotas are copied"));
    }
    !file.access.is_empty()
}

fn troubles(pass: &Pass) -> impl Iterator<Item = &String> {
    pass.failures.iter().chain(&pass.problems)
}
