//! Has the cluster check a diff, and carries the diff out.

use super::diff::Diff;
use super::queues;
use super::read::File;
use super::rehearsal::{Objections, rehearse};
use super::state::{Described, State, Topic};
use super::topics::{change_all, create_all, new_topic, refused};
use crate::command_line::args::Common;
use crate::commands::space::view;
use crate::commands::topic::change::{self, Checked};
use crate::commands::topic::retention::local_limit_warnings;
use crate::commands::undoing::Thing;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::values::principal::warn_if_open;
use flowstone_client::internal::in_rounds;
use flowstone_client::schemas::{AlterSettings, Mode, Schemas};
use flowstone_client::security::{Acl, PrincipalChange, Security};
use flowstone_client::{Admin, Client, DeleteQueue, DeleteTopic, ErrorCode};
use futures::{FutureExt, StreamExt};
use std::collections::BTreeSet;

/// Maximum number of ACLs or members of roles in one call, so that its changes fit into one batch of the metadata log.
const CHANGES_PER_CALL: usize = 500;
/// Least number of new topics that are checked at once.
const CHECKED_AT_ONCE: usize = 16;

/// A diff that the cluster has checked.
#[derive(Debug)]
pub(super) struct Plan {
    /// The changes, but without those of existing topics.
    pub(super) diff: Diff,
    /// The changes of existing topics. Their values are spelled as the cluster stores them.
    pub(super) altered: Vec<Checked>,
    /// The first change for which the user lacks a permission. The differences can be shown all the same.
    pub(super) denial: Option<Failure>,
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
        for mut space in std::mem::take(&mut diff.spaces) {
            match space.check(&spaces, &mut diff.warnings).await? {
                Some(mistake) => diff.mistakes.push(mistake),
                None if space.is_empty() => {}
                None => diff.spaces.push(space),
            }
        }
        for name in &diff.deleted_spaces {
            spaces.delete(name, true).await?;
        }
        let moves_replicas = diff.altered.iter().any(|change| change.replicas.is_some());
        let mut hosts = if moves_replicas { change::hosts(&admin).await? } else { Default::default() };
        let (mut names, mut checks) = (Vec::new(), Vec::new());
        for change in std::mem::take(&mut diff.altered) {
            let Some((name, before)) = described.remove_entry(&change.name) else { continue };
            names.push(name);
            checks.push(change.check_without_moves(&admin, before).boxed());
        }
        let (mut checks, mut altered) = (in_rounds(checks, 1), Vec::new());
        for name in names {
            // Each plan of moves builds on the earlier ones.
            let checked = match checks.next().await.expect("each change has its check") {
                Ok(checked) => checked.with_moves(&admin, &mut hosts).await,
                refusal => refusal,
            };
            match checked {
                Ok(mut checked) => {
                    let (before, after) = (Topic::of(&checked.before).settings, Topic::of(&checked.after).settings);
                    checked.change.set = after.into_iter().filter(|(key, new)| before.get(key) != Some(new)).collect();
                    altered.push(checked);
                }
                Err(failure) => diff.mistakes.push(refused(file, &name, failure)?),
            }
        }
        for name in std::mem::take(&mut diff.deleted) {
            match described.get(&name).map(|topic| topic.check_may_delete()) {
                Some(Err(error)) => diff.mistakes.push(refused(file, &name, error.into())?),
                _ => diff.deleted.push(name),
            }
        }

        let mut plan = Plan { diff, altered, denial: None };
        // The rehearsal comes before the calls for new things, because a file may have very many of them.
        let Objections { mistakes, denial } = rehearse(&admin, file, cluster, &plan.diff, &plan.altered).await?;
        if mistakes.is_empty() && denial.is_none() {
            plan.check_new_topics(&admin, file).await?;
            plan.check_queues(&admin).await?;
        }
        plan.diff.mistakes.extend(mistakes);
        plan.denial = denial;
        Ok(plan)
    }

    /// Has the controller check each new topic against the brokers that are up, and collects the warnings.
    async fn check_new_topics(&mut self, admin: &Admin, file: &File) -> Outcome {
        let diff = &mut self.diff;
        let changes_spaces = !diff.spaces.is_empty() || !diff.deleted_spaces.is_empty();
        let requests = diff.created.iter().map(|(name, topic)| new_topic(name, topic).validate_only(true));
        let mut answers = in_rounds(requests.map(|it| admin.create_topic(it).boxed()).collect(), CHECKED_AT_ONCE);
        for (name, _) in &diff.created {
            match answers.next().await.expect("each topic has its request") {
                Ok(new) => diff.warnings.extend(local_limit_warnings(&new)),
                // One file may raise a limit, and add the topics that need it. The rehearsal has checked that.
                Err(error) if changes_spaces && error.code() == ErrorCode::PolicyViolation => {}
                Err(error) => diff.mistakes.push(refused(file, name, error.into())?),
            }
        }
        Ok(())
    }

    async fn check_queues(&mut self, admin: &Admin) -> Outcome {
        let diff = &mut self.diff;
        let new = BTreeSet::from_iter(diff.created.iter().map(|(name, _)| name.as_str()));
        for queue in &mut diff.queues {
            diff.mistakes.extend(queue.check(admin, |topic| new.contains(topic), &mut diff.warnings).await?);
        }
        diff.queues.retain(|queue| !queue.is_empty());
        for name in &diff.deleted_queues {
            diff.mistakes.extend(queues::check_deletion(admin, name).await?);
        }
        Ok(())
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

    /// Makes the changes, and begins the moves of replicas. Begins no further one after a failure.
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
        create_all(&admin, &diff.created).await?;
        change_all(&admin, &self.altered).await?;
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
