//! One space, and the checks of what a user gives for it.

use std::collections::BTreeMap;
use std::iter::once;

use flowstone_protocol::internal::{OwnedPrefix, SpaceChanged};
use flowstone_protocol::{Error, ErrorCode, pb};

use super::fill::Fill;
use super::rule::Rule;
use crate::access::{ANONYMOUS, check_principal};
use crate::config::units::show_bytes;

/// Maximum length of a space's name, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// Maximum length of a prefix, in bytes.
const PREFIX_BYTES_MAX: usize = 200;
/// Maximum number of prefixes of one space.
const PREFIXES_MAX: usize = 32;
/// Maximum number of rules of one space.
const RULES_MAX: usize = 64;

/// Prefixes of names with an owner, limits, and rules for its topics.
#[derive(Clone, Debug, PartialEq)]
pub struct Space {
    pub name: String,
    /// Empty for all names outside the other spaces.
    pub prefix: String,
    /// No prefix is empty if there are any, and none begins with another.
    pub more_prefixes: Vec<String>,
    /// A principal such as `Role:team-ads`; empty for none.
    pub owner: String,
    pub limits: pb::SpaceLimits,
    /// Sorted. No two have the same key and comparison.
    pub rules: Vec<Rule>,
    /// The limits that the controller has found used up.
    pub fill: Fill,
    /// The mirror that has copied the space; empty if it is the cluster's own.
    pub mirror: String,
    /// The time in milliseconds at which the owner got each prefix. Lacks those that it got below feature level 7.
    pub owned_since: BTreeMap<String, i64>,
}

