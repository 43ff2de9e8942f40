//! Has the cluster check a diff, and carries the diff out.

use super::diff::Diff;
use super::document::Mistake;
use super::queues;
use super::read::{File, Named};
use super::state::{Described, State, Topic};
use crate::command_line::args::Common;
use crate::commands::space::view;
use crate::commands::topic::change::{self, Checked};
use crate::commands::topic::retention::local_limit_warnings;
use crate::commands::undoing::Thing;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use crate::values::principal::warn_if_open;
use flowstone_client::schemas::{AlterSettings, Mode, Schemas};
use flowstone_client::security::{Acl, PrincipalChange, Security};
use flowstone_client::{Client, DeleteQueue, DeleteTopic, ErrorCode, NewTopic};

/// Maximum number of ACLs or members of roles in one call, so that its changes fit into one batch of the metadata log.
const CHANGES_PER_CALL: usize = 500;

/// A diff that the cluster has checked.
#[derive(Debug)]
pub(super) struct Plan {
    /// The changes, but without those of existing topics.
    pub(super) diff: Diff,
    /// The changes of existing topics. Their values are spelled as the cluster stores them.
    pub(super) altered: Vec<Checked>,
}

fn new_topic(name: &str, topic: &Topic) -> NewTopic {
    let new = topic.partitions.into_iter().fold(NewTopic::new(name), NewTopic::partitions);
    let new = topic.replicas.into_iter().fold(new, NewTopic::replicas);
    topic.settings.iter().fold(new, |new, (key, value)| new.config(key, value))
}

/// Converts the refusal of a topic into a mistake, at the line of the key that the refusal names first. Returns any
/// other failure unchanged.
fn refused(file: &File, topic: &str, failure: Failure) -> Outcome<Mistake> {
    let named = Named::Topic(topic.to_owned());
    let what = match failure {
        Failure::Error { exit: Exit::Usage | Exit::Failed, message } => message,
        other => return Err(other.context(format_args!("line {}", file.lines.get(&named).unwrap_or(&1)))),
    };
    let keys = file.lines.iter().filter_map(|(named, line)| match named {
        Named::Key(of, key) if of == topic => Some((what.find(if key == "replicas" { "replica" } else { key })?, line)),
        _ => None,
    });
    let line = keys.min().map(|(_, line)| line).or(file.lines.get(&named)).copied();
    Ok(Mistake { line, what })
}

impl Plan {
    /// Asks the cluster whether it would accept each change of a space, a topic or a queue, and adds its refusals to the
    /// diff's mistakes. Changes nothing.
    pub(super) async fn check(
        client: &Client,
        (file, cluster): (&File, &State),
        mut diff: Diff,
        mut described: Described,
    ) -> Outcome<Plan> {
        let (admin, spaces) = (client.admin(), client.spaces());
        for space in &mut diff.spaces {
            diff.mistakes.extend(space.check(&spaces, &mut diff.warnings).await?);
        }
        diff.spaces.retain(|space| !space.is_empty());
        for name in &diff.deleted_spaces {
            spaces.delete(name, true).await?;
        }
        for (name, topic) in &diff.created {
            match admin.create_topic(new_topic(name, topic).validate_only(true)).await {
                Ok(new) => diff.warnings.extend(local_limit_warnings(&new)),
                Err(error) => match diff.changing_space(cluster, name) {
                    // One file may raise a limit, and add the topics that need it.
                    Some(space) if error.code() == ErrorCode::PolicyViolation => diff.warnings.push(format!(
                        "topic {name} can be created only if the change of space {space} allows it: {error}"
                    )),
                    _ => diff.mistakes.push(refused(file, name, error.into())?),
                },
            }
        }
        let moves_replicas = diff.altered.iter().any(|change| change.replicas.is_some());
        let mut hosts = if moves_replicas { change::hosts(&admin).await? } else { Default::default() };
        let mut altered = Vec::new();
        for change in std::mem::take(&mut diff.altered) {
            let Some((name, before)) = described.remove_entry(&change.name) else { continue };
            match change.check(&admin, before, &mut hosts).await {
                Ok(mut checked) => {
                    let (before, after) = (Topic::of(&checked.before).settings, Topic::of(&checked.after).settings);
                    checked.change.set = after.into_iter().filter(|(key, new)| before.get(key) != Some(new)).collect();
                    altered.push(checked);
                }
                Err(failure) => diff.mistakes.push(refused(file, &name, failure)?),
            }
        }
        for topic in diff.deleted.iter().filter_map(|name| described.get(name)) {
            if let Err(error) = topic.check_may_delete() {
                diff.mistakes.push(refused(file, &topic.name, error.into())?);
            }
        }
        for queue in &mut diff.queues {
            let is_new = |topic: &str| diff.created.iter().any(|(new, _)| new == topic);
            diff.mistakes.extend(queue.check(&admin, is_new, &mut diff.warnings).await?);
        }
        diff.queues.retain(|queue| !queue.is_empty());
        for name in &diff.deleted_queues {
            diff.mistakes.extend(queues::check_deletion(&admin, name).await?);
        }
        Ok(Plan { diff, altered })
    }

