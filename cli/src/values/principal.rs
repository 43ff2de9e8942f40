//! Helpers of the commands for users, roles, ACLs and quotas: they parse principal names and print warnings.

use crate::output::stdio::say;
use flowstone_client::security::{AccessMode, Security, principal};

/// Parses a principal, and returns it as `User:NAME`, `Role:NAME` or `Group:NAME`. A name without a prefix is a user.
pub(crate) fn parse(text: &str) -> Result<String, String> {
    const KINDS: [&str; 3] = ["User", "Role", "Group"];
    if let Some((typed, name)) = text.split_once(':')
        && let Some(kind) = KINDS.iter().find(|kind| kind.eq_ignore_ascii_case(typed) && **kind != typed)
    {
        return Err(format!("did you mean `{kind}:{name}`?"));
    }
    let principal = principal(text);
    match principal.split_once(':') {
        Some((kind, name)) if KINDS.contains(&kind) && !name.is_empty() => Ok(principal),
        _ => Err("write NAME for a user, Role:NAME or Group:NAME".to_owned()),
    }
}

/// Parses the name of a user, with or without `User:`, and returns its principal.
pub(crate) fn parse_user(text: &str) -> Result<String, String> {
    Some(parse(text)?)
        .filter(|principal| principal.starts_with("User:"))
        .ok_or_else(|| "write the name of a user".into())
}

/// Returns the name of a user without `User:`. Returns any other principal unchanged.
pub(crate) fn bare(principal: &str) -> &str {
    principal.strip_prefix("User:").unwrap_or(principal)
}

/// Prints a warning if the cluster setting `security.access` is `open`, a mode in which users and ACLs protect nothing.
pub(crate) fn warn_if_open(access: AccessMode) {
    if access == AccessMode::Open {
        say(format_args!(
            "warning: `security.access` is `open`, so clients on loopback, or of a broker with `security.insecure`, \
             may do everything; `flowstone cluster config set security.access=enforce` checks all clients"
        ));
    }
}

/// Prints a note if `principal` names a user that does not exist, or a role without members.
pub(crate) async fn note_if_unknown(security: &Security, principal: &str) {
    if let Some(doubt) = security.doubt_about_grantee(principal).await {
        say(format_args!("note: {doubt}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_name_is_user() {
        for (text, expected) in [("ann", "User:ann"), ("Role:ops", "Role:ops"), ("spiffe://a/b", "User:spiffe://a/b")] {
            assert_eq!(parse(text).as_deref(), Ok(expected));
        }
        assert_eq!(parse("role:ops"), Err("did you mean `Role:ops`?".to_owned()));
        assert!(["", "User:", "Ip:10.0.0.7"].iter().all(|text| parse(text).is_err()));
        assert!(parse_user("Role:ops").is_err());
    }
}
