//! Regular expressions with which consumers subscribe to topics. A pattern must match the whole topic name. Compiled
//! patterns are cached, and their size is limited.

use std::collections::HashMap;
use std::sync::Arc;

use flowstone_protocol::{Error, ErrorCode, TopicName};
use regex::{Regex, RegexBuilder};

/// Maximum length in bytes of a regular expression with which a consumer subscribes to topics.
const PATTERN_BYTES_MAX: usize = 1 << 10;
/// Maximum size of a compiled pattern, in bytes. Without a limit, nested repetitions could use any amount of memory.
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// Maximum number of compiled patterns in the cache of one partition of `__consumer_offsets`.
const KEPT_MAX: usize = 100;

/// Compiles a pattern. Matching takes time linear in the length of the name, for every pattern.
///
/// # Errors
/// `INVALID_PATTERN` if the pattern is malformed, too long, or too large once compiled.
pub fn compile(pattern: &str) -> Result<Regex, Error> {
    let invalid = |why: String| Error::new(ErrorCode::InvalidPattern, why);
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(invalid(format!(
            "the topic pattern has {} bytes, and {PATTERN_BYTES_MAX} is the limit; write a shorter one, or name the \
             topics",
            pattern.len()
        )));
    }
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
    kept: HashMap<String, Option<Arc<Regex>>>,
}

impl Patterns {
    /// Returns whether `pattern` matches `topic`. Internal topics never match. A pattern that is invalid in this
    /// release matches nothing, even if an older release accepted it.
    pub fn matches(&mut self, pattern: &str, topic: &str) -> bool {
        if pattern.is_empty() || TopicName::is_reserved(topic) {
            return false;
        }
        if !self.kept.contains_key(pattern) {
            if self.kept.len() >= KEPT_MAX {
                self.kept.clear();
            }
            self.kept.insert(pattern.to_owned(), compile(pattern).ok().map(Arc::new));
        }
        self.kept.get(pattern).and_then(Option::as_ref).is_some_and(|regex| regex.is_match(topic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(patterns.matches(pattern, topic), is_meant, "{pattern} {topic}");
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
