//! The changes that bring a mirror's copies in step, in a safe order, and the differences that remain.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use flowstone_protocol::internal::PrincipalRemoved;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::pb;

use crate::access::acl::Acl;
use crate::access::principal::Principal;
use crate::access::quota::{Entity, Limits};
use crate::access::records::{show_acls, show_decoy_key, show_principal, show_quota};
use crate::access::rules::AccessRules;

/// Maximum number of changes in one step, so that they fit into one batch of the metadata log.
pub(super) const STEP_MAX: usize = 250;
/// Maximum length of the names in one line, in bytes. A copier's report keeps 1000 bytes of a line.
const LINE_BYTES: usize = 600;
/// Maximum number of lines for one reason. The last one counts the remaining names.
const LINES_MAX: usize = 200;

/// What it takes to make a mirror's copies equal to its source's lists.
pub struct CopyPlan<'a> {
    pub(super) rules: &'a AccessRules,
    pub(super) mirror: &'a str,
    /// The copier's user and its groups.
    pub(super) login: &'a [String],
    /// Whether the destination is a whole standby, whose mirror adopts all that equals the source's.
    pub(super) is_whole: bool,
    /// Whether the destination is a former source, whose own rules count as outdated copies.
    pub(super) replaces_own: bool,
    pub(super) changes: Vec<Change>,
    problems: Findings,
    notes: Findings,
}

/// Names of things, by the sentence that introduces them.
type Findings = BTreeMap<&'static str, BTreeSet<String>>;

pub(super) enum Change {
    AddAcl(Acl),
    RemoveAcl(Acl),
    SetPrincipal(String, Principal),
    DeletePrincipal(String),
    /// Empty limits remove the entity's quotas.
    SetQuotas(Entity, Limits),
}

impl<'a> CopyPlan<'a> {
    pub(super) fn empty(rules: &'a AccessRules, mirror: &'a str, login: &'a [String]) -> Self {
        Self {
            rules,
            mirror,
            login,
            is_whole: false,
            replaces_own: false,
            changes: Vec::new(),
            problems: Findings::new(),
            notes: Findings::new(),
        }
    }

    /// Returns whether the mirror may change a rule of `principal` that the mirror `marked` has copied, or none has.
    pub(super) fn governs(&self, marked: &str, principal: &str) -> bool {
        marked == self.mirror || (self.replaces_own && !self.login.iter().any(|own| own == principal))
    }

    /// Records that a client can do more or less at the destination than at the source, because of `thing`.
    pub(super) fn problem(&mut self, reason: &'static str, thing: impl fmt::Display) {
        self.problems.entry(reason).or_default().insert(thing.to_string());
    }

    /// Records that `thing` does not follow the source, although no client is known to be affected.
    pub(super) fn note(&mut self, reason: &'static str, thing: impl fmt::Display) {
        self.notes.entry(reason).or_default().insert(thing.to_string());
    }

    /// Takes one of the `free` places below the cluster's limit for `thing`. Records a problem if there is none.
    pub(super) fn fits(&mut self, free: &mut usize, thing: impl fmt::Display) -> bool {
        let fits = *free > 0;
        if !fits {
            self.problem("not copied, because the destination is at its limit; delete others there", thing);
        }
        *free = free.saturating_sub(1);
        fits
    }

    /// Orders the changes so that no step allows something that is denied both before and after all of them.
    pub(super) fn sort(&mut self) {
        self.changes.sort_by_key(|change| match change {
            Change::RemoveAcl(acl) if !acl.denies => 0,
            Change::AddAcl(acl) if acl.denies => 1,
            Change::DeletePrincipal(_) => 2,
            Change::SetPrincipal(..) => 3,
            Change::AddAcl(_) => 4,
            Change::RemoveAcl(_) => 5,
            Change::SetQuotas(..) => 6,
        });
    }

    fn step(&self) -> &[Change] {
        &self.changes[..self.changes.len().min(STEP_MAX)]
    }

