//! Decides what must change so that a cluster matches a file. Uses no network.

use super::document::Mistake;
use super::queues::{PAUSED, Queue, QueueChange};
use super::read::{File, Named};
use super::spaces::{SpaceChange, keep_unnamed};
use super::state::{Section, State, Topic};
use crate::commands::queue::settings::DEAD_LETTERS;
use crate::commands::topic::change::{Change, PROTECTED};
use clap::ValueEnum;
use flowstone_client::schemas::Compatibility;
use flowstone_client::security::{Acl, BUILT_IN_ROLES, QuotaKind};
use flowstone_mirror::is_copied_setting;
use std::collections::{BTreeMap, BTreeSet};

/// A kind of things that are deleted if the file does not name them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Prune {
    /// Topics, with all their records
    Topics,
    /// Settings of the file's topics and queues, which then get those of a new one
    Settings,
    /// Queues, and topics of the file's queues; the records stay
    Queues,
    /// Members of roles; the users stay
    Roles,
    /// ACLs, also those that deny
    Acls,
    /// Limits of users, client ids and addresses
    Quotas,
    /// Levels of compatibility in the schema registry; the schemas stay
    Compatibility,
    /// Spaces, and the owners, limits and rules of the file's spaces; the topics stay
    Spaces,
}

impl Prune {
    pub(super) fn name(self) -> &'static str {
        if self == Prune::Settings { "settings" } else { self.section().name() }
    }

    pub(super) fn section(self) -> Section {
        match self {
            Prune::Topics | Prune::Settings => Section::Topics,
            Prune::Queues => Section::Queues,
            Prune::Roles => Section::Roles,
            Prune::Acls => Section::Acls,
            Prune::Quotas => Section::Quotas,
            Prune::Compatibility => Section::Compatibility,
            Prune::Spaces => Section::Spaces,
        }
    }
}

/// The changes that make a cluster match a file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Diff {
    pub(super) created: Vec<(String, Topic)>,
    /// Settings are compared as text, so a change may only spell the present value in another way.
    pub(super) altered: Vec<Change>,
    pub(super) deleted: Vec<String>,
    /// As in `altered`, a change may only spell a value in another way.
    pub(super) queues: Vec<QueueChange>,
    pub(super) deleted_queues: Vec<String>,
    /// Pairs of a role and a member, as is `revoked`.
    pub(super) granted: Vec<(String, String)>,
    pub(super) revoked: Vec<(String, String)>,
    pub(super) added_acls: Vec<Acl>,
    pub(super) removed_acls: Vec<Acl>,
    /// New limits; `None` removes one.
    pub(super) quotas: BTreeMap<(String, QuotaKind), Option<u64>>,
    /// New levels of compatibility, by subject or globally; `None` removes one.
    pub(super) levels: BTreeMap<Option<String>, Option<Compatibility>>,
    /// As in `altered`, a change may only spell a rule in another way.
    pub(super) spaces: Vec<SpaceChange>,
    pub(super) deleted_spaces: Vec<String>,
    /// Numbers of the things that stay although the file does not name them.
    pub(super) kept: BTreeMap<Prune, usize>,
    pub(super) warnings: Vec<String>,
    /// Reasons why the changes must not be made.
    pub(super) mistakes: Vec<Mistake>,
}

/// Compares a file with a cluster. Removes only things of the kinds in `prune`.
pub(super) fn diff(file: &File, cluster: &State, prune: &[Prune]) -> Diff {
    let wanted = &file.state;
    let mut diff = Diff::default();
    let has_section = |kind: Prune| {
        wanted.sections.contains(&kind.section())
            || kind == Prune::Settings && wanted.sections.contains(&Section::Queues)
    };
    for kind in prune.iter().filter(|kind| !has_section(**kind)) {
        let (kind, section) = (kind.name(), kind.section().name());
        let what =
            format!("`--prune {kind}` needs the section [{section}], which the file lacks; add it, even if empty");
        diff.mistakes.push(Mistake { line: None, what });
    }
    diff.topics(file, cluster, prune);
    diff.queues(file, cluster, prune);
    diff.roles(wanted, cluster, prune);
    diff.spaces(file, cluster, prune);

    diff.added_acls = wanted.acls.difference(&cluster.acls).cloned().collect();
    diff.removed_acls = diff.pruned(Prune::Acls, prune, cluster.acls.difference(&wanted.acls).cloned());
    // Only new ACLs are checked: Kafka's tools can create useless ones, and an export must still fit its cluster.
    for acl in &diff.added_acls {
        let what = if !acl.operation.applies_to(&acl.resource) {
            format!("`{}` does not apply to {}; remove it", acl.operation, acl.resource)
        } else if acl.denies && acl.principal == "Role:admin" {
            "no ACL can restrict the role `admin`; remove the denial".to_owned()
        } else {
            continue;
        };
        diff.mistakes.push(Mistake { line: file.lines.get(&Named::Acl(acl.clone())).copied(), what });
    }

    let changed = wanted.quotas.iter().filter(|(key, value)| cluster.quotas.get(key) != Some(value));
    diff.quotas.extend(changed.map(|(key, value)| (key.clone(), Some(*value))));
    let unnamed = cluster.quotas.keys().filter(|key| !wanted.quotas.contains_key(key));
    let removed = diff.pruned(Prune::Quotas, prune, unnamed.map(|key| (key.clone(), None)));
    diff.quotas.extend(removed);

    let changed = wanted.levels.iter().filter(|(subject, level)| cluster.levels.get(*subject) != Some(*level));
    diff.levels.extend(changed.map(|(subject, level)| (subject.clone(), Some(*level))));
    let unnamed = cluster.levels.keys().filter(|subject| !wanted.levels.contains_key(*subject));
    let removed = diff.pruned(Prune::Compatibility, prune, unnamed.map(|subject| (subject.clone(), None)));
    diff.levels.extend(removed);
    diff
}

