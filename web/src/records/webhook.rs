//! Decides which headers and parameters of a webhook's request go into its record.
//!
//! Senders add parameters of their own to the URL, and cannot be told not to. Those may hold secrets, so only the ones
//! that the URL's author names are stored.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, header};

use super::request::items;
use crate::failure::Failure;
use crate::query::Query;

pub(super) const PARAMETERS: &[&str] = &["key", "partition", "header", "parameter"];
/// Parameters of other routes. Whoever sends one here expects an effect.
const OF_OTHER_ROUTES: [&str; 2] = ["dry_run", "key_base64"];
const COPIED_MAX: usize = 64;

type Header = (Bytes, Option<Bytes>);

/// Returns the request's headers that the parameter `header` names. A missing one is left out.
pub(super) fn copied_headers(query: &Query, headers: &HeaderMap) -> Result<Vec<Header>, Failure> {
    let mut names: Vec<HeaderName> = Vec::new();
    let mut copied = Vec::new();
    for text in items(query, "header") {
        let mistake = |why: &str| Err(Failure::invalid(format!("the parameter `header` is not valid: `{text}` {why}")));
        let Ok(name) = HeaderName::try_from(text) else { return mistake("is not the name of a header") };
        if [header::AUTHORIZATION, header::PROXY_AUTHORIZATION, header::COOKIE].contains(&name) {
            return mistake("holds credentials, which every reader of the topic would get");
        }
        if names.contains(&name) || names.len() == COPIED_MAX {
            return mistake(&format!("is one too many; name {COPIED_MAX} headers at most, each once"));
        }
        copied.extend(headers.get_all(&name).iter().map(|value| header_of(text, value.as_bytes())));
        names.push(name);
    }
    Ok(copied)
}

/// Returns the parameters that the parameter `parameter` names, as headers. A missing one is left out.
pub(super) fn copied_parameters(query: &Query) -> Result<Vec<Header>, Failure> {
    let names: Vec<_> = items(query, "parameter").collect();
    if names.len() > COPIED_MAX || names.contains(&"") {
        return Err(Failure::invalid(format!("the parameter `parameter` is not valid; give 1 to {COPIED_MAX} names")));
    }
    let named = query.pairs().filter(|(name, _)| names.contains(name));
    Ok(named.map(|(name, value)| header_of(name, value.as_bytes())).collect())
}

/// Returns the names of the sender's parameters that are not stored. Refuses one that may be a mistyped one of ours.
pub(super) fn ignored_parameters(query: &Query) -> Result<Vec<String>, Failure> {
    let known: Vec<_> = PARAMETERS.iter().copied().chain(items(query, "parameter").take(COPIED_MAX)).collect();
    let mut ignored = Vec::new();
    for (name, _) in query.pairs().filter(|(name, _)| !known.contains(name)) {
        if let Some(ours) = PARAMETERS.iter().chain(&OF_OTHER_ROUTES).find(|ours| resembles(name, ours)) {
            let hint = if PARAMETERS.contains(ours) { "did you mean" } else { "this route has no" };
            return Err(Failure::invalid(format!(
                "unknown parameter `{name}`: {hint} `{ours}`; it takes {}. If the sender adds it, store it with \
                 `parameter={name}`",
                PARAMETERS.join(", ")
            )));
        }
        ignored.push(name.to_owned());
    }
    ignored.sort_unstable();
    ignored.dedup();
    Ok(ignored)
}

/// Returns whether `name` is `ours` in another case, or with one slip of the finger; with two if `ours` is long.
fn resembles(name: &str, ours: &str) -> bool {
    let slips_max = if ours.len() > 6 { 2 } else { 1 };
    // Generators of URLs write a list as `header[]=a&header[]=b`.
    let name = name.split('[').next().unwrap_or(name).trim().to_ascii_lowercase();
    name.len() <= ours.len() + slips_max && strsim::osa_distance(&name, ours) <= slips_max
}

fn header_of(name: &str, value: &[u8]) -> Header {
    (Bytes::copy_from_slice(name.as_bytes()), Some(Bytes::copy_from_slice(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ignored(query: &str) -> Option<Vec<String>> {
        ignored_parameters(&Query::parse(query).expect("a query")).ok()
    }

    #[test]
    fn parameters_of_senders_pass_and_mistyped_ones_do_not() {
        let of_senders =
            "bodySHA256=1&data.id=2&type=a&type=b&topic=t&name=n&timestamp=3&token=s&key=k&parameter=topic";
        assert_eq!(
            ignored(of_senders).expect("valid"),
            ["bodySHA256", "data.id", "name", "timestamp", "token", "type"]
        );
        for name in "Key kye keys ky headers header[0] haeder partiton partitions parameters dry_run dryRun".split(' ')
        {
            assert_eq!(ignored(&format!("{name}=1")), None, "{name}");
            assert_eq!(ignored(&format!("{name}=1&parameter={name}")), Some(vec![]), "{name}");
        }
    }
}
