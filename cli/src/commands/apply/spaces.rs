//! The spaces of `flowstone apply`: reads and writes their section, and has the cluster check and make their changes.

use super::document::{Mistake, Node};
use crate::commands::space::change::{parse_prefix, parse_rule};
use crate::commands::space::limits::{self, KEYS};
use crate::commands::space::view;
use crate::failure::{Exit, Failure, Outcome};
use crate::values::principal;
use flowstone_client::Spaces;
use flowstone_client::admin::Rehearsed;
use flowstone_client::spaces::{AlterSpace, ChangedSpace, NewSpace, Space};
use std::collections::{BTreeMap, BTreeSet};
use toml_edit::{Array, Key, Value};

/// Number of rules that a space takes.
const RULES_MAX: usize = 64;

/// The spaces of a cluster or of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KnownSpaces {
    pub(super) by_name: BTreeMap<String, Space>,
    /// Names of those that a mirror has copied. A file has none.
    pub(super) copied: BTreeSet<String>,
    /// Whether the cluster may have further spaces, because the user sees only those that it owns.
    pub(super) has_hidden: bool,
}

/// A space that is created or changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SpaceChange {
    pub(super) line: Option<usize>,
    /// `None` if the space is new.
    pub(super) before: Option<Space>,
    pub(super) after: Space,
}

/// Returns the spaces of the cluster.
pub(super) async fn fetch(spaces: &Spaces) -> Outcome<KnownSpaces> {
    let listed = spaces.list_without_use().await?;
    let copied = listed.spaces.iter().filter(|it| it.mirror.is_some()).map(|it| it.space.name.clone()).collect();
    let by_name = listed.spaces.into_iter().map(|it| (it.space.name.clone(), with_sorted_rules(it.space))).collect();
    Ok(KnownSpaces { by_name, copied, has_hidden: !listed.is_complete })
}

/// Reads the table `[spaces.NAME]`. `earlier` has the spaces that stand before it in the file.
pub(super) fn read(node: Node<'_>, earlier: &KnownSpaces) -> Result<Space, Mistake> {
    let [partitions, disk, bytes_in, bytes_out, groups, ids] = KEYS.map(|(key, _)| key);
    let [prefix, owner, rules, limit_nodes @ ..] =
        node.fields(["prefix", "owner", "require", partitions, disk, bytes_in, bytes_out, groups, ids])?;
    let prefix = prefix.ok_or_else(|| node.mistake("a space needs its prefix, as in prefix = \"ads.\""))?;

    let mut space = Space::default();
    space.name = node.key.to_owned();
    let mut prefixes = prefix.elements().into_iter().map(|prefix| prefix.parse(parse_prefix));
    space.prefix = prefixes.next().ok_or_else(|| prefix.mistake("a space needs at least one prefix"))??;
    space.more_prefixes = prefixes.collect::<Result<_, _>>()?;
    let overlaps = |other: &&Space| other.prefixes().any(|old| space.prefixes().any(|new| overlap(old, new)));
    // The cluster checks each new space alone, and would find this only after it has created the first.
    if let Some(other) = earlier.by_name.values().find(overlaps) {
        return Err(prefix.mistake(format!("the prefix overlaps that of space {}; change one of them", other.name)));
    }
    space.owner = owner.map(|owner| owner.parse(principal::parse)).transpose()?;
    for (value, (_, limit)) in limit_nodes.into_iter().zip(KEYS) {
        space.limits.set(limit, value.map(|value| value.parse(|text| limits::parse(limit, text))).transpose()?);
    }
    for rule in rules.iter().flat_map(Node::elements) {
        if space.rules.len() == RULES_MAX {
            return Err(rule.mistake(format!("a space has at most {RULES_MAX} rules; give fewer")));
        }
        space.rules.push(rule.parse(parse_rule)?);
    }
    Ok(with_sorted_rules(space))
}

/// Sorts the rules as text, so that those of a file and of a cluster can be compared.
fn with_sorted_rules(mut space: Space) -> Space {
    space.rules.sort();
    space
}

/// The empty prefix stands for the names that the other spaces leave, so it overlaps only itself.
fn overlap(a: &str, b: &str) -> bool {
    a.is_empty() == b.is_empty() && (a.starts_with(b) || b.starts_with(a))
}

