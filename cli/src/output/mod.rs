//! Prints a command's result in one of five formats. The result goes to stdout, everything else to stderr.

pub(crate) mod decoded;
pub(crate) mod full_disks;
pub(crate) mod moves;
pub(crate) mod new_file;
pub(crate) mod pager;
pub(crate) mod record_form;
pub(crate) mod status;
pub(crate) mod stdio;
pub(crate) mod template;
pub(crate) mod usage;
pub(crate) mod wrap;
mod yaml;

use crate::failure::{Failure, Outcome};
use clap::ValueEnum;
pub(crate) use flowstone_basics::shell;
use flowstone_basics::text::printable;
use serde::Serialize;
use std::io::{self, Write};

/// Output format of a command, chosen with `-o`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A table for people to read; later releases may add columns.
    #[default]
    Table,
    /// A table with more columns.
    Wide,
    /// For programs; lists are arrays. Later releases may add fields, but never change a field's meaning.
    Json,
    /// The same fields as json, in YAML.
    Yaml,
    /// Only names, one per line.
    Name,
}

/// A value that can be printed in every format of `-o`.
pub(crate) trait Shown: Serialize {
    /// Renders the value for `-o table`, or for `-o wide` if `wide` is true.
    fn table(&self, wide: bool) -> String;
    /// Renders the value for `-o name`, which prints names only.
    fn name(&self) -> String;
}

/// Prints a value to stdout in this format.
pub(crate) fn print(format: Format, shown: &impl Shown) -> Outcome {
    let json = || serde_json::to_string_pretty(shown).map_err(|error| Failure::failed(format!("json: {error}")));
    let text = match format {
        Format::Table => shown.table(false),
        Format::Wide => shown.table(true),
        Format::Json => json()?,
        Format::Yaml => yaml::from_json(&json()?).map_err(|error| Failure::failed(format!("yaml: {error}")))?,
        Format::Name => shown.name(),
    };
    print_text(&text)
}

/// Prints `text` with one line end, or nothing if it is empty.
fn print_text(text: &str) -> Outcome {
    status::clear();
    let mut out = io::stdout().lock();
    let text = text.trim_end_matches('\n');
    let written = if text.is_empty() { Ok(()) } else { writeln!(out, "{text}") };
    written.and_then(|()| out.flush()).map_err(Failure::from_stdout)
}

/// Prints the result of a command that changed something. Prints nothing for `-o table`, where the command's message on
/// stderr is enough.
pub(crate) fn print_done(format: Format, done: &impl Shown) -> Outcome {
    if format == Format::Table { Ok(()) } else { print(format, done) }
}

/// Output of a command that reports only an object's name and the action, such as `deleted`.
#[derive(Debug, Serialize)]
pub(crate) struct Done {
    /// Name of the topic, group or profile that was changed.
    name: String,
    /// What was done, as a participle such as `deleted`. In a dry run, what would be done.
    result: &'static str,
    /// Whether nothing was changed because it was a dry run.
    dry_run: bool,
}

impl Done {
    /// Describes what was done to the object `name`. `result` is a word such as `deleted`.
    pub(crate) fn new(name: &str, result: &'static str, dry_run: bool) -> Self {
        Done { name: name.to_owned(), result, dry_run }
    }
}

impl Row for Done {
    const HEADINGS: &'static [&'static str] = &["NAME", "RESULT", "DRY-RUN"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        vec![self.name.clone(), self.result.to_owned(), self.dry_run.to_string()]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

/// Command output that is a single value if the user gave one name, and a list for several names or a pattern.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum OneOrMore<T> {
    One(T),
    More(Vec<T>),
}

impl<T: Shown> Shown for OneOrMore<T> {
    fn table(&self, wide: bool) -> String {
        match self {
            OneOrMore::One(one) => one.table(wide),
            OneOrMore::More(more) => more.iter().map(|one| one.table(wide)).collect::<Vec<_>>().join("\n"),
        }
    }

    fn name(&self) -> String {
        match self {
            OneOrMore::One(one) => one.name(),
            OneOrMore::More(more) => more.iter().map(Shown::name).collect::<Vec<_>>().join("\n"),
        }
    }
}

/// A value that is printed as one row of a table.
pub(crate) trait Row: Serialize {
    /// Column headings. `-o wide` shows all columns, and `-o table` shows only the first `Self::NARROW` columns.
    const HEADINGS: &'static [&'static str];
    /// Number of leading columns that `-o table` shows. The rest appear only with `-o wide`.
    const NARROW: usize;
    /// Returns the row's cells, one for each heading.
    fn cells(&self) -> Vec<String>;
    /// Returns the name that `-o name` prints for this row.
    fn name(&self) -> String;
}

/// A list of rows. In JSON it is an array.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct List<T>(pub(crate) Vec<T>);

impl<T: Row> Shown for List<T> {
    fn table(&self, wide: bool) -> String {
        table_of(&self.0, wide)
    }

    fn name(&self) -> String {
        self.0.iter().map(Row::name).collect::<Vec<_>>().join("\n")
    }
}

