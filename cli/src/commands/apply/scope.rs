//! Confines pruning and exports to the spaces of a user who owns some. Its file cannot have what belongs to other teams.

use super::spaces::{self, KnownSpaces};
use super::state::State;
use crate::failure::Outcome;
use crate::output::stdio::say;
use flowstone_client::Client;
use flowstone_client::security::{AccessMode, Resource};
use std::collections::BTreeSet;

/// The names that a user's file speaks for. The default is all names.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    spaces: KnownSpaces,
    /// Names of the spaces that the user owns. Empty for an administrator.
    owned: BTreeSet<String>,
    /// Whether ACLs may hide groups from the user.
    has_hidden_groups: bool,
}

impl Scope {
    pub(crate) async fn fetch(client: &Client) -> Outcome<Scope> {
        let user = client.security().who_am_i().await?;
        let is = |principal: &str| user.principal == principal || user.memberships.iter().any(|it| it == principal);
        if is("Role:admin") {
            return Ok(Scope::default());
        }
        let spaces = spaces::fetch(&client.spaces()).await?;
        let owned = spaces.by_name.values().filter(|space| space.owner.as_deref().is_some_and(is));
        let owned = owned.map(|space| space.name.clone()).collect();
        Ok(Scope { spaces, owned, has_hidden_groups: user.access == AccessMode::Enforce && !is("Role:viewer") })
    }

    /// Returns whether a topic, queue or subject with this name lies in this scope.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.owned.is_empty() || self.spaces.of_topic(name).is_some_and(|space| self.owned.contains(space))
    }

    /// Returns whether the user sees every group that has a name in this scope.
    pub(super) fn shows_all_groups(&self) -> bool {
        !self.has_hidden_groups || !self.owned.is_empty()
    }

    /// Returns whether the ACLs of `resource` lie in this scope. The group of a table goes with the table's name.
    fn has_resource(&self, resource: &Resource) -> bool {
        match resource {
            Resource::Cluster => false,
            Resource::Group(group) if group.strip_prefix("tables.").is_some_and(|table| self.has(table)) => true,
            _ => self.has(resource.name()),
        }
    }

    pub(super) fn tell_what_is_pruned(&self) {
        if !self.owned.is_empty() {
            say(format_args!(
                "note: --prune covers only your spaces: {}",
                Vec::from_iter(self.owned.iter().cloned()).join(", ")
            ));
        }
    }

    /// Forgets what `cluster` has outside this scope, unless `file` names it.
    pub(crate) fn confine(&self, cluster: &mut State, file: &State) {
        if self.owned.is_empty() {
            return;
        }
        cluster.topics.retain(|name, _| self.has(name) || file.topics.contains_key(name));
        cluster.queues.retain(|name, _| self.has(name) || file.queues.contains_key(name));
        cluster.levels.retain(|of, _| of.as_deref().is_some_and(|it| self.has(it)) || file.levels.contains_key(of));
        cluster.acls.retain(|acl| self.has_resource(&acl.resource) || file.acls.contains(acl));
        cluster.members.retain(|member| file.members.contains(member));
        cluster.quotas.retain(|key, _| file.quotas.contains_key(key));
        cluster.spaces.by_name.retain(|name, _| file.spaces.by_name.contains_key(name));
    }
}