impl Space {
    /// Checks a space that arrived in a request, and returns it in canonical form.
    ///
    /// # Errors
    /// `INVALID_CONFIG` for an invalid rule, and `INVALID_REQUEST` for all else.
    pub fn from_pb(space: &pb::Space) -> Result<Self, Error> {
        if !(1..=NAME_BYTES_MAX).contains(&space.name.len()) || !is_plain(&space.name) || is_dots(&space.name) {
            return Err(invalid(format!(
                "the name of a space has 1 to {NAME_BYTES_MAX} letters, digits, `.`, `_` and `-`, and not only dots; \
                 choose such a name"
            )));
        }
        check_prefixes(&Vec::from_iter(once(&space.prefix).chain(&space.more_prefixes)))?;
        check_owner(&space.owner)?;
        let limits = space.limits.unwrap_or_default();
        if [limits.in_bytes_per_second, limits.out_bytes_per_second].contains(&Some(0)) {
            return Err(invalid("a rate of the space is 0; give at least 1 byte per second, or remove the limit"));
        }
        Ok(Self {
            name: space.name.clone(),
            prefix: space.prefix.clone(),
            more_prefixes: space.more_prefixes.clone(),
            owner: space.owner.clone(),
            limits,
            rules: parse_rules(&space.rules)?,
            fill: Fill::default(),
            mirror: String::new(),
            owned_since: BTreeMap::new(),
        })
    }

    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        once(&self.prefix).chain(&self.more_prefixes).map(String::as_str)
    }

    pub fn to_pb(&self) -> pb::Space {
        pb::Space {
            name: self.name.clone(),
            prefix: self.prefix.clone(),
            more_prefixes: self.more_prefixes.clone(),
            owner: self.owner.clone(),
            limits: Some(self.limits),
            rules: self.rules.iter().map(Rule::to_string).collect(),
        }
    }

    /// Returns the space as `request` changes it. It is then the cluster's own.
    ///
    /// # Errors
    /// As [`Self::from_pb`], and `INVALID_REQUEST` if the space lacks a rule that is to be removed.
    pub fn altered(&self, request: &pb::AlterSpaceRequest) -> Result<Self, Error> {
        let mut rules = if request.clear_rules { Vec::new() } else { self.rules.clone() };
        for text in &request.remove_rules {
            let whole = text.contains('=').then(|| Rule::parse(text)).transpose()?;
            let is_meant = |rule: &Rule| whole.as_ref().map_or(rule.key() == text.trim(), |whole| whole == rule);
            if !self.rules.iter().any(is_meant) {
                let (name, text): (_, String) = (&self.name, text.escape_debug().take(80).collect());
                return Err(invalid(format!(
                    "space `{name}` has no rule `{text}`; `flowstone space describe {name}` lists its rules"
                )));
            }
            rules.retain(|rule| !is_meant(rule));
        }
        let added = parse_rules(&request.add_rules)?;
        rules.retain(|rule| !added.iter().any(|new| new.replaces(rule)));
        let prefix = request.prefix.clone().unwrap_or_else(|| self.prefix.clone());
        let kept = if request.prefix.is_some() { &[][..] } else { &self.more_prefixes[..] };
        let new = request.add_prefixes.iter().filter(|new| **new != prefix && !kept.contains(new));
        let more_prefixes = kept.iter().chain(new).cloned().collect();
        let altered = Self::from_pb(&pb::Space {
            name: self.name.clone(),
            prefix,
            more_prefixes,
            owner: request.owner.clone().unwrap_or_else(|| self.owner.clone()),
            limits: Some(altered_limits(self.limits, request)?),
            rules: rules.iter().chain(&added).map(Rule::to_string).collect(),
        })?;
        Ok(altered.succeeding(self))
    }

    /// Takes over from `earlier` what stays full, and since when it is owned.
    #[must_use]
    pub fn succeeding(self, earlier: &Self) -> Self {
        Self {
            fill: earlier.fill.under(&earlier.limits, &self.limits),
            owned_since: earlier.owned_since.clone(),
            ..self
        }
    }

    /// Refuses the space's producers while it has used up its limit on disk space.
    ///
    /// # Errors
    /// `SPACE_FULL`.
    pub fn check_takes_records(&self) -> Result<(), Error> {
        if !self.fill.disk {
            return Ok(());
        }
        let (name, limit) = (&self.name, self.limits.disk_bytes.unwrap_or_default());
        let text = format!(
            "space `{name}` is full: its topics have reached its limit of {} on the disks; trim or delete topics, or \
             ask an administrator for more: `flowstone space describe {name}`",
            show_size(limit)
        );
        Err(Error::new(ErrorCode::SpaceFull, text))
    }

    pub(crate) fn to_record(&self) -> SpaceChanged {
        let Fill { disk, groups, transactional_ids } = self.fill;
        let owned = |(prefix, since_ms): (&String, &i64)| OwnedPrefix { prefix: prefix.clone(), since_ms: *since_ms };
        SpaceChanged {
            space: Some(self.to_pb()),
            mirror: self.mirror.clone(),
            is_disk_full: disk,
            has_all_groups: groups,
            has_all_transactional_ids: transactional_ids,
            owned_since: self.owned_since.iter().map(owned).collect(),
        }
    }

    /// Reads a stored space without checking it again. Returns `None` if the record is malformed.
    pub(crate) fn from_record(record: SpaceChanged) -> Option<Self> {
        let pb::Space { name, prefix, more_prefixes, owner, limits, rules } = record.space?;
        let rules = rules.iter().map(|rule| Rule::split(rule)).collect::<Option<_>>()?;
        let fill = Fill {
            disk: record.is_disk_full,
            groups: record.has_all_groups,
            transactional_ids: record.has_all_transactional_ids,
        };
        Some(Self {
            name,
            prefix,
            more_prefixes,
            owner,
            limits: limits.unwrap_or_default(),
            rules,
            fill,
            mirror: record.mirror,
            owned_since: record.owned_since.into_iter().map(|owned| (owned.prefix, owned.since_ms)).collect(),
        })
    }
}

/// Formats disk space for a message. It is rounded, unless it is a whole number of MiB.
pub fn show_size(bytes: u64) -> String {
    let units = [("TB", 1e12), ("GB", 1e9), ("MB", 1e6), ("kB", 1e3)];
    match units.into_iter().find(|(_, factor)| bytes as f64 >= *factor) {
        Some(_) if bytes.is_multiple_of(1 << 20) => show_bytes(bytes),
        Some((unit, factor)) => format!("{:.1} {unit}", bytes as f64 / factor),
        None => format!("{bytes} bytes"),
    }
}