    /// Checks that the user may change roles, ACLs and quotas, as far as the plan does. Sends empty changes for that.
    pub(super) async fn check_permissions(&self, security: &Security) -> Outcome {
        let Diff { granted, revoked, added_acls, removed_acls, quotas, .. } = &self.diff;
        if granted.len() + revoked.len() + added_acls.len() + removed_acls.len() > 0 {
            warn_if_open(security.add_acls([]).await?);
        }
        if let Some((entity, _)) = quotas.keys().next() {
            security.change_quotas(entity, []).await?;
        }
        Ok(())
    }

    /// Checks that the registry's modes allow the plan's levels of compatibility. Except in a `dry_run`, it sends empty
    /// changes, which also check the user's permission.
    pub(super) async fn check_levels(&self, schemas: &Schemas, dry_run: bool) -> Outcome {
        // Reading the settings would create the registry's topic.
        if self.diff.levels.is_empty() || (dry_run && !schemas.is_in_use().await?) {
            return Ok(());
        }
        for subject in self.diff.levels.keys().map(Option::as_deref) {
            let unchanged = |failure: Failure| failure.context("nothing was changed");
            let mode = match dry_run {
                true => schemas.settings(subject).await.map(|now| now.effective.mode),
                false => schemas.alter_settings(AlterSettings::new(subject)).await.map(|now| now.effective.mode),
            };
            if let mode @ (Mode::ReadOnly | Mode::ReadOnlyOverride) = mode.map_err(|it| unchanged(it.into()))? {
                let whose = subject.unwrap_or("the schema registry");
                return Err(unchanged(Failure::failed(format!("{whose} is {mode}; see `flowstone schema mode`"))));
            }
        }
        Ok(())
    }

    /// Makes the changes, and begins the moves of replicas. Stops at the first failure.
    ///
    /// Existing spaces change first, to make room for the topics. New ones follow the topics, because an export may have
    /// topics that are older than their space's rules. Permissions change last, since the user may lose their own.
    pub(super) async fn carry_out(&self, client: &Client, common: &Common) -> Outcome {
        let (admin, security, diff) = (client.admin(), client.security(), &self.diff);
        let spaces = client.spaces();
        for name in &diff.deleted_spaces {
            spaces.delete(name, false).await?;
        }
        for space in diff.spaces.iter().filter(|space| space.before.is_some()) {
            space.send(&spaces, false).await?;
        }
        for (name, topic) in &diff.created {
            admin.create_topic(new_topic(name, topic)).await?;
        }
        for topic in &self.altered {
            topic.begin(&admin).await?;
        }
        for queue in &diff.queues {
            // The check could not warn of the topics that are new or changed.
            let warnings = queues::warnings_of(&queue.send(&admin, false).await?);
            for warning in warnings.iter().filter(|warning| !diff.warnings.contains(warning)) {
                say(format_args!("warning: {warning}"));
            }
        }
        for name in &diff.deleted_queues {
            Thing::Queue.tell_undo(name, &admin.delete_queue_with(DeleteQueue::new(name)).await?, common);
        }
        for name in &diff.deleted {
            Thing::Topic.tell_undo(name, &admin.delete_topic_with(DeleteTopic::new(name)).await?, common);
        }
        for space in diff.spaces.iter().filter(|space| space.before.is_none()) {
            // The check could not warn of the topics that are new or changed.
            let warnings = view::warnings(&space.send(&spaces, false).await?);
            for warning in warnings.iter().filter(|warning| !diff.warnings.contains(warning)) {
                say(format_args!("warning: {warning}"));
            }
        }
        for (subject, level) in &diff.levels {
            client.schemas().alter_settings(AlterSettings::new(subject.as_deref()).compatibility(*level)).await?;
        }
        for ((entity, kind), value) in &diff.quotas {
            security.change_quotas(entity, [(*kind, *value)]).await?;
        }
        for granted in diff.granted.chunks(CHANGES_PER_CALL) {
            let changes = granted.iter().map(|(role, to)| PrincipalChange::create_or_change(to).grant_role(role));
            security.alter_principals(changes).await?;
        }
        // Denials come first and go last, so that nothing is allowed between two calls that is denied afterwards.
        let (mut added, mut removed): (Vec<Acl>, Vec<Acl>) = (diff.added_acls.clone(), diff.removed_acls.clone());
        added.sort_by_key(|acl| !acl.denies);
        removed.sort_by_key(|acl| acl.denies);
        for acls in added.chunks(CHANGES_PER_CALL) {
            security.add_acls(acls.to_vec()).await?;
        }
        for acls in removed.chunks(CHANGES_PER_CALL) {
            security.remove_acls(acls.to_vec()).await?;
        }
        for revoked in diff.revoked.chunks(CHANGES_PER_CALL) {
            let changes = revoked.iter().map(|(role, from)| PrincipalChange::create_or_change(from).revoke_role(role));
            security.alter_principals(changes).await?;
        }
        Ok(())
    }
}