/// Formats rows as a table with headings. Without rows, returns only the headings.
pub(crate) fn table_of<T: Row>(rows: &[T], wide: bool) -> String {
    let columns = if wide { T::HEADINGS.len() } else { T::NARROW };
    let headings = T::HEADINGS[..columns].iter().map(|heading| (*heading).to_owned()).collect();
    let cells = rows.iter().map(|row| row.cells().into_iter().take(columns).collect());
    aligned(&std::iter::once(headings).chain(cells).collect::<Vec<_>>())
}

/// Formats names and values, one pair on each line.
pub(crate) fn pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, String)>) -> String {
    aligned(&pairs.into_iter().map(|(name, value)| vec![format!("{name}:"), value]).collect::<Vec<_>>())
}

/// Formats a list of `(name, value)` pairs, one per line, and below it the two tables `first` and `second`.
pub(crate) fn pairs_and_tables<'a, A: Row, B: Row>(
    of_all: impl IntoIterator<Item = (&'a str, String)>,
    (first, second): (&[A], &[B]),
    wide: bool,
) -> String {
    format!("{}\n{}\n{}", pairs(of_all), table_of(first, wide), table_of(second, wide))
}

/// Aligns columns with two spaces between them. There is no other decoration, because users also process tables with
/// `awk`.
pub(crate) fn aligned(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.push_str(cell);
            line.extend(std::iter::repeat_n(' ', width - cell.chars().count() + 2));
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Prints one line of plain text to stdout, regardless of the output format.
pub(crate) fn print_line(line: &str) -> Outcome {
    status::clear();
    let mut out = io::stdout().lock();
    writeln!(out, "{line}").and_then(|()| out.flush()).map_err(Failure::from_stdout)
}

/// Prints bytes to stdout as they are.
pub(crate) fn print_bytes(bytes: &[u8]) -> Outcome {
    status::clear();
    let mut out = io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(Failure::from_stdout)
}

/// Joins ids with commas. Returns `-` if the list is empty.
pub(crate) fn numbers(ids: &[i32]) -> String {
    if ids.is_empty() { "-".to_owned() } else { ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",") }
}

/// Joins names with commas. Returns `-` if the list is empty.
pub(crate) fn words(names: &[String]) -> String {
    if names.is_empty() { "-".to_owned() } else { names.join(",") }
}

/// Formats a number with its noun, such as `1 topic` or `3 topics`.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats the id of a broker. Returns `none` if there is no id.
pub(crate) fn or_none(id: Option<i32>) -> String {
    id.map_or_else(|| "none".to_owned(), |id| id.to_string())
}

/// Formats a number of bytes with binary units, such as `3.5 MiB`.
pub(crate) fn bytes(count: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = count as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{count} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Topic {
        name: &'static str,
        partitions: i32,
        id: &'static str,
    }
    impl Row for Topic {
        const HEADINGS: &'static [&'static str] = &["NAME", "PARTITIONS", "ID"];
        const NARROW: usize = 2;
        fn cells(&self) -> Vec<String> {
            vec![self.name.to_owned(), self.partitions.to_string(), self.id.to_owned()]
        }
        fn name(&self) -> String {
            self.name.to_owned()
        }
    }

    #[test]
    fn list_is_table_names_or_json_array() {
        let list =
            List(vec![Topic { name: "a", partitions: 12, id: "x" }, Topic { name: "long", partitions: 1, id: "y" }]);
        assert_eq!(list.table(false), "NAME  PARTITIONS\na     12\nlong  1\n");
        assert_eq!(list.table(true), "NAME  PARTITIONS  ID\na     12          x\nlong  1           y\n");
        assert_eq!(list.name(), "a\nlong");
        assert_eq!(serde_json::to_string(&list).expect("json").chars().next(), Some('['));
        assert_eq!(
            yaml::from_json(&serde_json::to_string(&List(Vec::<Topic>::new())).expect("json")).expect("yaml").trim(),
            "[]"
        );
        assert_eq!(List(Vec::<Topic>::new()).table(false), "NAME  PARTITIONS\n");
    }

    #[test]
    fn result_of_change_is_json_list() {
        let done = List(vec![Done::new("orders", "deleted", true)]);
        let json = serde_json::to_string(&done).expect("json");
        assert_eq!(json, r#"[{"name":"orders","result":"deleted","dry_run":true}]"#);
        assert_eq!(done.name(), "orders");
    }

    #[test]
    fn one_name_gives_an_object_and_several_a_list() {
        let topics = |names: &[&'static str]| -> Vec<List<Topic>> {
            names.iter().map(|name| List(vec![Topic { name, partitions: 1, id: "x" }])).collect()
        };
        let one = OneOrMore::One(topics(&["a"]).remove(0));
        let more = OneOrMore::More(topics(&["a", "b"]));
        assert!(serde_json::to_value(&one).expect("json")[0]["name"] == "a");
        assert!(serde_json::to_value(&more).expect("json")[1][0]["name"] == "b");
        assert_eq!(more.table(false), "NAME  PARTITIONS\na     1\n\nNAME  PARTITIONS\nb     1\n");
        assert_eq!(more.name(), "a\nb");
    }

    #[test]
    fn bytes_have_binary_units() {
        for (count, text) in [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (5 << 30, "5.0 GiB")] {
            assert_eq!(bytes(count), text);
        }
    }
}
