//! Resolves the URLs in `$id` and `$ref` as in RFC 3986, section 5. They only identify schemas, and are never fetched.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// Returns a URL without its fragment, and the fragment.
pub(crate) fn split(url: &str) -> (&str, &str) {
    url.split_once('#').unwrap_or((url, ""))
}

/// Returns the URL that `reference` means in a document at `base`, which may be relative. Neither has a fragment.
pub(crate) fn resolve(base: &str, reference: &str) -> String {
    if reference.is_empty() {
        return base.to_owned();
    }
    let [base_scheme, base_host, base_path, _] = parts(base);
    let [scheme, host, path, query] = parts(reference);
    let folder = match base_path.rfind('/') {
        Some(at) => &base_path[..=at],
        None if base_host.is_empty() => "",
        None => "/",
    };
    let (scheme, host, path) = match () {
        () if !scheme.is_empty() => (scheme, host, path.to_owned()),
        () if !host.is_empty() => (base_scheme, host, path.to_owned()),
        () if path.is_empty() => (base_scheme, base_host, base_path.to_owned()),
        () if path.starts_with('/') => (base_scheme, base_host, path.to_owned()),
        () => (base_scheme, base_host, [folder, path].concat()),
    };
    [scheme, host, &without_dots(&path), query].concat()
}

/// Returns the text that a fragment stands for, or `None` if that is not UTF-8. A `%` without two hexadecimal digits
/// after it stands for itself.
pub(crate) fn decode(fragment: &str) -> Option<String> {
    percent_decode_str(fragment).decode_utf8().ok().map(Cow::into_owned)
}

/// Returns `scheme:`, `//host`, the path and `?query`. Each may be empty.
fn parts(url: &str) -> [&str; 4] {
    let (url, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let scheme_end = url.find([':', '/']).filter(|at| url[*at..].starts_with(':')).map_or(0, |at| at + 1);
    let (scheme, rest) = url.split_at(scheme_end);
    let host_end = rest.strip_prefix("//").map_or(0, |after| 2 + after.find('/').unwrap_or(after.len()));
    [scheme, &rest[..host_end], &rest[host_end..], query]
}

fn without_dots(path: &str) -> String {
    let mut kept: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match (segment, kept.as_slice()) {
            (".", _) | ("..", [""]) => {}
            // A relative path keeps each `..` that has no folder before it to cancel.
            ("..", [.., last]) if *last != ".." => drop(kept.pop()),
            _ => kept.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    kept.join("/")
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn incomplete_escapes_stay_and_invalid_utf8_is_refused() {
        for unchanged in ["", "%", "a%4", "%zz", "%+1", "%-1", "%4é", "a+b"] {
            assert_eq!(decode(unchanged).as_deref(), Some(unchanged));
        }
        assert_eq!(decode("%%41%c3%A9%2541").as_deref(), Some("%Aé%41"));
        assert_eq!(decode("%C3"), None);
    }
}
