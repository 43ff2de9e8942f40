//! Turns the bytes of a file into TOML, and reads its values together with their lines.

use crate::command_line::spelling;
use crate::input::text::Text;
use std::io::Read;
use toml_edit::{Document, Item, TableLike, Value};

/// What is wrong with a file, and where.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mistake {
    /// Number of the line, from 1; `None` if the mistake concerns the whole file.
    pub(super) line: Option<usize>,
    pub(super) what: String,
}

/// The parser takes up to some hundred bytes for each line, key, table and element of a list, however short that is.
const PARTS_MAX: usize = 2_000_000;

/// A parsed file.
pub(super) struct Parsed {
    document: Document<String>,
    /// Position of each line's first byte.
    line_starts: Vec<usize>,
}

impl Parsed {
    /// Parses TOML in UTF-8 or UTF-16, with any line ends.
    pub(super) fn of(bytes: &[u8]) -> Result<Parsed, Mistake> {
        let mut plain = Vec::new();
        let read = Text::begin(bytes, Some(bytes)).and_then(|(mut text, _)| text.read_to_end(&mut plain));
        // Each part has one of these characters. Those inside strings count too, which costs a real file little.
        if plain.iter().filter(|byte| b"\n,=.[{".contains(byte)).nth(PARTS_MAX).is_some() {
            let what = format!("the file has more than {PARTS_MAX} lines, keys and values; split it");
            return Err(Mistake { line: None, what });
        }
        let line_starts: Vec<usize> =
            std::iter::once(0).chain(memchr::memchr_iter(b'\n', &plain).map(|at| at + 1)).collect();
        let line = |at: usize| line_starts.partition_point(|start| *start <= at);
        let not_text =
            |at| Mistake { line: Some(line(at)), what: "this is not UTF-8; save the file as UTF-8".to_owned() };
        if let Some(at) = memchr::memchr(0, &plain).or(read.err().map(|_| plain.len())) {
            return Err(not_text(at));
        }
        let text = String::from_utf8(plain).map_err(|error| not_text(error.utf8_error().valid_up_to()))?;
        match Document::parse(text.clone()) {
            Ok(document) => Ok(Parsed { document, line_starts }),
            Err(error) => {
                let line = error.span().map(|span| line(span.start));
                let shown = line.and_then(|line| text.lines().nth(line - 1)).unwrap_or_default().trim();
                let shown: String = shown.chars().take(80).collect();
                // Text that was copied from a web page has spaces that look like any other.
                let shown = shown.replace('\u{a0}', "<no-break space>");
                let shown = if shown.is_empty() { "the file".to_owned() } else { format!("`{shown}`") };
                Err(Mistake { line, what: format!("{shown} is not valid TOML: {}", error.message().trim()) })
            }
        }
    }

    pub(super) fn root(&self) -> Node<'_> {
        Node { key: "", line: 1, content: Content::Table(self.document.as_table()), line_starts: &self.line_starts }
    }
}

/// A key of the file with its value, or one element of a key's list.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    pub(super) key: &'a str,
    pub(super) line: usize,
    content: Content<'a>,
    line_starts: &'a [usize],
}