impl Diff {
    /// Returns the things that the file does not name, if their kind is pruned. Otherwise counts them as kept.
    fn pruned<T>(&mut self, kind: Prune, prune: &[Prune], unnamed: impl Iterator<Item = T>) -> Vec<T> {
        if prune.contains(&kind) {
            return unnamed.collect();
        }
        unnamed.for_each(|_| *self.kept.entry(kind).or_default() += 1);
        Vec::new()
    }

    fn topics(&mut self, file: &File, cluster: &State, prune: &[Prune]) {
        let wanted = &file.state.topics;
        let spellings = by_lower_case(cluster.topics.keys().chain(wanted.keys()).map(String::as_str));
        for (name, topic) in wanted {
            let Some(present) = cluster.topics.get(name) else {
                self.warn_of_case("topic", name, &spellings);
                self.created.push((name.clone(), topic.clone()));
                continue;
            };
            if cluster.mirrored.contains(name) {
                self.mirror_topic(name, topic, present);
                continue;
            }
            if let Some((fewer, count)) = topic.partitions.zip(present.partitions).filter(|(new, old)| new < old) {
                self.mistakes.push(Mistake {
                    line: file.lines.get(&Named::Key(name.clone(), "partitions".to_owned())).copied(),
                    what: format!("topic {name} has {count} partitions, and cannot shrink to {fewer}; write {count}"),
                });
                continue;
            }
            let set = topic.settings.iter().filter(|(key, value)| present.settings.get(*key) != Some(value));
            let unnamed = present.settings.keys().filter(|key| !topic.settings.contains_key(*key));
            let change = Change {
                name: name.clone(),
                partitions: topic.partitions.filter(|_| topic.partitions != present.partitions),
                replicas: topic.replicas.filter(|_| topic.replicas != present.replicas),
                set: set.map(|(key, value)| (key.clone(), value.clone())).collect(),
                unset: self.pruned(Prune::Settings, prune, unnamed.cloned()),
            };
            if change.unset.iter().any(|key| key == PROTECTED && present.settings[key] == "true") {
                self.mistakes.push(Mistake {
                    line: file.lines.get(&Named::Topic(name.clone())).copied(),
                    what: format!(
                        "topic {name} is protected, and `--prune settings` ends no protection; write \
                         `config.{PROTECTED} = true`, or `false` to end it"
                    ),
                });
                continue;
            }
            if change != (Change { name: name.clone(), ..Change::default() }) {
                self.altered.push(change);
            }
        }
        let unnamed = cluster.topics.keys().filter(|name| !wanted.contains_key(*name));
        let (mirrored, own): (Vec<_>, Vec<_>) = unnamed.cloned().partition(|name| cluster.mirrored.contains(name));
        if !mirrored.is_empty() && prune.contains(&Prune::Topics) {
            self.warnings.push(format!("mirror topics are not pruned: {}", mirrored.join(", ")));
        }
        self.deleted = self.pruned(Prune::Topics, prune, own.into_iter());
    }

    /// Changes only what does not follow the topic's source, and prunes nothing.
    fn mirror_topic(&mut self, name: &str, topic: &Topic, present: &Topic) {
        let different = topic.settings.iter().filter(|(key, value)| present.settings.get(*key) != Some(value));
        let (followed, set): (Vec<_>, Vec<_>) = different.partition(|(key, _)| is_copied_setting(key));
        let mut left = Vec::from_iter(followed.into_iter().map(|(key, _)| key.as_str()));
        left.extend(topic.partitions.filter(|_| topic.partitions != present.partitions).map(|_| "partitions"));
        if !left.is_empty() {
            self.warnings
                .push(format!("topic {name} is a mirror, so these are left to its copier: {}", left.join(", ")));
        }
        let change = Change {
            name: name.to_owned(),
            replicas: topic.replicas.filter(|_| topic.replicas != present.replicas),
            set: set.into_iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
            ..Change::default()
        };
        if change.replicas.is_some() || !change.set.is_empty() {
            self.altered.push(change);
        }
    }

