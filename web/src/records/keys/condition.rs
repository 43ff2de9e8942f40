//! Turns a key's version into an `ETag`, and the headers of a request into a condition.

use flowstone_client::Version;
use http::{HeaderMap, HeaderValue, header};

use crate::failure::Failure;
use crate::headers::single;

/// What a request demands of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// `If-Match` with a tag.
    Unchanged(Version),
    /// `If-Match: *`.
    Present,
    /// `If-None-Match: *`.
    Absent,
    Any,
}

impl Wanted {
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Failure> {
        match (single(headers, &header::IF_MATCH)?, single(headers, &header::IF_NONE_MATCH)?) {
            (None, None) => Ok(Self::Any),
            (Some("*"), None) => Ok(Self::Present),
            (None, Some("*")) => Ok(Self::Absent),
            (Some(tag), None) => version_in(tag).map(Self::Unchanged).ok_or_else(|| {
                Failure::invalid("`If-Match` is not valid; send `*`, or the one `ETag` that a read of this key gave")
            }),
            (None, Some(_)) => Err(Failure::invalid("a change takes only `*` in `If-None-Match`; use `If-Match`")),
            (Some(_), Some(_)) => Err(Failure::invalid("send either `If-Match` or `If-None-Match`, not both")),
        }
    }

    /// Returns whether a key with this version meets the demand. Only the broker can tell whether a key that is absent
    /// has been absent all the time.
    pub(super) fn holds_for(self, now: Version) -> bool {
        match self {
            Self::Unchanged(version) => {
                now.at(version.last_offset(), version.since()) == version && now.last_offset() == version.last_offset()
            }
            Self::Present => now.last_offset().is_some(),
            Self::Absent => now.last_offset().is_none(),
            Self::Any => true,
        }
    }
}

/// Returns whether `If-None-Match` of a read names the key's present record.
pub(super) fn is_known_to_reader(headers: &HeaderMap, now: Version) -> bool {
    let lists = headers.get_all(header::IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok());
    let mut tags = lists.flat_map(|list| list.split(',')).map(str::trim);
    tags.any(|tag| tag == "*" || version_in(tag).is_some_and(|version| Wanted::Unchanged(version).holds_for(now)))
}

/// Returns the tag of a version that was read when the key's history was complete from `complete_from`.
///
/// A version grows with its partition, but a tag should not change with other keys. So the tag has the earliest offset
/// since which the key is unchanged, and from which a repeated request can still be searched for.
pub(super) fn tag(version: Version, complete_from: i64) -> HeaderValue {
    let since = version.last_offset().map_or(version.since(), |last| complete_from.max(last + 1).min(version.since()));
    HeaderValue::try_from(format!("\"{}\"", version.at(version.last_offset(), since))).expect("a version is ASCII")
}

/// A proxy that compresses marks tags as weak, and a shell may take the quotes. Neither changes the version.
fn version_in(tag: &str) -> Option<Version> {
    tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"').parse().ok()
}

#[cfg(test)]
mod tests {
    use http::HeaderName;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn wanted(headers: &[(&'static str, &[u8])]) -> Option<Wanted> {
        let header = |(name, value): &(&'static str, &[u8])| {
            Some((HeaderName::from_static(name), HeaderValue::from_bytes(value).ok()?))
        };
        Wanted::of(&headers.iter().map(header).collect::<Option<_>>()?).ok()
    }

    #[test]
    fn tag_stays_while_other_keys_change_and_comes_back_as_a_condition() {
        let version = |last, since| Version::new(last, since);
        assert_eq!(tag(version(Some(4), 90), 0), tag(version(Some(4), 5), 0));
        for (read, complete_from, tagged) in [
            (version(Some(4), 90), 0, version(Some(4), 5)),
            (version(Some(4), 90), 70, version(Some(4), 70)),
            (version(None, 90), 0, version(None, 90)),
        ] {
            let tag = tag(read, complete_from);
            let text = tag.to_str().expect("ASCII");
            for sent in [text, &format!("W/{text}"), text.trim_matches('"')] {
                assert_eq!(wanted(&[("if-match", sent.as_bytes())]), Some(Wanted::Unchanged(tagged)), "{sent}");
            }
        }
    }

    #[test]
    fn unclear_conditions_are_refused() {
        let (is, is_not) = ("if-match", "if-none-match");
        assert_eq!((wanted(&[(is, b"*")]), wanted(&[(is_not, b"*")])), (Some(Wanted::Present), Some(Wanted::Absent)));
        for headers in [
            &[(is, &b""[..])][..],
            &[(is, b"\"\"")],
            &[(is, b"\"4\"")],
            &[(is, b"\"4-5\", \"6-7\"")],
            &[(is, b"\"4-5\""), (is, b"\"4-5\"")],
            &[(is, b"\xff")],
            &[(is_not, b"\"4-5\"")],
            &[(is, b"*"), (is_not, b"*")],
        ] {
            assert_eq!(wanted(headers), None, "{headers:?}");
        }
    }

    #[test]
    fn damaged_tag_never_drops_the_condition() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            let mut tag = b"W/\"3fa85f64-17-9223372036854775807\"".to_vec();
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(0..tag.len());
                tag[at] = b"\"-,9 ne\xff"[random.random_range(0..8)];
            }
            assert!(matches!(wanted(&[("if-match", &tag)]), None | Some(Wanted::Unchanged(_))), "{tag:?}");
        }
    }
}
