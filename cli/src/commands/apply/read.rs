//! Reads the file of `flowstone apply`, and finds the mistakes that can be found without a cluster.

use super::document::{Mistake, Node, Parsed};
use super::queues::Queue;
use super::spaces;
use super::state::{QUOTA_KEYS, Section, State, Topic};
use crate::commands::acl::selection::{self, Action};
use crate::commands::{quota, role};
use crate::values::principal;
use flowstone_client::schemas::Compatibility;
use flowstone_client::security::{Acl, QuotaKind, Resource};
use std::collections::BTreeMap;

/// Longest name of a role that brokers accept, in bytes. A check here can name the line.
const ROLE_BYTES_MAX: usize = 64;
/// Longest name of a user, a group or a resource that brokers accept, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Number of spaces that a cluster takes. Each space of a file is compared with all others, so this is checked first.
const SPACES_MAX: usize = 1_000;

/// Something that a file names, and that the cluster may refuse.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Named {
    Topic(String),
    /// A topic, and `partitions`, `replicas` or the key of a setting.
    Key(String, String),
    Queue(String),
    /// A queue, and the key of a setting.
    QueueKey(String, String),
    Acl(Acl),
    Quota(String, QuotaKind),
    /// The level of a subject, or the global one.
    Level(Option<String>),
    Space(String),
}

/// The content of a file.
#[derive(Debug, Default)]
pub(super) struct File {
    pub(super) state: State,
    pub(super) lines: BTreeMap<Named, usize>,
}

/// Reads a file. Fails with the first mistake of each topic, queue, role, ACL, quota, level and space.
pub(super) fn read(bytes: &[u8]) -> Result<File, Vec<Mistake>> {
    let parsed = Parsed::of(bytes).map_err(|mistake| vec![mistake])?;
    let (mut file, mut mistakes) = (File::default(), Vec::new());
    for node in parsed.root().entries().unwrap_or_default() {
        let (section, entries) = match (node.among(&Section::ALL.map(Section::name)), node.entries()) {
            (Ok(at), Ok(entries)) => (Section::ALL[at], entries),
            (Err(mistake), _) | (_, Err(mistake)) => {
                mistakes.push(mistake);
                continue;
            }
        };
        if section == Section::Spaces && file.state.spaces.by_name.len() + entries.len() > SPACES_MAX {
            mistakes.push(node.mistake(format!("a cluster takes {SPACES_MAX} spaces; join some")));
            continue;
        }
        file.state.sections.insert(section);
        for entry in entries {
            match section {
                Section::Topics => mistakes.extend(file.topic(entry).err()),
                Section::Queues => mistakes.extend(file.queue(entry).err()),
                Section::Roles => mistakes.extend(file.role(entry).err()),
                Section::Acls => mistakes.extend(entry.elements().into_iter().filter_map(|acl| file.acl(acl).err())),
                Section::Quotas => mistakes.extend(file.quotas(entry).err()),
                Section::Compatibility => mistakes.extend(file.levels(entry)),
                Section::Spaces => mistakes.extend(file.space(entry).err()),
            }
        }
    }
    if mistakes.is_empty() && file.state.sections.is_empty() {
        let what = "the file describes nothing; `flowstone export` writes one to begin with".to_owned();
        mistakes.push(Mistake { line: None, what });
    }
    if mistakes.is_empty() { Ok(file) } else { Err(mistakes) }
}

impl File {
    /// Remembers the line of `named`. Fails if the file has named it before; `what` is its name in that message.
    fn note(&mut self, named: Named, what: &str, node: Node<'_>) -> Result<(), Mistake> {
        self.lines.insert(named, node.line).map_or(Ok(()), |first| Err(node.twice(what, first)))
    }

