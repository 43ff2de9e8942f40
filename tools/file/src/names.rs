//! Lists of names and patterns that select topics or groups.

use std::fmt;

use flowstone_notation::name_pattern;
use flowstone_protocol::TopicName;
use regex::Regex;

/// Names and patterns, as `flowstone consume` takes them. A pattern must match a whole name.
#[derive(Clone, Debug, Default)]
pub struct Names {
    items: Vec<Item>,
    /// What these match is not selected.
    excluded: Vec<Item>,
}

/// A name, or a pattern with its compiled form.
#[derive(Clone, Debug)]
pub struct Item {
    text: String,
    pattern: Option<Regex>,
}

impl Item {
    fn matches(&self, name: &str) -> bool {
        self.pattern.as_ref().map_or(self.text == name, |pattern| pattern.is_match(name))
    }
}

impl Names {
    /// Parses names and patterns.
    ///
    /// # Errors
    /// A message for the user if an item is empty or is an invalid pattern.
    pub fn parse(items: &[String]) -> Result<Names, String> {
        items.iter().map(|text| item(text)).collect::<Result<_, _>>().map(Names::from_items)
    }

    /// Selects every name.
    pub fn all() -> Names {
        Names::from_items(vec![item(".*").expect("a valid pattern")])
    }

    /// Selects what any of `items` matches.
    pub fn from_items(items: Vec<Item>) -> Names {
        Names { items, excluded: Vec::new() }
    }

    /// Leaves out what any of `excluded` matches.
    #[must_use]
    pub fn without(self, excluded: Vec<Item>) -> Names {
        Names { excluded, ..self }
    }

    /// Returns whether any item selects `name`, and none excludes it.
    pub fn matches(&self, name: &str) -> bool {
        self.items.iter().any(|item| item.matches(name)) && !self.excluded.iter().any(|item| item.matches(name))
    }

    /// Returns whether an item is exactly `name`, and not a pattern.
    pub fn spells_out(&self, name: &str) -> bool {
        self.items.iter().any(|item| item.text == name)
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns the items that select none of `names`.
    pub fn unmatched(&self, names: &[&str]) -> Vec<&str> {
        unmatched(&self.items, names)
    }

    /// Returns the exclusions that match none of `names`.
    pub fn unmatched_exclusions(&self, names: &[&str]) -> Vec<&str> {
        unmatched(&self.excluded, names)
    }
}

fn unmatched<'a>(items: &'a [Item], names: &[&str]) -> Vec<&'a str> {
    let unmatched = items.iter().filter(|item| !names.iter().any(|name| item.matches(name)));
    unmatched.map(|item| item.text.as_str()).collect()
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.items.iter().map(|item| item.text.as_str()).collect::<Vec<_>>().join(", "))
    }
}

/// Parses a name or a pattern.
pub fn item(text: &str) -> Result<Item, String> {
    if text.is_empty() {
        return Err("a name is empty".to_owned());
    }
    Ok(Item { text: text.to_owned(), pattern: name_pattern::parse(text)? })
}

/// Parses an item that selects topics. Refuses one that can never match.
pub fn topic(text: &str) -> Result<Item, String> {
    let item = item(text)?;
    // A comma is valid in a pattern's `{1,3}`.
    if text.contains(char::is_whitespace) || (text.contains(',') && !text.contains('{')) {
        return Err(format!("no topic can match `{text}`; put each name in its own quotes, as in [\"a\", \"b.*\"]"));
    }
    if item.pattern.is_none() {
        TopicName::new(text).map_err(|why| format!("`{text}` is not a topic's name: {why}"))?;
    }
    Ok(item)
}