#[derive(Clone, Copy)]
enum Content<'a> {
    Table(&'a dyn TableLike),
    Tables(&'a toml_edit::ArrayOfTables),
    Value(&'a Value),
}

impl<'a> Node<'a> {
    pub(super) fn mistake(&self, what: impl Into<String>) -> Mistake {
        Mistake { line: Some(self.line), what: what.into() }
    }

    fn inner(&self, key: &'a str, span: Option<std::ops::Range<usize>>, content: Content<'a>) -> Node<'a> {
        let line = span.map_or(self.line, |span| self.line_starts.partition_point(|start| *start <= span.start));
        Node { key, line, content, line_starts: self.line_starts }
    }

    /// Returns the keys of a table, in the order of the file.
    pub(super) fn entries(&self) -> Result<Vec<Node<'a>>, Mistake> {
        let table: &'a dyn TableLike = match self.content {
            Content::Table(table) => table,
            Content::Value(Value::InlineTable(table)) => table,
            _ => {
                return Err(
                    self.mistake(format!("`{}` must be a table; `flowstone apply --help` has an example", self.key))
                );
            }
        };
        let entries = table.iter().filter_map(|(key, item)| {
            let content = match item {
                Item::None => return None,
                Item::Value(value) => Content::Value(value),
                Item::Table(table) => Content::Table(table),
                Item::ArrayOfTables(tables) => Content::Tables(tables),
            };
            Some(self.inner(key, table.key(key).and_then(toml_edit::Key::span), content))
        });
        Ok(entries.collect())
    }

    /// Returns the elements of a list. Any other value counts as a list of one.
    pub(super) fn elements(&self) -> Vec<Node<'a>> {
        match self.content {
            Content::Tables(tables) => {
                tables.iter().map(|it| self.inner(self.key, it.span(), Content::Table(it))).collect()
            }
            Content::Value(Value::Array(values)) => {
                values.iter().map(|it| self.inner(self.key, it.span(), Content::Value(it))).collect()
            }
            _ => vec![*self],
        }
    }

    /// Converts a string, a number or a truth value with `parse`, which gets it as text.
    pub(super) fn parse<T>(&self, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Mistake> {
        let text = match self.content {
            Content::Value(Value::String(text)) => text.value().clone(),
            Content::Value(Value::Integer(number)) => number.value().to_string(),
            Content::Value(Value::Float(number)) => number.value().to_string(),
            Content::Value(Value::Boolean(truth)) => truth.value().to_string(),
            _ => return Err(self.mistake(format!("`{}` needs one text or number here{}", self.key, self.dot_hint()))),
        };
        parse(&text).map_err(|why| self.mistake(format!("{} = `{text}`: {why}", self.key)))
    }

    /// Converts the key with `parse`.
    pub(super) fn parse_key<T>(&self, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Mistake> {
        parse(self.key).map_err(|why| self.mistake(format!("`{}`: {why}", self.key)))
    }

    /// Returns the position of the key in `known`. Ignores case, and takes `_` for `-`.
    pub(super) fn among(&self, known: &[&str]) -> Result<usize, Mistake> {
        let key = self.key.to_ascii_lowercase().replace('_', "-");
        known.iter().position(|known| *known == key).ok_or_else(|| {
            let hint = match spelling::closest(&key, known.iter().copied()) {
                Some(near) => format!("did you mean `{near}`?"),
                None => format!("known here are {}{}", known.join(", "), self.dot_hint()),
            };
            self.mistake(format!("unknown key `{}`; {hint}", self.key))
        })
    }

    /// Returns the value of each key of `known` in a table. Fails if a key is unknown, or there twice in any spelling.
    pub(super) fn fields<const N: usize>(&self, known: [&str; N]) -> Result<[Option<Node<'a>>; N], Mistake> {
        let mut fields = [None; N];
        for entry in self.entries()? {
            if let Some(first) = fields[entry.among(&known)?].replace(entry) {
                return Err(entry.twice(entry.key, first.line));
            }
        }
        Ok(fields)
    }

    /// Returns the mistake of naming `what` here, although the line `first` names it too.
    pub(super) fn twice(&self, what: &str, first: usize) -> Mistake {
        self.mistake(format!("`{what}` is also on line {first}; keep one"))
    }

    /// Returns a hint for a table that may be the rest of a name with a dot.
    fn dot_hint(&self) -> &'static str {
        if self.entries().is_ok() { "; put a name with a dot in quotes, as in [topics.\"orders.eu\"]" } else { "" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_too_many_values_is_refused_before_it_is_parsed() {
        let unclosed = format!("a = [{}", "1,".repeat(PARTS_MAX));
        let mistake = Parsed::of(unclosed.as_bytes()).err().expect("refused");
        assert!(mistake.what.contains("split it"), "{}", mistake.what);
    }
}
