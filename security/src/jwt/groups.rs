//! Reads the user's groups from the claims of a JWT.

use serde_json::Value;

use super::claims::{find, is_name, list};

/// The groups that a token names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups {
    /// Group names, without the prefix `Group:` that principal names have.
    pub names: Vec<String>,
    /// Whether the user may be in further groups, because the provider has left groups out or some are unreadable.
    pub is_partial: bool,
}

impl Groups {
    /// Reads the groups from the claim `name`.
    pub(super) fn read(claims: &Value, name: &str) -> Groups {
        let listed = list(claims, name);
        let names: Vec<String> =
            listed.iter().flatten().filter(|name| is_name(name)).map(|name| name.to_string()).collect();
        Groups { is_partial: names.len() < listed.len() || is_left_out(claims, name), names }
    }
}

/// Returns whether the provider has left the claim `name` out of the token, or a part of it. A missing claim may mean
/// that the user has no groups, but also that `name` is wrong.
fn is_left_out(claims: &Value, name: &str) -> bool {
    // `_claim_names` lists the claims that have to be fetched elsewhere (OpenID Connect Core, section 5.6.2).
    let is_elsewhere = |name: &str| claims["_claim_names"].get(name).is_some();
    find(claims, name).is_none()
        || is_elsewhere(name)
        || name.match_indices('.').any(|(dot, _)| is_elsewhere(&name[..dot]))
        // Entra ID also marks a long list in this way.
        || (name == "groups" && claims.get("hasgroups").is_some_and(|flag| *flag != false))
}