fn altered_limits(mut limits: pb::SpaceLimits, request: &pb::AlterSpaceRequest) -> Result<pb::SpaceLimits, Error> {
    for limit in &request.unset {
        let field = match pb::SpaceLimit::try_from(*limit).unwrap_or_default() {
            pb::SpaceLimit::Unspecified => {
                return Err(invalid("the limit to remove is unknown; name one of `SpaceLimit`"));
            }
            pb::SpaceLimit::Partitions => &mut limits.partitions,
            pb::SpaceLimit::Disk => &mut limits.disk_bytes,
            pb::SpaceLimit::In => &mut limits.in_bytes_per_second,
            pb::SpaceLimit::Out => &mut limits.out_bytes_per_second,
            pb::SpaceLimit::Groups => &mut limits.groups,
            pb::SpaceLimit::TransactionalIds => &mut limits.transactional_ids,
        };
        *field = None;
    }
    let set = request.set.unwrap_or_default();
    Ok(pb::SpaceLimits {
        partitions: set.partitions.or(limits.partitions),
        disk_bytes: set.disk_bytes.or(limits.disk_bytes),
        in_bytes_per_second: set.in_bytes_per_second.or(limits.in_bytes_per_second),
        out_bytes_per_second: set.out_bytes_per_second.or(limits.out_bytes_per_second),
        groups: set.groups.or(limits.groups),
        transactional_ids: set.transactional_ids.or(limits.transactional_ids),
    })
}

fn parse_rules(texts: &[String]) -> Result<Vec<Rule>, Error> {
    if texts.len() > RULES_MAX {
        return Err(invalid(format!("a space has at most {RULES_MAX} rules; give fewer")));
    }
    let mut rules = texts.iter().map(|text| Rule::parse(text)).collect::<Result<Vec<_>, _>>()?;
    rules.sort_unstable();
    rules.dedup();
    for (position, first) in rules.iter().enumerate() {
        if let Some(second) = rules[position + 1..].iter().find(|it| first.replaces(it) || first.contradicts(it)) {
            let text = format!("the rules `{first}` and `{second}` do not fit together; keep one of them");
            return Err(Error::new(ErrorCode::InvalidConfig, text));
        }
    }
    Ok(rules)
}

fn check_prefixes(prefixes: &[&String]) -> Result<(), Error> {
    if prefixes.len() > PREFIXES_MAX {
        return Err(invalid(format!("a space has at most {PREFIXES_MAX} prefixes; give fewer")));
    }
    if prefixes.iter().any(|prefix| prefix.len() > PREFIX_BYTES_MAX || !is_plain(prefix)) {
        return Err(invalid(format!(
            "the prefix of a space has up to {PREFIX_BYTES_MAX} letters, digits, `.`, `_` and `-`; give the beginning \
             of its names, without `*`"
        )));
    }
    for (position, first) in prefixes.iter().enumerate() {
        let overlaps = |other: &&&String| first.starts_with(other.as_str()) || other.starts_with(first.as_str());
        if let Some(second) = prefixes[position + 1..].iter().find(overlaps) {
            return Err(invalid(format!("the prefixes `{first}` and `{second}` overlap; keep one of them")));
        }
    }
    Ok(())
}

fn check_owner(owner: &str) -> Result<(), Error> {
    match owner {
        "" => Ok(()),
        ANONYMOUS | "User:*" => Err(invalid(format!("`{owner}` cannot own a space; name a role, a group or a user"))),
        _ => check_principal(owner),
    }
}

/// Returns whether a topic's name may have all these characters.
fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// Such a name could not be a part of a URL's path.
fn is_dots(text: &str) -> bool {
    text.bytes().all(|byte| byte == b'.')
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidRequest, text.into())
}
