//! Checks strings against the keyword `format`. A format that is not listed here accepts every string.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use regex::Regex;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const FORMATS: [StringFormat; 10] = [
    StringFormat { name: "date-time", accepts: is_date_time },
    StringFormat { name: "date", accepts: |text| is_date_time(&format!("{text}T00:00:00Z")) },
    StringFormat { name: "time", accepts: is_time },
    StringFormat { name: "email", accepts: is_email },
    StringFormat { name: "hostname", accepts: is_hostname },
    StringFormat { name: "ipv4", accepts: |text| text.parse::<Ipv4Addr>().is_ok() },
    StringFormat { name: "ipv6", accepts: |text| text.parse::<Ipv6Addr>().is_ok() },
    StringFormat { name: "uri", accepts: is_uri },
    StringFormat { name: "uri-reference", accepts: is_uri_reference },
    StringFormat { name: "uuid", accepts: is_uuid },
];

/// A value of `format` that can be checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct StringFormat {
    pub(super) name: &'static str,
    pub(super) accepts: fn(&str) -> bool,
}

impl StringFormat {
    pub(super) fn named(name: &str) -> Option<Self> {
        FORMATS.into_iter().find(|it| it.name == name)
    }
}

impl PartialEq for StringFormat {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// Checks RFC 3339's `date-time`. The crate `time` alone would accept any character between the date and the time.
fn is_date_time(text: &str) -> bool {
    matches!(text.as_bytes().get(10), Some(b'T' | b't')) && OffsetDateTime::parse(text, &Rfc3339).is_ok()
}

fn is_time(text: &str) -> bool {
    // A leap second is valid only at the end of a month in UTC. With an offset, that may be on the next day.
    ["1998-12-31", "1999-01-01"].iter().any(|day| is_date_time(&format!("{day}T{text}")))
}

/// Checks RFC 5321's `Mailbox`.
fn is_email(text: &str) -> bool {
    static LOCAL_PART: LazyLock<Regex> = LazyLock::new(|| {
        let atom = "[A-Za-z0-9!#$%&'*+/=?^_`{|}~-]+";
        Regex::new(&format!(r#"^(?:{atom}(?:\.{atom})*|"(?:[ !#-\[\]-~]|\\[ -~])*")$"#)).expect("a valid pattern")
    });
    let Some((local, domain)) = text.rsplit_once('@') else { return false };
    let is_domain = match domain.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(address) => match address.strip_prefix("IPv6:") {
            Some(address) => address.parse::<Ipv6Addr>().is_ok(),
            None => address.parse::<Ipv4Addr>().is_ok(),
        },
        None => is_hostname(domain),
    };
    is_domain && LOCAL_PART.is_match(local)
}

/// Checks a host name of RFC 1123. Punycode is not decoded.
fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    text.len() <= 253 && text.split('.').all(is_label)
}

/// Checks RFC 3986's `URI`. The crate `url` cannot do that, because it repairs its input as browsers do.
fn is_uri(text: &str) -> bool {
    static URI: LazyLock<Regex> = LazyLock::new(|| {
        let plain_or = |others: &str| format!("(?:[-A-Za-z0-9._~!$&'()*+,;={others}]|%[0-9A-Fa-f]{{2}})");
        let [host, user, segment, path, query] = ["", ":", ":@", ":@/", ":@/?"].map(plain_or);
        let authority = format!(r"(?:{user}*@)?(?:\[[0-9A-Fa-f:.]+\]|{host}*)(?::[0-9]*)?");
        let hierarchy = format!("(?://{authority}(?:/{path}*)?|/?(?:{segment}{path}*)?)");
        Regex::new(&format!(r"^[A-Za-z][-A-Za-z0-9+.]*:{hierarchy}(?:\?{query}*)?(?:#{query}*)?$"))
            .expect("a valid pattern")
    });
    URI.is_match(text) && text.split(['[', ']']).nth(1).is_none_or(|address| address.parse::<Ipv6Addr>().is_ok())
}

fn is_uri_reference(text: &str) -> bool {
    let has_scheme = text.split(['/', '?', '#']).next().is_some_and(|first| first.contains(':'));
    if has_scheme { is_uri(text) } else { is_uri(&format!("scheme:{text}")) }
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}
