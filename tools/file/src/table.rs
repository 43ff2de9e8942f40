//! Reads values of the expected types from a TOML table, and notes each mistake with its line.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use flowstone_basics::text::printable;
use flowstone_coordination::config::units::did_you_mean;
use toml_edit::{Item, Key, TableLike, Value};

/// Maximum number of mistakes that are reported.
const MISTAKES_MAX: usize = 50;
/// Maximum length of a key that a message repeats, in characters.
const KEY_CHARS_MAX: usize = 60;

/// A function that checks a value, and returns what it means or why it is wrong.
type Parse<'p, T> = &'p dyn Fn(&str) -> Result<T, String>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mistake {
    /// Number of the line, from 1; `None` for the file as a whole.
    pub(crate) line: Option<usize>,
    pub(crate) message: String,
}

/// The mistakes found so far in a file's text.
pub(crate) struct Mistakes<'a> {
    text: &'a str,
    found: RefCell<Vec<Mistake>>,
}

impl<'a> Mistakes<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self { text, found: RefCell::default() }
    }

    pub(crate) fn into_sorted(self) -> Vec<Mistake> {
        let mut found = self.found.into_inner();
        found.sort_by_key(|mistake| mistake.line.unwrap_or(usize::MAX));
        found
    }

    fn note(&self, span: Option<Range<usize>>, message: String) {
        let mut found = self.found.borrow_mut();
        if found.len() < MISTAKES_MAX {
            let message = printable(&message);
            found.push(Mistake { line: span.map(|span| line_at(self.text.as_bytes(), span.start)), message });
        }
    }
}

/// Returns the number of the line that has the byte `at`.
pub(crate) fn line_at(text: &[u8], at: usize) -> usize {
    1 + text.iter().take(at).filter(|byte| **byte == b'\n').count()
}

/// Returns the message for a key of the top level that follows a header such as `[to]`, and so belongs to that table.
pub fn misplaced(key: &str) -> String {
    format!("`{key}` does not belong in this table; move it above the first line in square brackets")
}

/// A table of the file. Its getters return `None` if the key is absent, or after they have noted a mistake.
pub struct Table<'a> {
    /// The table's name with a dot, such as `from.`; empty for the top level.
    path: String,
    span: Option<Range<usize>>,
    items: &'a dyn TableLike,
    folder: &'a Path,
    mistakes: &'a Mistakes<'a>,
}

impl<'a> Table<'a> {
    pub(crate) fn top(items: &'a dyn TableLike, folder: &'a Path, mistakes: &'a Mistakes<'a>) -> Self {
        Self { path: String::new(), span: None, items, folder, mistakes }
    }

