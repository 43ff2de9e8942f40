//! The topics, queues, roles, ACLs, quotas, spaces and levels of compatibility of a cluster or a file, and how a
//! cluster's are fetched.

use super::queues::{self, Queue};
use super::spaces::{self, KnownSpaces};
use crate::failure::{Exit, Failure, Outcome};
use crate::values::principal;
use clap::ValueEnum;
use flowstone_client::internal::in_rounds;
use flowstone_client::schemas::{Compatibility, ListSubjects, Schemas};
use flowstone_client::security::{Acl, QuotaKind, Security};
use flowstone_client::{Admin, Client, ConfigSource, TopicDescription};
use futures::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet};

/// Least number of topics that are described at once.
const DESCRIBED_AT_ONCE: usize = 16;

/// The keys of quotas in a file. They are the flags of `quota set`.
pub(super) const QUOTA_KEYS: [(&str, QuotaKind); 7] = [
    ("in", QuotaKind::BytesIn),
    ("out", QuotaKind::BytesOut),
    ("requests", QuotaKind::Requests),
    ("connections", QuotaKind::Connections),
    ("connection-rate", QuotaKind::ConnectionRate),
    ("mutation-rate", QuotaKind::MutationRate),
    ("request-percentage", QuotaKind::RequestPercentage),
];

/// A section of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Section {
    Topics,
    Queues,
    Roles,
    Acls,
    Quotas,
    Compatibility,
    Spaces,
}

impl Section {
    pub(crate) const ALL: [Section; 7] = [
        Section::Topics,
        Section::Queues,
        Section::Roles,
        Section::Acls,
        Section::Quotas,
        Section::Compatibility,
        Section::Spaces,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Section::Topics => "topics",
            Section::Queues => "queues",
            Section::Roles => "roles",
            Section::Acls => "acls",
            Section::Quotas => "quotas",
            Section::Compatibility => "compatibility",
            Section::Spaces => "spaces",
        }
    }
}

/// What a cluster has, or what a file asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// The sections that are described. An empty section differs from a missing one: only the first can be pruned.
    pub(super) sections: BTreeSet<Section>,
    pub(super) topics: BTreeMap<String, Topic>,
    pub(super) queues: BTreeMap<String, Queue>,
    /// Names of the topics that a copier fills. A file has none.
    pub(super) mirrored: BTreeSet<String>,
    /// Names of the users that a file cannot recreate, because it has only their roles. A file has none.
    pub(super) users: Vec<String>,
    /// Pairs of a role and one of its members.
    pub(super) members: BTreeSet<(String, String)>,
    pub(super) acls: BTreeSet<Acl>,
    /// Whether the cluster may have further ACLs, because the user sees only those of the spaces that it owns.
    pub(super) has_hidden_acls: bool,
    /// Limits, by entity and kind.
    pub(super) quotas: BTreeMap<(String, QuotaKind), u64>,
    pub(super) levels: Levels,
    pub(super) spaces: KnownSpaces,
}

/// The levels of compatibility that are set in the schema registry, by subject. `None` has the global one.
pub(super) type Levels = BTreeMap<Option<String>, Compatibility>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Topic {
    /// `None` if a file leaves the number open.
    pub(super) partitions: Option<i32>,
    /// `None` if a file leaves the number open, or if the partitions of a cluster's topic have different numbers.
    pub(super) replicas: Option<i32>,
    /// The topic's own settings, without those that it inherits.
    pub(super) settings: BTreeMap<String, String>,
}

impl Topic {
    pub(super) fn of(topic: &TopicDescription) -> Self {
        let counts: BTreeSet<usize> = topic.partitions.iter().map(|partition| partition.replicas.len()).collect();
        let own = topic.configs.iter().filter(|config| config.source == ConfigSource::Topic);
        Topic {
            partitions: Some(topic.partitions.len() as i32),
            replicas: counts.first().filter(|_| counts.len() == 1).map(|count| *count as i32),
            settings: own.map(|config| (config.key.clone(), config.value.clone())).collect(),
        }
    }
}

impl State {
    /// Returns whether this state has the topic, queue or subject `name` in `section`.
    pub(super) fn names(&self, section: Section, name: &str) -> bool {
        match section {
            Section::Topics => self.topics.contains_key(name),
            Section::Queues => self.queues.contains_key(name),
            Section::Compatibility => self.levels.contains_key(&Some(name.to_owned())),
            Section::Roles | Section::Acls | Section::Quotas | Section::Spaces => false,
        }
    }

    /// Takes the mirror topics out of an export, since only a copier can create them, and the queues that are not
    /// known in full. Returns what the file lacks.
    pub(crate) fn leave_out(&mut self) -> Vec<String> {
        self.topics.retain(|name, _| !self.mirrored.contains(name));
        let (topics, users) = (Vec::from_iter(self.mirrored.iter().cloned()).join(", "), self.users.join(", "));
        let topics = (!topics.is_empty()).then(|| {
            format!("the file leaves out these mirror topics, so export again after their promotion: {topics}")
        });
        let users = (!users.is_empty()).then(|| {
            format!(
                "the file has at most the roles of these users, so another cluster needs `flowstone user create` for \
                 them, or `access` in a copier's file: {users}"
            )
        });
        let hidden = self.queues.extract_if(.., |_, queue| queue.has_hidden_topics);
        let queues = hidden
            .map(|(name, _)| format!("the file leaves out queue {name}, which has topics that are hidden from you"));
        let owned = (self.spaces.has_hidden || self.has_hidden_acls).then(|| {
            "the file has no spaces or ACLs beyond the spaces that you own; ask for `describe` on the cluster"
                .to_owned()
        });
        topics.into_iter().chain(users).chain(queues).chain(owned).collect()
    }