    fn queues(&mut self, file: &File, cluster: &State, prune: &[Prune]) {
        let wanted = &file.state.queues;
        let spellings = by_lower_case(cluster.queues.keys().chain(wanted.keys()).map(String::as_str));
        for (name, queue) in wanted {
            let (before, mut after) = (cluster.queues.get(name).cloned(), queue.clone());
            if let Some(present) = &before {
                let prune = if present.has_hidden_topics { &[] } else { prune };
                let removed = self.pruned(Prune::Queues, prune, present.topics.difference(&queue.topics));
                after.topics.extend(present.topics.iter().filter(|topic| !removed.contains(topic)).cloned());
                let unnamed = present.settings.iter().filter(|(key, _)| !queue.settings.contains_key(*key));
                // A pipeline that applies its file must not resume a queue in the middle of an incident.
                let unset = self.pruned(Prune::Settings, prune, unnamed.clone().filter(|(key, _)| *key != PAUSED));
                after
                    .settings
                    .extend(unnamed.filter(|it| !unset.contains(it)).map(|(key, value)| (key.clone(), value.clone())));
            } else {
                self.warn_of_case("queue", name, &spellings);
            }
            let line = file.lines.get(&Named::Queue(name.clone())).copied();
            let change = QueueChange { name: name.clone(), line, before, after };
            if change.is_empty() {
                continue;
            }
            let had_dead_letters = change.before.as_ref().is_none_or(Queue::has_dead_letters);
            if had_dead_letters && !change.after.has_dead_letters() {
                self.warnings.push(format!(
                    "queue {name} has no dead letters for the jobs that are rejected or use up their attempts; name a \
                     topic in `config.{DEAD_LETTERS}`"
                ));
            }
            self.queues.push(change);
        }
        let (hidden, known): (Vec<_>, Vec<_>) = cluster.queues.iter().partition(|(_, queue)| queue.has_hidden_topics);
        if prune.contains(&Prune::Queues) || prune.contains(&Prune::Settings) {
            let warning = |(name, _)| format!("queue {name} has topics that are hidden from you, so it is not pruned");
            self.warnings.extend(hidden.into_iter().map(warning));
        }
        let unnamed = known.into_iter().map(|(name, _)| name).filter(|name| !wanted.contains_key(*name));
        self.deleted_queues = self.pruned(Prune::Queues, prune, unnamed.cloned());
    }

    fn spaces(&mut self, file: &File, cluster: &State, prune: &[Prune]) {
        let (wanted, present) = (&file.state.spaces.by_name, &cluster.spaces);
        for (name, space) in wanted {
            let (before, mut after) = (present.by_name.get(name).cloned(), space.clone());
            if let Some(before) = before.as_ref().filter(|_| !prune.contains(&Prune::Spaces))
                && let kept @ 1.. = keep_unnamed(&mut after, before)
            {
                *self.kept.entry(Prune::Spaces).or_default() += kept;
            }
            let change = SpaceChange { line: file.lines.get(&Named::Space(name.clone())).copied(), before, after };
            if !change.is_empty() {
                self.spaces.push(change);
            }
        }
        let unnamed = present.by_name.keys().filter(|name| !wanted.contains_key(*name));
        let (copied, own): (Vec<_>, Vec<_>) = unnamed.cloned().partition(|name| present.copied.contains(name));
        if !copied.is_empty() && prune.contains(&Prune::Spaces) {
            self.warnings.push(format!("spaces that a mirror has copied are not pruned: {}", copied.join(", ")));
        }
        self.deleted_spaces = self.pruned(Prune::Spaces, prune, own.into_iter());
    }

    fn roles(&mut self, wanted: &State, cluster: &State, prune: &[Prune]) {
        self.granted = wanted.members.difference(&cluster.members).cloned().collect();
        self.revoked = self.pruned(Prune::Roles, prune, cluster.members.difference(&wanted.members).cloned());
        let roles: BTreeSet<String> = self.granted.iter().map(|(role, _)| role.clone()).collect();
        let spellings = by_lower_case(cluster.members.iter().map(|(role, _)| role.as_str()).chain(BUILT_IN_ROLES));
        for role in roles {
            self.warn_of_case("role", &role, &spellings);
        }
        let is_admin = |(role, _): &(String, String)| role == "admin";
        if self.revoked.iter().any(is_admin) && !wanted.members.iter().any(is_admin) {
            let what =
                "`--prune roles` would lock out all administrators; name one under [roles], as in admin = [\"ann\"]";
            self.mistakes.push(Mistake { line: None, what: what.to_owned() });
        }
    }

    fn warn_of_case(&mut self, kind: &str, name: &str, known: &Spellings<'_>) {
        if let Some(other) = known.get(&name.to_ascii_lowercase()).into_iter().flatten().find(|other| **other != name) {
            self.warnings.push(format!("`{name}` and `{other}` differ only in case, and are two {kind}s"));
        }
    }
}

/// Names, by their form in lower case.
type Spellings<'a> = BTreeMap<String, BTreeSet<&'a str>>;

fn by_lower_case<'a>(names: impl Iterator<Item = &'a str>) -> Spellings<'a> {
    let mut spellings = Spellings::new();
    for name in names {
        spellings.entry(name.to_ascii_lowercase()).or_default().insert(name);
    }
    spellings
}
