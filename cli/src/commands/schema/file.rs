//! Reads a schema from a file, however an editor has saved it, and finds the schemas that it imports.

use super::version;
use crate::failure::{Failure, Outcome};
use crate::input::text::Text;
use crate::output::shell::quoted;
use crate::output::stdio::say;
use clap::{Args, ValueEnum};
use flowstone_client::ErrorCode;
use flowstone_client::schemas::{Format, GetVersion, LATEST, Reference, Schemas, Source};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// Largest schema, in bytes of UTF-8.
const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// Folders of the `.proto` files that the registry has built in.
pub(super) const BUILT_IN: [&str; 3] = ["google/protobuf/", "google/type/", "confluent/"];

#[derive(Args, Debug)]
pub(super) struct FileArgs {
    /// The schema; - is stdin
    file: PathBuf,
    /// Its language [default: by the extension: .avsc, .proto or .json]
    #[arg(long, alias = "type", ignore_case = true)]
    format: Option<FormatName>,
    /// A schema that it uses: a type's full name, an import's path or a $ref. An import in a .proto file needs none if a
    /// subject has its path as name
    #[arg(long = "reference", value_name = "NAME=SUBJECT[:VERSION]", value_parser = reference)]
    references: Vec<Reference>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FormatName {
    Avro,
    #[value(alias = "proto")]
    Protobuf,
    #[value(alias = "json-schema")]
    Json,
}

impl FileArgs {
    pub(super) fn of(file: PathBuf) -> Self {
        Self { file, format: None, references: Vec::new() }
    }

    /// Returns the file's name for messages.
    pub(super) fn name(&self) -> String {
        if self.file == Path::new("-") { "stdin".to_owned() } else { self.file.display().to_string() }
    }

