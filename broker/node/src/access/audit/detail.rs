//! Words the request behind a change for people: `create topic: name=orders, configs=[retention.ms=1h]`.
//!
//! Requests of all protocols and features reach the audit log as their `Debug` text, which is all that they have in
//! common. So this parses that text. Any other text is a sentence already, and stays as it is.

/// Maximum length of a detail, in bytes.
const BYTES_MAX: usize = 2 << 10;
/// No request is nested this deeply.
const DEPTH_MAX: usize = 16;

/// What an audit event says about a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Detail {
    pub(super) text: String,
    /// Whether the request only asks for a check.
    pub(super) is_dry_run: bool,
}

impl Detail {
    pub(super) fn of(given: &str) -> Self {
        let mut parser = Parser { rest: given, is_dry_run: false };
        let (mut text, is_dry_run) = match parser.value(0).filter(|_| parser.rest.is_empty()) {
            Some(text) => (text, parser.is_dry_run),
            None => (given.to_owned(), false),
        };
        if text.len() > BYTES_MAX {
            let kept = text.floor_char_boundary(BYTES_MAX);
            text = format!("{} ... ({} more bytes)", &text[..kept], text.len() - kept);
        }
        Self { text, is_dry_run }
    }
}

struct Parser<'a> {
    rest: &'a str,
    is_dry_run: bool,
}

impl<'a> Parser<'a> {
    /// Reads one value, and returns its wording. That is empty if the value says nothing, such as `None` or an id.
    fn value(&mut self, depth: usize) -> Option<String> {
        if depth > DEPTH_MAX {
            return None;
        }
        let name = self.word();
        if self.takes("\"") {
            let text = self.text()?;
            return Some(match name {
                "b" => String::new(),
                _ if depth == 0 && is_type(text) => in_words(text),
                _ if depth == 0 || text.chars().all(|c| c.is_alphanumeric() || "._-:*/@".contains(c)) => {
                    text.to_owned()
                }
                _ => format!("\"{text}\""),
            });
        }
        if self.takes("(") {
            let inner = self.entries(")", depth)?.join(", ");
            return Some(match name {
                "Some" if inner.is_empty() => "\"\"".to_owned(),
                "Some" | "" => inner,
                _ => format!("{} {inner}", in_words(name)),
            });
        }
        if self.takes("[") {
            return Some(enclosed('[', &self.entries("]", depth)?, ']'));
        }
        if self.takes("{") || self.takes(" {") {
            let fields = self.entries("}", depth)?;
            let [key, value] = ["key=", "value="].map(|field| fields.iter().find_map(|it| it.strip_prefix(field)));
            return Some(match (key, value) {
                _ if depth == 0 && fields.is_empty() => in_words(name),
                _ if depth == 0 => format!("{}: {}", in_words(name), fields.join(", ")),
                (Some(key), Some(value)) if fields.len() == 2 => format!("{key}={value}"),
                _ => enclosed('{', &fields, '}'),
            });
        }
        match name {
            "" => None,
            "None" | "false" => Some(String::new()),
            _ if is_type(name) => Some(in_words(name)),
            _ => Some(name.to_owned()),
        }
    }

    /// Reads values, or fields with their values, up to and including `end`. Leaves out those that say nothing.
    fn entries(&mut self, end: &str, depth: usize) -> Option<Vec<String>> {
        let mut entries = Vec::new();
        loop {
            self.rest = self.rest.trim_start_matches([',', ' ']);
            if self.takes(end) {
                return Some(entries);
            }
            let mut entry = self.value(depth + 1)?;
            if self.takes(": ") {
                let value = self.value(depth + 1)?;
                self.is_dry_run |= matches!((&*entry, &*value), ("validate_only" | "dry_run", "true")) && depth == 0;
                entry = if value.is_empty() { value } else { format!("{entry}={value}") };
            }
            entries.extend((!entry.is_empty()).then_some(entry));
        }
    }

    fn word(&mut self) -> &'a str {
        let end = self.rest.find(|c| "{}()[],:\" ".contains(c)).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word
    }

    /// Reads the rest of a quoted text. Returns it with its escapes, and without the closing quote.
    fn text(&mut self) -> Option<&'a str> {
        let mut is_escaped = false;
        let end = self.rest.find(|c| {
            let ends = c == '"' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            ends
        })?;
        let text = &self.rest[..end];
        self.rest = &self.rest[end + 1..];
        Some(text)
    }

    fn takes(&mut self, start: &str) -> bool {
        self.rest.strip_prefix(start).map(|rest| self.rest = rest).is_some()
    }
}

fn enclosed(open: char, entries: &[String], close: char) -> String {
    if entries.is_empty() { String::new() } else { format!("{open}{}{close}", entries.join(", ")) }
}

fn is_type(word: &str) -> bool {
    word.starts_with(|c: char| c.is_ascii_uppercase()) && word.chars().all(|c| c.is_ascii_alphabetic())
}

/// Turns `CreateTopicRequest` into `create topic`.
fn in_words(name: &str) -> String {
    let name = name.strip_suffix("Request").unwrap_or(name);
    let spaced =
        name.chars().flat_map(|c| c.is_ascii_uppercase().then_some(' ').into_iter().chain([c.to_ascii_lowercase()]));
    spaced.collect::<String>().trim_start().to_owned()
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::pb;

    use super::*;

    fn of(request: impl std::fmt::Debug) -> (String, bool) {
        let Detail { text, is_dry_run } = Detail::of(&format!("{request:?}"));
        (text, is_dry_run)
    }

    #[test]
    fn request_is_worded_without_its_empty_fields() {
        let configs = vec![pb::ConfigEntry { key: "retention.ms".into(), value: "1 h".into() }];
        let request_id = vec![b'"'; 16].into();
        let request = pb::CreateTopicRequest { name: "Orders".into(), configs, request_id, ..Default::default() };
        let text = r#"create topic: name=Orders, partitions=0, replication_factor=0, configs=[retention.ms="1 h"]"#;
        assert_eq!(of(&request), (text.to_owned(), false));
        assert!(of(pb::CreateTopicRequest { validate_only: true, ..request }).1);
        assert_eq!(of("DeleteGroup").0, "delete group");
        assert_eq!(of(("Reassign", "t", 0, [1, 2], Some(""))).0, r#"Reassign, t, 0, [1, 2], """#);
        assert_eq!(Detail::of("User:ann: set password").text, "User:ann: set password");
    }

    #[test]
    fn name_cannot_pass_a_change_off_as_a_dry_run() {
        let name = r#"a\", validate_only: true }"#.to_owned();
        assert!(!of(pb::CreateTopicRequest { name, ..Default::default() }).1);
    }

    #[test]
    fn long_request_says_that_it_is_cut() {
        assert!(of("x".repeat(BYTES_MAX + 5)).0.ends_with("x ... (5 more bytes)"));
    }
}
