//! Shows a plan as a list of differences.

use super::plan::Plan;
use super::state::{State, Topic};
use super::write::limit;
use crate::commands::space;
use crate::output::{Shown, moves};
use serde::Serialize;

/// The output of `flowstone apply`.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Differences(pub(super) Vec<Difference>);

/// One thing in which the cluster differs from the file.
#[derive(Debug, Serialize)]
pub(super) struct Difference {
    /// `add`, `change` or `remove`.
    action: &'static str,
    /// `topic`, `partitions`, `replicas`, `setting`, `queue`, `queue-topic`, `queue-setting`, `role`, `acl`, `quota`,
    /// `compatibility`, `space` or `space-setting`.
    kind: &'static str,
    /// Name of the topic, queue, role, subject or space, or the principal of the ACL or quota. Empty for the global level.
    name: String,
    /// What the cluster has; `None` if the thing is added.
    from: Option<String>,
    /// What the file asks for; `None` if the thing is removed.
    to: Option<String>,
}

impl Differences {
    /// Lists the changes that `plan` makes to `cluster`.
    pub(super) fn of(plan: &Plan, cluster: &State) -> Self {
        let (mut all, diff) = (Differences(Vec::new()), &plan.diff);
        let setting = |key: &str, value: &str| format!("{key} = {value}");
        for (name, topic) in &diff.created {
            let count = |count: Option<i32>| count.map_or_else(|| "default".to_owned(), |count| count.to_string());
            let size = format!("partitions = {}, replicas = {}", count(topic.partitions), count(topic.replicas));
            all.push("topic", name, None, Some(size));
            topic.settings.iter().for_each(|(key, value)| all.push("setting", name, None, Some(setting(key, value))));
        }
        for checked in &plan.altered {
            let (change, before) = (&checked.change, Topic::of(&checked.before));
            let mut resized = |kind, from: Option<i32>, to: Option<i32>| {
                let Some(to) = to else { return };
                let from = from.map_or_else(|| "mixed".to_owned(), |count| count.to_string());
                all.push(kind, &change.name, Some(from), Some(to.to_string()));
            };
            resized("partitions", before.partitions, change.partitions);
            resized("replicas", before.replicas, change.replicas);
            let old = |key: &String| before.settings.get(key).map(|value| setting(key, value));
            change
                .set
                .iter()
                .for_each(|(key, new)| all.push("setting", &change.name, old(key), Some(setting(key, new))));
            change.unset.iter().for_each(|key| all.push("setting", &change.name, old(key), None));
        }
        for name in &diff.deleted {
            let partitions = cluster.topics.get(name).and_then(|topic| topic.partitions).unwrap_or_default();
            all.push("topic", name, Some(format!("{} with all records", moves::counted(partitions as usize))), None);
        }
        for queue in &diff.queues {
            let (name, (added, removed)) = (&queue.name, queue.topics());
            if queue.before.is_none() {
                all.push(
                    "queue",
                    name,
                    None,
                    Some(format!("topics = {}", Vec::from_iter(added.into_iter().cloned()).join(", "))),
                );
                queue
                    .after
                    .settings
                    .iter()
                    .for_each(|(key, new)| all.push("queue-setting", name, None, Some(setting(key, new))));
                continue;
            }
            added.into_iter().for_each(|topic| all.push("queue-topic", name, None, Some(topic.clone())));
            removed.into_iter().for_each(|topic| all.push("queue-topic", name, Some(topic.clone()), None));
            for (key, old, new) in queue.settings() {
                all.push("queue-setting", name, old.map(|old| setting(key, old)), new.map(|new| setting(key, new)));
            }
        }
        for name in &diff.deleted_queues {
            all.push("queue", name, Some("with its progress; the topics keep their records".to_owned()), None);
        }
        diff.granted.iter().for_each(|(role, member)| all.push("role", role, None, Some(member.clone())));
        diff.revoked.iter().for_each(|(role, member)| all.push("role", role, Some(member.clone()), None));
        diff.added_acls.iter().for_each(|acl| all.push("acl", &acl.principal, None, Some(acl.to_string())));
        diff.removed_acls.iter().for_each(|acl| all.push("acl", &acl.principal, Some(acl.to_string()), None));
        for (key @ (entity, kind), value) in &diff.quotas {
            let shown = |value: &u64| limit(*kind, *value).replace('"', "");
            all.push("quota", entity, cluster.quotas.get(key).map(shown), value.as_ref().map(shown));
        }
        for (subject, level) in &diff.levels {
            let (from, to) = (cluster.levels.get(subject).map(ToString::to_string), level.map(|it| it.to_string()));
            all.push("compatibility", subject.as_deref().unwrap_or_default(), from, to);
        }
        for change in &diff.spaces {
            // The first difference of a new space is its prefix.
            let parts = space::view::differences(change.before.as_ref(), &change.after);
            for (at, (from, to)) in parts.into_iter().enumerate() {
                let kind = if at == 0 && change.before.is_none() { "space" } else { "space-setting" };
                all.push(kind, &change.after.name, from, to);
            }
        }
        for name in &diff.deleted_spaces {
            all.push("space", name, Some("with its limits and its owner's rights; the topics stay".to_owned()), None);
        }
        all
    }

    fn push(&mut self, kind: &'static str, name: &str, from: Option<String>, to: Option<String>) {
        let action = match (&from, &to) {
            (None, _) => "add",
            (_, None) => "remove",
            _ => "change",
        };
        self.0.push(Difference { action, kind, name: name.to_owned(), from, to });
    }
}

impl Shown for Differences {
    fn table(&self, _wide: bool) -> String {
        let lines = self.0.iter().map(|Difference { kind, name, from, to, .. }| {
            // An ACL's text has its principal.
            let what = if *kind == "acl" || name.is_empty() { (*kind).to_owned() } else { format!("{kind} {name}") };
            match (from, to) {
                (Some(from), Some(to)) => format!("~ {what}: {from} -> {to}"),
                (Some(from), None) => format!("- {what}: {from}"),
                (None, to) => format!("+ {what}: {}", to.as_deref().unwrap_or_default()),
            }
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    fn name(&self) -> String {
        let mut names: Vec<&str> = self.0.iter().map(|difference| difference.name.as_str()).collect();
        names.retain(|name| !name.is_empty());
        names.dedup();
        names.join("\n")
    }
}
