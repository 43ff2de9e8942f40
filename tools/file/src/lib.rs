//! Reads the TOML file of a tool, such as the copier or a pipe.
//!
//! Reading uses no network. It reports all mistakes at once, each with its line. Paths are relative to the file.

#![forbid(unsafe_code)]

pub mod names;
pub mod paths;
mod table;
mod text;

use std::fmt;
use std::path::{Path, PathBuf};

use table::{Mistake, Mistakes};
pub use table::{Table, misplaced};

/// All mistakes in a file. It prints one in each line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileError {
    path: PathBuf,
    mistakes: Vec<Mistake>,
}

/// Reads the file at `path`, and passes it to [`parse`]. Blocks the thread.
pub fn read<T>(path: &Path, from_table: fn(&Table<'_>) -> Option<T>) -> Result<T, FileError> {
    let text = text::read(path).map_err(|mistake| FileError { path: path.to_owned(), mistakes: vec![mistake] })?;
    parse(&text, path, from_table)
}

/// Parses `text` as the content of the file at `path`. `from_table` gets the top level, and may return `None` only after
/// it has noted a mistake.
pub fn parse<T>(text: &str, path: &Path, from_table: fn(&Table<'_>) -> Option<T>) -> Result<T, FileError> {
    let fail = |mistakes| FileError { path: path.to_owned(), mistakes };
    let document = text::parse(text).map_err(|mistake| fail(vec![mistake]))?;
    let mistakes = Mistakes::new(document.raw());
    let mut folder = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    folder.pop();
    let file = from_table(&Table::top(document.as_table(), &folder, &mistakes));
    let mistakes = mistakes.into_sorted();
    file.filter(|_| mistakes.is_empty()).ok_or_else(|| fail(mistakes))
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        let lines = self.mistakes.iter().map(|Mistake { line, message }| match line {
            Some(line) => format!("{path}, line {line}: {message}"),
            None => format!("{path}: {message}"),
        });
        f.write_str(&lines.collect::<Vec<_>>().join("\n"))
    }
}

impl std::error::Error for FileError {}