    /// Forgets the cluster's roles, ACLs and quotas that follow a mirror's source and that `file` does not name. Their
    /// copier would bring them back, so they are not pruned. Returns their number.
    pub(super) async fn forget_copies(&mut self, security: &Security, file: &State) -> Outcome<usize> {
        let count = |state: &State| state.members.len() + state.acls.len() + state.quotas.len();
        let before = count(self);
        if !self.members.is_subset(&file.members) {
            let copied = BTreeSet::from_iter(security.list_copied_principals().await?);
            self.members.retain(|member| file.members.contains(member) || !copied.contains(&member.1));
        }
        if !self.acls.is_subset(&file.acls) {
            let copied = BTreeSet::from_iter(security.list_copied_acls().await?);
            self.acls.retain(|acl| file.acls.contains(acl) || !copied.contains(acl));
        }
        if self.quotas.keys().any(|key| !file.quotas.contains_key(key)) {
            let copied = BTreeSet::from_iter(security.list_copied_quotas().await?);
            self.quotas.retain(|key, _| file.quotas.contains_key(key) || !copied.contains(&key.0));
        }
        Ok(before - count(self))
    }
}

/// The full descriptions of a cluster's topics, by name.
pub(super) type Described = BTreeMap<String, TopicDescription>;

/// Fetches these sections from the cluster. Describes only the topics for which `is_wanted` holds; the others have just
/// their names. Leaves out a queue or subject that is not wanted, if the user may not read its settings.
pub(crate) async fn fetch(
    client: &Client,
    sections: &BTreeSet<Section>,
    is_wanted: impl Fn(Section, &str) -> bool,
) -> Outcome<(State, Described)> {
    let (admin, security) = (client.admin(), client.security());
    let mut state = State { sections: sections.clone(), ..State::default() };
    let mut described = Described::new();
    if sections.contains(&Section::Topics) {
        let listed = admin.list_topics().await?;
        state.mirrored.extend(listed.iter().filter(|topic| topic.mirror.is_some()).map(|topic| topic.name.clone()));
        let names = listed.into_iter().map(|topic| topic.name);
        let (wanted, others): (Vec<String>, Vec<String>) = names.partition(|name| is_wanted(Section::Topics, name));
        described = describe(&admin, &wanted).await?;
        state.topics.extend(others.into_iter().map(|name| (name, Topic::default())));
        state.topics.extend(described.iter().map(|(name, topic)| (name.clone(), Topic::of(topic))));
    }
    if sections.contains(&Section::Queues) {
        state.queues = queues::fetch(&admin, |name| is_wanted(Section::Queues, name)).await?;
    }
    if sections.contains(&Section::Roles) {
        for known in security.list_principals().await? {
            if !known.mechanisms.is_empty() || known.is_disabled || known.roles.is_empty() {
                let mark = if known.is_disabled { " (disabled)" } else { "" };
                state.users.push(format!("{}{mark}", principal::bare(&known.principal)));
            }
            state.members.extend(known.roles.into_iter().map(|role| (role, known.principal.clone())));
        }
    }
    if sections.contains(&Section::Acls) {
        state.acls.extend(security.list_acls().await?);
        state.has_hidden_acls = client.spaces().list_without_use().await.is_ok_and(|listed| !listed.is_complete);
    }
    if sections.contains(&Section::Quotas) {
        let quotas = security.list_quotas().await?;
        state.quotas.extend(quotas.into_iter().map(|quota| ((quota.entity, quota.kind), quota.value)));
    }
    if sections.contains(&Section::Compatibility) {
        let levels = levels(&client.schemas(), |name| is_wanted(Section::Compatibility, name)).await;
        state.levels = levels.map_err(|it| it.context("the levels of compatibility"))?;
    }
    if sections.contains(&Section::Spaces) {
        state.spaces = spaces::fetch(&client.spaces()).await?;
    }
    Ok((state, described))
}

async fn levels(schemas: &Schemas, is_wanted: impl Fn(&str) -> bool) -> Outcome<Levels> {
    // Any other call would create the registry's topic.
    if !schemas.is_in_use().await? {
        return Ok(Levels::new());
    }
    let global = schemas.settings(None).await?;
    let mut levels = Levels::from_iter(global.own.compatibility.map(|level| (None, level)));
    for subject in schemas.subjects(ListSubjects::default().deleted(true)).await? {
        let Some(settings) = subject.settings else {
            let name = &subject.name;
            if !is_wanted(name) {
                continue;
            }
            let message = format!("you may not read the settings of subject {name}; ask for `describe-configs` on it");
            return Err(Failure::new(Exit::Denied, message));
        };
        levels.extend(settings.compatibility.map(|level| (Some(subject.name), level)));
    }
    Ok(levels)
}

async fn describe(admin: &Admin, names: &[String]) -> Outcome<Described> {
    let mut answers =
        in_rounds(names.iter().map(|name| admin.describe_topic(name).boxed()).collect(), DESCRIBED_AT_ONCE);
    let mut described = Described::new();
    while let Some(answer) = answers.next().await {
        let topic = match answer {
            // The topic was deleted after the list was made.
            Err(error) if error.is_not_found() => continue,
            answer => answer?,
        };
        // A broker leaves the settings out if the user may not read them. The topic would then seem to have none.
        if topic.configs.is_empty() {
            let name = &topic.name;
            let message = format!("you may not read the settings of topic {name}; ask for `describe-configs` on it");
            return Err(Failure::new(Exit::Denied, message));
        }
        described.insert(topic.name.clone(), topic);
    }
    Ok(described)
}