    fn topic(&mut self, node: Node<'_>) -> Result<(), Mistake> {
        let name = node.key;
        self.note(Named::Topic(name.to_owned()), name, node)?;
        let [partitions, replicas, config] = node.fields(["partitions", "replicas", "config"])?;
        let mut number = |key: &str, node: Option<Node<'_>>| {
            let Some(node) = node else { return Ok(None) };
            self.note(Named::Key(name.to_owned(), key.to_owned()), key, node)?;
            node.parse(positive).map(Some)
        };
        let (partitions, replicas) = (number("partitions", partitions)?, number("replicas", replicas)?);
        let settings = self.settings(config, |key| Named::Key(name.to_owned(), key))?;
        self.state.topics.insert(name.to_owned(), Topic { partitions, replicas, settings });
        Ok(())
    }

    fn queue(&mut self, node: Node<'_>) -> Result<(), Mistake> {
        let name = node.key;
        self.note(Named::Queue(name.to_owned()), name, node)?;
        let [topics, config] = node.fields(["topics", "config"])?;
        let topics = topics.ok_or_else(|| node.mistake("a queue needs its topics, as in topics = [\"jobs\"]"))?;
        let topics =
            topics.elements().iter().map(|it| it.parse(|name| Ok(name.to_owned()))).collect::<Result<_, _>>()?;
        let settings = self.settings(config, |key| Named::QueueKey(name.to_owned(), key))?;
        self.state.queues.insert(name.to_owned(), Queue { topics, settings, has_hidden_topics: false });
        Ok(())
    }

    fn space(&mut self, node: Node<'_>) -> Result<(), Mistake> {
        self.note(Named::Space(node.key.to_owned()), node.key, node)?;
        let space = spaces::read(node, &self.state.spaces)?;
        self.state.spaces.by_name.insert(space.name.clone(), space);
        Ok(())
    }

    /// Reads the table `config` of a topic or a queue.
    fn settings(
        &mut self,
        config: Option<Node<'_>>,
        named: impl Fn(String) -> Named,
    ) -> Result<BTreeMap<String, String>, Mistake> {
        let mut settings = BTreeMap::new();
        // TOML reads `retention.ms` without quotes as the key `ms` of a table `retention`.
        let mut open: Vec<_> = config
            .map(|config| config.entries().map(|all| (String::new(), all)))
            .into_iter()
            .collect::<Result<_, _>>()?;
        while let Some((prefix, entries)) = open.pop() {
            for entry in entries {
                let key = format!("{prefix}{}", entry.key.to_ascii_lowercase());
                if let Ok(inner) = entry.entries() {
                    open.push((format!("{key}."), inner));
                    continue;
                }
                self.note(named(key.clone()), &key, entry)?;
                settings.insert(key, entry.parse(|value| Ok(value.to_owned()))?);
            }
        }
        Ok(settings)
    }

    fn role(&mut self, node: Node<'_>) -> Result<(), Mistake> {
        let role =
            node.parse_key(|text| role::parse(text).and_then(|role| storable(format!("Role:{role}")).map(|_| role)))?;
        for member in node.elements() {
            let member = member.parse(|text| match storable(principal::parse(text)?)? {
                many if many.starts_with("Role:") || matches!(&*many, "User:*" | "User:ANONYMOUS") => {
                    Err("a member of a role is one user or Group:NAME".to_owned())
                }
                member => Ok(member),
            })?;
            self.state.members.insert((role.clone(), member));
        }
        Ok(())
    }

    fn acl(&mut self, node: Node<'_>) -> Result<(), Mistake> {
        let principal = node.parse_key(|text| storable(principal::parse(text)?))?;
        let [allow, deny, topic, group, id, subject, cluster, host, literal] = node.fields([
            "allow",
            "deny",
            "topic",
            "group",
            "transactional-id",
            "subject",
            "cluster",
            "host",
            "literal",
        ])?;
        let (actions, denies) = match (allow, deny) {
            (Some(allow), None) => (allow.elements(), false),
            (None, Some(deny)) => (deny.elements(), true),
            _ => return Err(node.mistake("an ACL needs either `allow` or `deny`, as in allow = \"read\"")),
        };
        let is_set = |flag: Option<Node<'_>>| flag.map_or(Ok(false), |flag| flag.parse(truth));
        let is_literal = is_set(literal)?;
        let named = |name: String, kind: fn(String) -> Resource| match is_literal {
            true => (kind(name), false),
            false => selection::resource(&name, kind),
        };
        let (resource, is_prefix) = match (topic, group, id, subject, is_set(cluster)?) {
            (Some(topic), None, None, None, false) => named(topic.parse(selection::topic)?, Resource::Topic),
            (None, Some(group), None, None, false) => named(group.parse(|it| Ok(it.to_owned()))?, Resource::Group),
            (None, None, Some(id), None, false) => named(id.parse(|it| Ok(it.to_owned()))?, Resource::TransactionalId),
            (None, None, None, Some(subject), false) => {
                named(subject.parse(|it| Ok(it.to_owned()))?, Resource::Subject)
            }
            (None, None, None, None, true) => (Resource::Cluster, false),
            _ => {
                return Err(node.mistake(
                    "an ACL needs exactly one of `topic`, `group`, `transactional-id`, `subject` and `cluster = true`",
                ));
            }
        };
        if resource != Resource::Cluster {
            check_name(resource.name(), NAME_BYTES_MAX).map_err(|why| node.mistake(format!("{resource}: {why}")))?;
        }
        if matches!(&resource, Resource::Topic(name) if name != "*" && name.ends_with('*')) {
            return Err(node.mistake("no topic has `*` in its name; remove `literal`"));
        }
        let host = host.map_or(Ok("*".to_owned()), |host| host.parse(selection::host))?;
        if actions.is_empty() {
            return Err(node.mistake("the ACL names no operation; write one, such as produce, consume or describe"));
        }
        for action in actions {
            let operations = action.parse(|text| match Action::parse(text)?.operations(&resource, denies) {
                none if none.is_empty() => Err(format!("it does not apply to {resource}")),
                operations => Ok(operations),
            })?;
            for operation in operations {
                let mut acl = Acl::allow(&principal, operation, resource.clone()).host(&host);
                (acl.denies, acl.is_prefix) = (denies, is_prefix);
                self.lines.insert(Named::Acl(acl.clone()), action.line);
                self.state.acls.insert(acl);
            }
        }
        Ok(())
    }

    fn quotas(&mut self, node: Node<'_>) -> Result<(), Mistake> {
        let entity = node.parse_key(|text| match quota::entity(text)? {
            user if user.starts_with("User:") => storable(user),
            other => {
                if let Some((id, user)) = quota::client_id_and_user(&other) {
                    check_name(id, NAME_BYTES_MAX)?;
                    user.map(|user| storable(user.to_owned())).transpose()?;
                }
                Ok(other)
            }
        })?;
        for (limit, (key, kind)) in node.fields(QUOTA_KEYS.map(|(key, _)| key))?.into_iter().zip(QUOTA_KEYS) {
            let Some(limit) = limit else { continue };
            self.note(Named::Quota(entity.clone(), kind), &format!("{key} of {entity}"), limit)?;
            let is_size = matches!(kind, QuotaKind::BytesIn | QuotaKind::BytesOut);
            let is_of_connections = matches!(kind, QuotaKind::Connections | QuotaKind::ConnectionRate);
            let is_possible = !is_of_connections || quota::client_id_and_user(&entity).is_none();
            let value = limit.parse(|text| match positive(text) {
                _ if !is_possible => Err("a connection has no client id; set this for a user or an address".to_owned()),
                Err(_) if is_size => quota::byte_rate(text),
                number => number,
            })?;
            self.state.quotas.insert((entity.clone(), kind), value);
        }
        Ok(())
    }

    /// Reads `global` or `subjects`, and returns its mistakes.
    fn levels(&mut self, node: Node<'_>) -> Vec<Mistake> {
        match (node.among(&["global", "subjects"]), node.entries()) {
            (Ok(0), _) => Vec::from_iter(self.level(None, node).err()),
            (Ok(_), Ok(subjects)) => subjects.into_iter().filter_map(|it| self.level(Some(it.key), it).err()).collect(),
            (Err(mistake), _) | (_, Err(mistake)) => vec![mistake],
        }
    }

    fn level(&mut self, subject: Option<&str>, node: Node<'_>) -> Result<(), Mistake> {
        // The cluster checks the name's length.
        node.parse_key(|key| match key.is_empty() || key.contains(char::is_control) {
            true => Err("write a name without control characters".to_owned()),
            false => Ok(()),
        })?;
        let subject = subject.map(str::to_owned);
        self.note(Named::Level(subject.clone()), node.key, node)?;
        let names = || Vec::from_iter(Compatibility::ALL.iter().map(|level| level.as_str())).join(", ");
        let level = node.parse(|text| Compatibility::named(text).ok_or_else(|| format!("write one of {}", names())))?;
        self.state.levels.insert(subject, level);
        Ok(())
    }
}

fn positive<T: std::str::FromStr + Default + PartialOrd>(text: &str) -> Result<T, String> {
    text.trim()
        .parse()
        .ok()
        .filter(|number| *number > T::default())
        .ok_or_else(|| "write a whole number above 0".into())
}

fn truth(text: &str) -> Result<bool, String> {
    text.to_ascii_lowercase().parse().map_err(|_| "write true or false".to_owned())
}

/// Returns `principal` if brokers accept its name.
fn storable(principal: String) -> Result<String, String> {
    let (kind, name) = principal.split_once(':').unwrap_or_default();
    check_name(name, if kind == "Role" { ROLE_BYTES_MAX } else { NAME_BYTES_MAX })?;
    if name.trim() != name {
        return Err("remove the spaces around the name".to_owned());
    }
    if name == "*" && kind != "User" {
        return Err("name one role or group; `*` only stands for all users".to_owned());
    }
    Ok(principal)
}

fn check_name(name: &str, bytes_max: usize) -> Result<(), String> {
    if name.is_empty() || name.len() > bytes_max || name.contains(char::is_control) {
        return Err(format!("write a name of 1 to {bytes_max} bytes, without control characters"));
    }
    Ok(())
}