    pub(super) fn read(&self) -> Outcome<Source> {
        let mut bytes = Vec::new();
        // UTF-16 with CRLF is up to four times as large.
        let mut read = |input: &mut dyn Read| input.take(4 * SCHEMA_BYTES_MAX as u64 + 8).read_to_end(&mut bytes);
        let read = match self.file == Path::new("-") {
            true => read(&mut io::stdin()),
            false => std::fs::File::open(&self.file).and_then(|mut file| read(&mut file)),
        };
        let unusable = |why: &dyn std::fmt::Display| Failure::usage(format!("cannot read {}: {why}", self.name()));
        read.map_err(|error| unusable(&error))?;
        let text = text_of(&bytes).map_err(|why| unusable(&why))?;
        let format = match self.format {
            Some(FormatName::Avro) => Some(Format::Avro),
            Some(FormatName::Protobuf) => Some(Format::Protobuf),
            Some(FormatName::Json) => Some(Format::Json),
            None => format_of(&self.file, &text),
        };
        let format = format.ok_or_else(|| {
            unusable(&"its name does not end in .avsc, .proto or .json; add --format avro, protobuf or json")
        })?;
        if format == Format::Json && text.contains("\"prefixItems\"") && !text.contains("\"$schema\"") {
            say(format_args!(
                "warning: {} has no `$schema`, so it counts as draft 7, which ignores `prefixItems`; add \
                 \"$schema\": \"https://json-schema.org/draft/2020-12/schema\"",
                self.name()
            ));
        }
        Ok(self.references.iter().cloned().fold(Source::new(format, text), Source::reference))
    }
}

/// Adds a reference for each import of a `.proto` file that has none: the latest version of the subject with that name.
pub(super) async fn with_imports(mut source: Source, schemas: &Schemas) -> Outcome<Source> {
    let paths = if source.format == Format::Protobuf { imports(&source.text) } else { Vec::new() };
    let mut missing = String::new();
    for path in paths.into_iter().filter(|path| !BUILT_IN.iter().any(|folder| path.starts_with(folder))) {
        if source.references.iter().any(|it| it.name == path) {
            continue;
        }
        match schemas.get_version(GetVersion::new(&path, LATEST)).await {
            Ok(found) => {
                let number = found.version.version;
                say(format_args!("note: the import {path} is version {number} of the subject with that name"));
                source.references.push(Reference::new(&path, &path, number));
            }
            Err(error) if error.code() == ErrorCode::UnknownSubject => {
                missing.push_str(&format!("\n  flowstone schema create {0} {0}", quoted(&path)));
            }
            Err(error) => return Err(Failure::from(error).context(format_args!("import {}", path.escape_debug()))),
        }
    }
    match missing.is_empty() {
        true => Ok(source),
        false => Err(Failure::usage(format!(
            "the schema imports files that no subject has; name their subjects with --reference PATH=SUBJECT, or register \
             them first:{missing}"
        ))),
    }
}

/// Returns the text of a file in UTF-8 or UTF-16, with `\n` for any line end.
fn text_of(bytes: &[u8]) -> Result<String, String> {
    if bytes.starts_with(b"Obj\x01") {
        return Err("it has Avro records, not a schema; name the .avsc file".to_owned());
    }
    let mut plain = Vec::new();
    let read = Text::begin(bytes, None::<&[u8]>).and_then(|(mut text, _)| text.read_to_end(&mut plain));
    let too_large = || "a schema has at most 1 MiB; split it, and join the parts with --reference".to_owned();
    if bytes.len() > 4 * SCHEMA_BYTES_MAX {
        return Err(too_large());
    }
    let invalid = std::str::from_utf8(&plain).err().map(|error| error.valid_up_to());
    if let Some(at) = memchr::memchr(0, &plain).or(invalid).or(read.err().map(|_| plain.len())) {
        let line = memchr::memchr_iter(b'\n', &plain[..at]).count() + 1;
        return Err(format!("line {line} is not UTF-8; save the file as UTF-8"));
    }
    let text = String::from_utf8_lossy(&plain).replace("\r\n", "\n").replace('\r', "\n");
    match text.len() {
        _ if text.trim().is_empty() => Err("it is empty".to_owned()),
        ..=SCHEMA_BYTES_MAX => Ok(text),
        _ => Err(too_large()),
    }
}

fn format_of(path: &Path, text: &str) -> Option<Format> {
    // Avro's schemas are often saved as .json. JSON Schema has no such types.
    let is_avro = |json: serde_json::Value| matches!(json["type"].as_str(), Some("record" | "enum" | "fixed"));
    match path.extension()?.to_str()?.to_ascii_lowercase().as_str() {
        "avsc" | "avro" => Some(Format::Avro),
        "proto" => Some(Format::Protobuf),
        "json" if serde_json::from_str(text).is_ok_and(is_avro) => Some(Format::Avro),
        "json" => Some(Format::Json),
        _ => None,
    }
}

/// Returns the paths that a `.proto` file imports. The registry parses the file, and reports its mistakes.
pub(super) fn imports(text: &str) -> Vec<String> {
    let (mut paths, mut is_import, mut rest) = (Vec::new(), false, text.trim_start());
    let is_of_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    while let Some(first) = rest.chars().next() {
        let after = |from: usize, end: &str| rest[from..].find(end).map_or(rest.len(), |at| from + at + end.len());
        let length = match first {
            '/' if rest.starts_with("//") => after(2, "\n"),
            '/' if rest.starts_with("/*") => after(2, "*/"),
            '"' | '\'' => {
                let mut is_escaped = false;
                let is_end = |&(_, c): &(usize, char)| {
                    let was_escaped = is_escaped;
                    is_escaped = c == '\\' && !was_escaped;
                    c == first && !was_escaped
                };
                let Some((end, _)) = rest.char_indices().skip(1).find(is_end) else { break };
                paths.extend(std::mem::take(&mut is_import).then(|| rest[1..end].to_owned()));
                end + 1
            }
            _ => {
                let length = rest.find(|c| !is_of_word(c)).unwrap_or(rest.len()).max(first.len_utf8());
                is_import = matches!((is_import, &rest[..length]), (_, "import") | (true, "public" | "weak"));
                length
            }
        };
        rest = rest[length..].trim_start();
    }
    paths
}

fn reference(text: &str) -> Result<Reference, String> {
    // A URL in a `$ref` may have `=`.
    let parts = text.rsplit_once('=').filter(|(name, target)| !name.is_empty() && !target.is_empty());
    let (name, target) = parts.ok_or("write NAME=SUBJECT:VERSION, as in com.shop.Money=money:2")?;
    Ok(match target.rsplit_once(':') {
        Some((subject, number)) => Reference::new(name, subject, version(number)?),
        None => Reference::new(name, target, LATEST),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_basics::random::Random;

    const PROTO: &str = "syntax = \"proto3\"; // import \"line.proto\";\n/* import \"block.proto\"; */ import \"a.proto\";\n\
                         import /* ü */ public 'b/c.proto';option x = \"\\\" import \\\\\"; message M { string import = 1 \
                         [json_name = \"no\"]; }\n";

    #[test]
    fn file_is_the_same_text_however_it_was_saved() {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for text in [PROTO.replace('\n', "\r\n"), PROTO.replace('\n', "\r"), PROTO.to_owned()] {
            let marked = format!("\u{feff}{text}");
            for bytes in
                [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into(), text.into()]
            {
                assert_eq!(text_of(&bytes).as_deref(), Ok(PROTO));
            }
        }
        for (bytes, says) in [
            (&b"{\n\"gr\xfc\xdfe\""[..], "line 2 is not UTF-8"),
            (b"{\0}\0", "line 1 is not UTF-8"),
            (b"\xff\xfe\0\0{\0\0\0", "not UTF-8"),
            (b"\xef\xbb\xbf\r\n", "empty"),
            (b"Obj\x01\x04", "Avro records"),
            (&vec![b'x'; SCHEMA_BYTES_MAX + 1], "1 MiB"),
        ] {
            assert!(text_of(bytes).unwrap_err().contains(says), "{says}");
        }
    }

    #[test]
    fn imports_are_found_outside_comments_and_strings() {
        assert_eq!(imports(PROTO), ["a.proto", "b/c.proto"]);
        let (mut random, letters) = (Random::from_seed(1), Vec::from_iter(PROTO.chars()));
        for _ in 0..1000 {
            let damaged: String = letters.iter().filter(|_| random.below(8) > 0).collect();
            assert!(imports(&damaged).iter().all(|path| damaged.contains(path)), "{damaged}");
        }
    }

    #[test]
    fn reference_has_a_name_a_subject_and_perhaps_a_version() {
        assert_eq!(reference("http://h/a?b=c=money:2"), Ok(Reference::new("http://h/a?b=c", "money", 2)));
        assert_eq!(reference("a.proto=money"), Ok(Reference::new("a.proto", "money", LATEST)));
        for bad in ["money:2", "=money", "a=", "a=money:0", "a=money:two"] {
            assert!(reference(bad).is_err(), "{bad}");
        }
    }
}