    /// Describes the first step and the remaining differences. The texts contain no keys.
    pub fn describe(&self) -> pb::CopyAccessResponse {
        pb::CopyAccessResponse {
            changes: self.step().iter().map(|change| self.described(change)).collect(),
            changes_left: (self.changes.len() - self.step().len()) as u32,
            problems: lines(&self.problems),
            notes: lines(&self.notes),
        }
    }

    fn described(&self, change: &Change) -> String {
        match change {
            Change::AddAcl(acl) if self.rules.acls.contains(acl) => format!("adopt ACL: {acl}"),
            Change::AddAcl(acl) => format!("add ACL: {acl}"),
            Change::RemoveAcl(acl) => format!("remove ACL: {acl}"),
            Change::DeletePrincipal(name) => format!("{name}: delete"),
            Change::SetPrincipal(name, new) if new.is_deleted => format!("{name}: delete, and revoke the name"),
            Change::SetPrincipal(name, new) => {
                let (old, empty) = (self.rules.principal(name).filter(|old| !old.is_deleted), Principal::default());
                let mut parts = Vec::from_iter(old.is_none().then(|| "create".to_owned()));
                let old = old.unwrap_or(&empty);
                let password = if new.keys.is_empty() { "remove password" } else { "set password" };
                parts.extend((new.keys != old.keys).then(|| password.to_owned()));
                let drops_old = new.keys == old.keys && new.old_keys != old.old_keys;
                parts.extend(drops_old.then(|| "end the old password".to_owned()));
                parts.extend((new.roles != old.roles).then(|| format!("set roles to [{}]", new.roles.join(", "))));
                let state = if new.disabled { "disable" } else { "enable" };
                parts.extend((new.disabled != old.disabled).then(|| state.to_owned()));
                parts.extend(parts.is_empty().then(|| "adopt".to_owned()));
                format!("{name}: {}", parts.join(", "))
            }
            Change::SetQuotas(entity, limits) => {
                let limits = Vec::from_iter(limits.entries().map(|(key, value)| format!("{} = {value}", key.as_str())));
                format!("{entity}: set quotas to [{}]", limits.join(", "))
            }
        }
    }

    /// Returns the metadata records of the first step. The arguments are those of a change of principals.
    pub(in crate::access) fn records(&self, random: &[u8], new_version: u64) -> Vec<Kind> {
        let has_principal = self.step().iter().any(|change| matches!(change, Change::SetPrincipal(..)));
        let decoy = (has_principal && self.rules.decoy_key().is_none()).then(|| show_decoy_key(random));
        let records = self.step().iter().map(|change| match change {
            Change::AddAcl(acl) => show_acls([acl], [], self.mirror),
            Change::RemoveAcl(acl) => show_acls([], [acl], self.mirror),
            Change::DeletePrincipal(name) => Kind::PrincipalRemoved(PrincipalRemoved { name: name.clone() }),
            Change::SetPrincipal(name, principal) => {
                let mut principal = principal.clone();
                principal.set_version(self.rules.principal(name), new_version);
                show_principal(name, &principal, self.mirror)
            }
            Change::SetQuotas(entity, limits) => show_quota(entity, *limits, self.mirror),
        });
        decoy.into_iter().chain(records).collect()
    }
}

fn lines(findings: &Findings) -> Vec<String> {
    let mut lines = Vec::new();
    for (reason, things) in findings {
        let mut things = things.iter().peekable();
        for _ in 1..LINES_MAX {
            let Some(mut line) = things.next().cloned() else { break };
            while let Some(thing) = things.next_if(|thing| line.len() + thing.len() < LINE_BYTES) {
                line = format!("{line}, {thing}");
            }
            lines.push(format!("{reason}: {line}"));
        }
        lines.extend((things.len() > 0).then(|| format!("{reason}: {} more", things.len())));
    }
    lines
}

impl fmt::Debug for CopyPlan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.describe().fmt(f)
    }
}
