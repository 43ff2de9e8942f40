//! Regular expressions with which consumers subscribe to topics. A pattern must match the whole topic name. Compiled
//! patterns are cached, and their size is limited.
//!
//! Clients of gRPC write patterns in the syntax of the crate `regex`, and Kafka's clients in that of RE2/J.

mod re2;

use std::collections::HashMap;
use std::sync::Arc;

use flowstone_protocol::{Error, ErrorCode, TopicName};
use regex::{Regex, RegexBuilder};

pub use self::re2::Alphabet;
use super::state::Member;

/// Maximum length in bytes of a regular expression with which a consumer subscribes to topics.
const PATTERN_BYTES_MAX: usize = 1 << 10;
/// The same for a pattern in RE2's syntax. Kafka has no limit, and its users list hundreds of names in one pattern.
const RE2_BYTES_MAX: usize = 16 << 10;
/// Maximum size of a compiled pattern, in bytes. Without a limit, nested repetitions could use any amount of memory.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Maximum number of compiled patterns in the cache of one partition of `__consumer_offsets`.
const KEPT_MAX: usize = 100;

/// Compiles a pattern in the syntax of the crate `regex`. Matching takes time linear in the length of the name, for
/// every pattern.
///
/// # Errors
/// `INVALID_PATTERN` if the pattern is malformed, too long, or too large once compiled.
pub fn compile(pattern: &str) -> Result<Regex, Error> {
    check_length(pattern, PATTERN_BYTES_MAX)?;
    build(pattern)
}

/// Compiles a pattern of a Kafka client, in the syntax of RE2/J. A pattern that is invalid there is tried with
/// [`compile`], because members of older releases have stored such patterns.
///
/// # Errors
/// As for [`compile`].
// STORED(level-2): Its members have stored patterns in the other syntax.
pub fn compile_re2(pattern: &str, alphabet: Alphabet) -> Result<Regex, Error> {
    check_length(pattern, RE2_BYTES_MAX)?;
    let translated = re2::translate(pattern, alphabet)
        .map_err(|why| invalid(format!("the pattern is not a valid regular expression: {why}; check its syntax")));
    translated.and_then(|translated| build(&translated)).or_else(|error| compile(pattern).map_err(|_| error))
}

fn invalid(why: String) -> Error {
    Error::new(ErrorCode::InvalidPattern, why)
}

fn check_length(pattern: &str, bytes_max: usize) -> Result<(), Error> {
    if pattern.len() <= bytes_max {
        return Ok(());
    }
    Err(invalid(format!(
        "the topic pattern has {} bytes, and {bytes_max} is the limit; write a shorter one, or name the topics",
        pattern.len()
    )))
}

fn build(pattern: &str) -> Result<Regex, Error> {
    RegexBuilder::new(&format!("^(?:{pattern})$"))
        .size_limit(COMPILED_BYTES_MAX)
        .dfa_size_limit(COMPILED_BYTES_MAX)
        .build()
        .map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => invalid(format!(
                "the topic pattern takes more than {COMPILED_BYTES_MAX} bytes once it is compiled; write one with fewer \
                 repetitions, or name the topics"
            )),
            error => invalid(format!("the topic pattern is not a valid regular expression: {error}; check its syntax")),
        })
}

/// Cache of the compiled regular expressions with which consumers subscribe to topics.
#[derive(Debug, Default)]
pub struct Patterns {
    /// Keyed by the result of [`Patterns::key`].
    kept: HashMap<(bool, String), Matcher>,
}

impl Patterns {
    /// Returns whether the member's pattern has RE2's syntax, and the pattern. Equal keys match the same topics.
    pub fn key(member: &Member) -> (bool, &str) {
        (member.polls(), &member.pattern)
    }

