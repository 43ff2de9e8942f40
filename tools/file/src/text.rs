//! Turns a file into a TOML document, however an editor has saved it.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use toml_edit::Document;

use crate::table::{Mistake, line_at};

const BYTES_MAX: usize = 1 << 20;

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark.
pub(crate) fn read(path: &Path) -> Result<String, Mistake> {
    let whole = |message| Mistake { line: None, message };
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| whole(format!("cannot read the file: {error}")))?;
    if bytes.len() > BYTES_MAX {
        return Err(whole("the file is larger than 1 MiB, the limit; is it the right file?".to_owned()));
    }
    let text = flowstone_basics::text::decode(&bytes)
        .map_err(|error| Mistake { line: Some(error.line), message: "this is not UTF-8; save it as UTF-8".into() })?;
    Ok(text.into_owned())
}

/// Parses TOML with any line ends. A mistake never quotes the line, because that may contain a password.
pub(crate) fn parse(text: &str) -> Result<Document<String>, Mistake> {
    let text = flowstone_basics::text::unmarked(text).replace("\r\n", "\n").replace('\r', "\n");
    Document::parse(text.clone()).map_err(|error| {
        let line = error.span().map(|span| line_at(text.as_bytes(), span.start));
        let written = line.and_then(|line| text.lines().nth(line - 1)).unwrap_or_default();
        let written = written.split('#').next().unwrap_or_default();
        let hint = if written.starts_with("```") {
            "; remove the lines with backticks"
        } else if written.contains(['“', '”', '„', '‘', '’']) {
            "; replace the curly quotes by straight ones"
        } else if written.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
            "; replace the non-breaking spaces by plain ones"
        } else if written.contains('\\') {
            "; put text with a backslash in single quotes"
        } else if written.contains(':') && !written.contains(['=', '"']) {
            "; write `key = value`, and not `key: value`"
        } else {
            ""
        };
        Mistake { line, message: format!("this is not valid TOML: {}{hint}", error.message().replace('\n', "; ")) }
    })
}