    /// Returns the folder of the file, to which its paths are relative.
    pub fn folder(&self) -> &'a Path {
        self.folder
    }

    /// Returns whether the table has `key`, with any value.
    pub fn has(&self, key: &str) -> bool {
        self.items.contains_key(key)
    }

    /// Returns whether `key` is `true`. Notes no mistake.
    pub fn is_true(&self, key: &str) -> bool {
        self.items.get(key).and_then(Item::as_bool) == Some(true)
    }

    /// Returns whether `key` is a table.
    pub fn is_table(&self, key: &str) -> bool {
        self.items.get(key).is_some_and(Item::is_table_like)
    }

    /// Returns whether `key` is `[]`.
    pub fn is_empty_list(&self, key: &str) -> bool {
        self.items.get(key).and_then(Item::as_array).is_some_and(|list| list.is_empty())
    }

    /// Notes a mistake in the line of `key`, or else in the table's first line.
    pub fn note(&self, key: &str, message: impl Into<String>) {
        self.mistakes.note(self.span_of(key), message.into());
    }

    /// Notes each key that is not `known`. `outer` are the keys of the top level.
    pub fn allow(&self, known: &[&str], outer: &[&str]) {
        for (key, _) in self.items.iter().filter(|(key, _)| !known.contains(key)) {
            let shown: String = key.chars().take(KEY_CHARS_MAX).collect();
            let hint = match did_you_mean(&shown.to_ascii_lowercase(), known.iter().copied()) {
                _ if outer.contains(&key) => misplaced(key),
                _ if key == "password" => "put the password into a file, and name that in `password_file`".to_owned(),
                Some(near) => format!("did you mean `{near}`?"),
                None => format!("the keys here are {}", known.join(", ")),
            };
            self.note(key, format!("unknown key `{}{shown}`; {hint}", self.path));
        }
    }

    /// Notes a mistake if `key` is absent. `example` is a whole line.
    pub fn require(&self, key: &str, example: &str) {
        if !self.has(key) {
            self.note(key, format!("`{}{key}` is missing; add it, as in `{example}`", self.path));
        }
    }

    /// Returns an inner table.
    pub fn table(&self, key: &str) -> Option<Table<'a>> {
        let Some(items) = self.items.get(key)?.as_table_like() else {
            return self.wrong(key, format!("write a table, as in `{key} = {{ KEY = \"VALUE\" }}`"));
        };
        Some(Table { path: format!("{}{key}.", self.path), span: self.span_of(key), items, ..*self })
    }

    /// Reads `true` or `false`.
    pub fn flag(&self, key: &str) -> Option<bool> {
        self.items.get(key)?.as_bool().or_else(|| self.wrong(key, "write true or false, without quotes".to_owned()))
    }

    /// Parses a value in quotes.
    pub fn text<T>(&self, key: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        let parsed = self.items.get(key)?.as_str().ok_or_else(|| "write one text in quotes".to_owned()).and_then(parse);
        parsed.map_or_else(|why| self.wrong(key, why), Some)
    }

    /// Reads one of the words of `choices`, in any case.
    pub fn choice<T: Copy>(&self, key: &str, choices: &[(&str, T)]) -> Option<T> {
        self.text(key, |text| match choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text.trim())) {
            Some((_, chosen)) => Ok(*chosen),
            None => {
                let words = Vec::from_iter(choices.iter().map(|(word, _)| format!("\"{word}\"")));
                Err(format!("write {}", words.join(" or ")))
            }
        })
    }

    /// Parses a value that may be written with or without quotes.
    pub fn scalar<T>(&self, key: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        let text = self.items.get(key)?.as_value().and_then(plain).ok_or_else(|| "write one value".to_owned());
        text.and_then(|text| parse(&text)).map_or_else(|why| self.wrong(key, why), Some)
    }

    /// Parses each text of a list. A single text counts as a list of one.
    pub fn list<T>(&self, key: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<Vec<T>> {
        match self.items.get(key)?.as_value() {
            Some(Value::Array(values)) => self.each(key, values.iter().collect(), &parse),
            Some(value) => self.each(key, vec![value], &parse),
            None => self.wrong(key, "write a list, as in [\"a\", \"b\"]".to_owned()),
        }
    }

    /// Returns all keys with their checked values. `retention.ms` is one key, with or without quotes around it.
    pub fn settings(&self, check: fn(&str, &str) -> Result<String, String>) -> BTreeMap<String, String> {
        let mut settings = BTreeMap::new();
        self.collect("", check, &mut settings);
        settings
    }

    fn collect(
        &self,
        path: &str,
        check: fn(&str, &str) -> Result<String, String>,
        into: &mut BTreeMap<String, String>,
    ) {
        for (key, item) in self.items.iter() {
            let name = format!("{path}{key}");
            if let Some(inner) = item.as_table_like().filter(|inner| !inner.is_empty()).and_then(|_| self.table(key)) {
                inner.collect(&format!("{name}."), check, into);
                continue;
            }
            let value = match item.as_value() {
                Some(Value::Array(values)) => values.iter().map(plain).collect::<Option<Vec<_>>>().map(|v| v.join(",")),
                value => value.and_then(plain),
            };
            match check(&name, &value.unwrap_or_default()) {
                Ok(_) if into.contains_key(&name) => self.note(key, format!("`{name}` is set twice; remove one")),
                Ok(value) => drop(into.insert(name, value)),
                Err(why) => self.note(key, why),
            }
        }
    }

    fn each<T>(&self, key: &str, values: Vec<&Value>, parse: Parse<'_, T>) -> Option<Vec<T>> {
        let mut parsed = Vec::new();
        for value in &values {
            match value.as_str().ok_or_else(|| "write texts in quotes, as in [\"a\", \"b\"]".to_owned()).and_then(parse)
            {
                Ok(item) => parsed.push(item),
                Err(why) => self.mistakes.note(value.span(), format!("`{}{key}`: {why}", self.path)),
            }
        }
        (parsed.len() == values.len()).then_some(parsed)
    }

    /// Notes that the value of `key` is wrong, and returns `None`.
    pub fn wrong<T>(&self, key: &str, why: String) -> Option<T> {
        self.note(key, format!("`{}{key}`: {why}", self.path));
        None
    }

    fn span_of(&self, key: &str) -> Option<Range<usize>> {
        self.items.key(key).and_then(Key::span).or_else(|| self.span.clone())
    }
}

/// Returns a value as text; `None` for a list or a table.
fn plain(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.value().clone()),
        Value::Integer(number) => Some(number.value().to_string()),
        Value::Float(number) => Some(number.value().to_string()),
        Value::Boolean(flag) => Some(flag.value().to_string()),
        Value::Datetime(time) => Some(time.value().to_string()),
        Value::Array(_) | Value::InlineTable(_) => None,
    }
}