    /// Returns the compiled pattern of a member. A pattern that is invalid in this release matches nothing, even if an
    /// older release accepted it.
    pub fn of(&mut self, member: &Member) -> Matcher {
        let (is_re2, pattern) = Self::key(member);
        if pattern.is_empty() {
            return Matcher(None);
        }
        let key = (is_re2, pattern.to_owned());
        if self.kept.len() >= KEPT_MAX && !self.kept.contains_key(&key) {
            self.kept.clear();
        }
        let compiled = || if is_re2 { compile_re2(pattern, Alphabet::Ascii) } else { compile(pattern) };
        self.kept.entry(key).or_insert_with(|| Matcher(compiled().ok().map(Arc::new))).clone()
    }
}

/// A member's compiled pattern, if it has a valid one.
#[derive(Clone, Debug)]
pub struct Matcher(Option<Arc<Regex>>);

impl Matcher {
    /// Returns whether the pattern matches `topic`. Reserved names never match; callers leave out the other
    /// internal topics.
    pub fn matches(&self, topic: &str) -> bool {
        self.0.as_ref().is_some_and(|regex| !TopicName::is_reserved(topic) && regex.is_match(topic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(pattern: &str, polls: bool) -> Member {
        Member { pattern: pattern.to_owned(), given_at: polls.then(Default::default), ..Member::default() }
    }

    #[test]
    fn pattern_matches_whole_names_of_user_topics() {
        let mut patterns = Patterns::default();
        for (pattern, topic, is_meant) in [
            ("orders", "orders", true),
            ("orders", "orders-2", false),
            ("orders.*", "orders-2", true),
            ("a|b", "b", true),
            ("a|b", "ab", false),
            (".*", "__consumer_offsets", false),
            ("__debezium.*", "__debezium-heartbeat.orders", true),
            ("", "orders", false),
            ("(", "orders", false),
        ] {
            for polls in [false, true] {
                assert_eq!(patterns.of(&member(pattern, polls)).matches(topic), is_meant, "{pattern} {topic}");
            }
        }
    }

    #[test]
    fn syntax_depends_on_the_kind_of_member() {
        let mut patterns = Patterns::default();
        for (pattern, topic, for_grpc, for_kafka) in
            [("[a-z&&b]", "a", false, true), (r"\Qa.\E", "a.", false, true), ("(?x) a", "a", true, true)]
        {
            let matches = [false, true].map(|polls| patterns.of(&member(pattern, polls)).matches(topic));
            assert_eq!(matches, [for_grpc, for_kafka], "{pattern}");
        }
    }

    #[test]
    fn large_re2_patterns_are_compiled_up_to_the_limits() {
        let names: Vec<String> = (0..550).map(|number| format!(r"warehouse\.public\.table_{number}")).collect();
        for pattern in [&*names.join("|"), r"[\w.]{1,1000}", r"(?i)[\pL\pN._]{1,249}"] {
            assert!(compile_re2(pattern, Alphabet::Ascii).expect(pattern).is_match("warehouse.public.table_549"));
        }
        let deep = "(".repeat(8_000) + &")".repeat(8_000);
        for pattern in ["((a{1000}){1000}){1000}", &"a".repeat(RE2_BYTES_MAX + 1), &deep] {
            assert_eq!(compile_re2(pattern, Alphabet::Ascii).expect_err(pattern).code, ErrorCode::InvalidPattern);
        }
    }

    #[test]
    fn too_large_or_malformed_pattern_is_refused() {
        let refused = |pattern: &str, part: &str| {
            let error = compile(pattern).expect_err(part);
            assert_eq!(error.code, ErrorCode::InvalidPattern);
            assert!(error.message.contains(part), "{}", error.message);
        };
        refused("(((a{100}){100}){100}){100}", "repetitions");
        refused("[", "syntax");
        refused(&"(".repeat(400), "syntax");
        refused(&"a".repeat(2_000), "limit");
        // Backtracking engines take exponential time for this pattern.
        assert!(!compile("(a+)+b").expect("small").is_match(&"a".repeat(249)));
    }
}