/// Returns the lines of a space's table.
pub(super) fn write(space: &Space) -> Vec<String> {
    let prefix =
        if space.more_prefixes.is_empty() { Value::from(&space.prefix) } else { Value::from_iter(space.prefixes()) };
    let mut lines = vec![format!("\n[spaces.{}]\nprefix = {prefix}", Key::new(&space.name))];
    lines.extend(space.owner.as_ref().map(|owner| format!("owner = {}", Value::from(owner))));
    for (key, limit) in KEYS {
        let Some(text) = space.limits.get(limit).map(|value| limits::exact(limit, value)) else { continue };
        lines.push(format!("{key} = {}", text.parse::<i64>().map_or_else(|_| Value::from(&text), Value::from)));
    }
    if !space.rules.is_empty() {
        lines.push(format!("require = {}", Array::from_iter(&space.rules)));
    }
    lines
}

/// Adds to `wanted` the owner, the limits and the rules of `present` about which it says nothing. Returns their number.
pub(super) fn keep_unnamed(wanted: &mut Space, present: &Space) -> usize {
    let mut kept = usize::from(wanted.owner.is_none() && present.owner.is_some());
    wanted.owner = wanted.owner.take().or_else(|| present.owner.clone());
    for (_, limit) in KEYS {
        if let (None, old @ Some(_)) = (wanted.limits.get(limit), present.limits.get(limit)) {
            wanted.limits.set(limit, old);
            kept += 1;
        }
    }
    let named = BTreeSet::from_iter(wanted.rules.iter().map(|rule| key_and_comparison(rule)));
    for rule in present.rules.iter().filter(|rule| !named.contains(&key_and_comparison(rule))) {
        wanted.rules.push(rule.clone());
        kept += 1;
    }
    wanted.rules.sort();
    kept
}

/// Returns a rule's text before its `=`. A space has at most one rule for each such text.
fn key_and_comparison(rule: &str) -> String {
    rule.split('=').next().unwrap_or_default().replace(char::is_whitespace, "").to_ascii_lowercase()
}

impl SpaceChange {
    pub(super) fn is_empty(&self) -> bool {
        self.before.as_ref() == Some(&self.after)
    }

    pub(super) fn rehearsed(&self) -> Rehearsed {
        if self.before.is_none() { NewSpace::from(self.after.clone()).into() } else { self.alteration().into() }
    }

    pub(super) async fn send(&self, spaces: &Spaces, validate_only: bool) -> flowstone_client::Result<ChangedSpace> {
        match self.before {
            None => spaces.create(NewSpace::from(self.after.clone()).validate_only(validate_only)).await,
            Some(_) => spaces.alter(self.alteration().validate_only(validate_only)).await,
        }
    }

    fn alteration(&self) -> AlterSpace {
        let after = &self.after;
        let change = AlterSpace::new(&after.name).prefix(&after.prefix).without_owner().clear_rules(true);
        let change = after.more_prefixes.iter().fold(change, AlterSpace::add_prefix);
        let change = after.owner.iter().fold(change, |change, owner| change.owner(owner));
        let change = KEYS.into_iter().fold(change, |change, (_, limit)| change.limit(limit, after.limits.get(limit)));
        after.rules.iter().fold(change, |change, rule| change.require(rule))
    }

    /// Asks the cluster whether it would accept the change, and spells its rules as the cluster stores them. Adds the
    /// cluster's `warnings`.
    pub(super) async fn check(&mut self, spaces: &Spaces, warnings: &mut Vec<String>) -> Outcome<Option<Mistake>> {
        match self.send(spaces, true).await.map_err(Failure::from) {
            Ok(checked) => {
                self.after = with_sorted_rules(checked.after.space.clone());
                if !self.is_empty() {
                    warnings.extend(view::warnings(&checked));
                }
                Ok(None)
            }
            Err(Failure::Error { exit: Exit::Usage | Exit::Failed | Exit::NotFound, message }) => {
                Ok(Some(Mistake { line: self.line, what: message }))
            }
            Err(other) => Err(other.context(format_args!("line {}", self.line.unwrap_or(1)))),
        }
    }
}

impl KnownSpaces {
    /// Returns the name of the space to which `topic` belongs.
    pub(super) fn of_topic(&self, topic: &str) -> Option<&str> {
        let fitting = self.by_name.values().filter(|space| space.prefixes().any(|it| topic.starts_with(it)));
        fitting.max_by_key(|space| space.prefix.len()).map(|space| space.name.as_str())
    }
}
