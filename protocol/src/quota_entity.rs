//! Converts between the two ways to say whom a quota limits: the text in [`pb::Quota`](crate::pb::Quota), and the
//! list of parts in Kafka's protocol.
//!
//! | text | parts |
//! |---|---|
//! | `User:ann` | `user` ann |
//! | `Ip:*` | `ip` without a name, which is the default |
//! | `ClientId:app` | `client-id` app |
//! | `ClientId:app@User:ann` | `client-id` app, `user` ann |
//!
//! The client id comes first, because any text may follow `User:` as a name.

/// Kafka's type of entity for users.
pub const USER: &str = "user";
/// Kafka's type of entity for IP addresses.
pub const IP: &str = "ip";
/// Kafka's type of entity for client ids.
pub const CLIENT_ID: &str = "client-id";

const DEFAULT: &str = "*";
const OF_USER: &str = "@User:";

/// One of Kafka's types of entity, and a name. `None` stands for the default.
pub type Part<'a> = (&'a str, Option<&'a str>);

/// Splits the text of an entity with a client id into the id or `*`, and the principal of its user if it has one.
pub fn split_client_id(text: &str) -> Option<(&str, Option<&str>)> {
    let rest = text.strip_prefix("ClientId:")?;
    Some(rest.find(OF_USER).map_or((rest, None), |at| (&rest[..at], Some(&rest[at + 1..]))))
}

/// Returns the parts of an entity; none if the text is of an unknown kind.
pub fn to_parts(text: &str) -> Vec<Part<'_>> {
    let (id, other) = split_client_id(text).map_or((None, Some(text)), |(id, user)| (Some(id), user));
    let after = |prefix: &str| other?.strip_prefix(prefix);
    let names = [(CLIENT_ID, id), (USER, after("User:")), (IP, after("Ip:"))].into_iter();
    names.filter_map(|(kind, name)| Some((kind, Some(name?).filter(|name| *name != DEFAULT)))).collect()
}

/// Returns the text of an entity.
///
/// # Errors
/// The reason why no text stands for these parts, and what to do.
pub fn from_parts(parts: &[Part<'_>]) -> Result<String, &'static str> {
    let mut named = Vec::new();
    for &(kind, name) in parts {
        match name {
            Some("") => return Err("the name is empty; for the default, use `--entity-default`"),
            Some(DEFAULT) => return Err("`*` is not a name; for the default, use `--entity-default`"),
            Some(id) if kind == CLIENT_ID && id.contains(OF_USER) => {
                return Err("a client id that contains `@User:` cannot have a quota of its own; use another id");
            }
            name => named.push((kind, name.unwrap_or(DEFAULT))),
        }
    }
    named.sort_unstable();
    match named[..] {
        [(USER, name)] => Ok(format!("User:{name}")),
        [(IP, address)] => Ok(format!("Ip:{address}")),
        [(CLIENT_ID, id)] => Ok(format!("ClientId:{id}")),
        [(CLIENT_ID, id), (USER, name)] => Ok(format!("ClientId:{id}{OF_USER}{name}")),
        _ => Err("name exactly one `user`, `client-id` or `ip`, or a `user` together with a `client-id`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_look_like_syntax_come_back_or_are_refused() {
        let pieces = ["", "*", "@", "User:", "ClientId:", "Ip:", "ä"];
        let names = Vec::from_iter(pieces.iter().flat_map(|a| pieces.map(|b| format!("{a}{b}"))));
        let names = || names.iter().map(|name| Some(name.as_str())).chain([None]);
        for (id, user) in names().flat_map(|id| names().map(move |user| ((CLIENT_ID, id), (USER, user)))) {
            for parts in [vec![id], vec![user], vec![id, user]] {
                let is_odd = parts.iter().any(|it| matches!(it, (_, Some("" | "*")) | (CLIENT_ID, Some("@User:"))));
                let text = from_parts(&parts).ok();
                assert_eq!(text.as_deref().map(to_parts), (!is_odd).then_some(parts));
            }
        }
        assert_eq!(from_parts(&[(USER, None), (CLIENT_ID, Some("app"))]).unwrap(), "ClientId:app@User:*");
    }
}
