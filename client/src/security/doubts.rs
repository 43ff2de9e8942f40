//! Finds the names in a grant that are probably misspelt. Brokers accept them: a role needs no creation, and neither does
//! the user of a certificate or a token.

use super::{BUILT_IN_ROLES, Security};
use crate::spaces::Spaces;

impl Security {
    /// Returns a sentence for people if `principal` is a user that does not exist, or a role without members. Returns
    /// `None` also if the client cannot find that out.
    pub async fn doubt_about_grantee(&self, principal: &str) -> Option<String> {
        if let Some(role) = principal.strip_prefix("Role:").filter(|role| !BUILT_IN_ROLES.contains(role)) {
            let known = self.list_principals().await.ok()?;
            let has_members = known.iter().flat_map(|known| &known.roles).any(|held| held == role);
            return (!has_members)
                .then(|| format!("role {role} has no members yet; check the name with `flowstone role list`"));
        }
        let user = principal.strip_prefix("User:").filter(|user| !matches!(*user, "*" | "ANONYMOUS"))?;
        let exists = match self.list_principals().await {
            Ok(known) => known.iter().any(|known| known.principal == principal),
            // The owner of a space knows the users that have its prefixes.
            Err(_) => {
                let own = Spaces::new(self.cluster.clone()).describe_own().await.ok()?;
                let has_user = |prefix: &str| !prefix.is_empty() && user.starts_with(prefix);
                let space = own.into_iter().find(|own| own.space.prefixes().any(has_user))?;
                space.activity?.users.iter().any(|known| known.principal == principal)
            }
        };
        (!exists).then(|| {
            format!(
                "user {user} does not exist; unless it logs in with a certificate or a token, check the name with \
                 `flowstone user list`"
            )
        })
    }

    /// Returns a sentence for people if `role` allows nothing. Returns `None` also if the client cannot find that out.
    pub async fn doubt_about_role(&self, role: &str) -> Option<String> {
        let role = role.strip_prefix("Role:").unwrap_or(role);
        if BUILT_IN_ROLES.contains(&role) {
            return None;
        }
        let principal = format!("Role:{role}");
        if self.list_acls().await.ok()?.iter().any(|acl| acl.principal == principal) {
            return None;
        }
        let spaces = Spaces::new(self.cluster.clone()).list_without_use().await.ok()?.spaces;
        let owns_a_space = spaces.iter().any(|listed| listed.space.owner.as_ref() == Some(&principal));
        (!owns_a_space)
            .then(|| format!("role {role} is not built in and no ACL or space names it, so it allows nothing yet"))
    }
}
