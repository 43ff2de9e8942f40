//! Reads one file from text or from a descriptor, and finds the line and column of its mistakes.

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use flowstone_basics::text::unmarked;
use prost::Message as _;
use prost_reflect::prost_types::source_code_info::Location;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};

use super::descriptor::{Fault, File};
use super::{scan, validate};
use crate::dialect::MapSpelling;
use crate::error::SchemaError;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

const INVALID_IMPORT: &str = "the path of an import must be relative, as `shop/a.proto` is, and have no `.` or `..` as a part, no `//` and no `\\`";

/// The text of a file, and the location of each element in it. A descriptor has no locations.
pub(super) struct Source<'a> {
    text: &'a str,
    locations: Vec<Location>,
    pub(super) maps: MapSpelling,
}

impl<'a> Source<'a> {
    /// Parses text or a descriptor in base64. The type names in the result are not resolved yet.
    pub(super) fn read(text: &'a str) -> Result<(File, Self), SchemaError> {
        let text = unmarked(text);
        let mut source = Self { text, ..Self::none() };
        // Text is never taken for base64, because each of its statements has a `;` or a `{`.
        let is_base64 = !text.starts_with("//")
            && text.trim().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=\r\n".contains(&byte));
        let file = if is_base64 { from_base64(text) } else { from_parsed(&source.parse()?) };
        let mut file = file.map_err(|cause| {
            SchemaError::new(format!("this is not `.proto` text, nor a descriptor in base64: {cause}"))
        })?;
        validate::unlinked(&mut file).map_err(|fault| source.error(fault))?;
        Ok((file, source))
    }

    /// Returns the source of a built-in file.
    pub(super) fn none() -> Self {
        Self { text: "", locations: Vec::new(), maps: MapSpelling::Descriptor }
    }

    /// Returns an error at the innermost element that has a location.
    pub(super) fn error(&self, fault: Fault) -> SchemaError {
        let around = self.locations.iter().filter(|it| fault.path.starts_with(&it.path));
        match around.max_by_key(|it| it.path.len()).map(|it| it.span.as_slice()) {
            Some([line, column, ..]) => self.error_at(*line as usize, *column as usize, &fault.message),
            _ => SchemaError::new(fault.message),
        }
    }

    /// `line` and `column` start at 0, and `column` counts bytes.
    fn error_at(&self, line: usize, column: usize, message: &str) -> SchemaError {
        let line_start: usize = self.text.split_inclusive('\n').take(line).map(str::len).sum();
        SchemaError::at(self.text, line_start + column, message)
    }

    fn has_quote_at(&self, line: usize, column: usize) -> bool {
        matches!(self.text.split('\n').nth(line).and_then(|it| it.as_bytes().get(column)), Some(b'"' | b'\''))
    }

    fn parse(&mut self) -> Result<FileDescriptorProto, SchemaError> {
        scan::text(self.text)?;
        let parsed = protox::file::File::from_source("", self.text).map_err(|error| {
            // Only `Debug` has the position: `FILE:LINE:COLUMN: MESSAGE`.
            let debug = format!("{error:?}");
            let mut numbers = debug.split(':').skip(1).map(|it| it.parse::<usize>().ok()?.checked_sub(1));
            match (numbers.next().flatten(), numbers.next().flatten()) {
                // `protox` reports an invalid import path as an invalid group name. Only a path is in quotes.
                (Some(line), Some(column))
                    if error.to_string() == "invalid group name" && self.has_quote_at(line, column) =>
                {
                    self.error_at(line, column, INVALID_IMPORT)
                }
                (Some(line), Some(column)) => self.error_at(line, column, &error.to_string()),
                _ => SchemaError::at(self.text, self.text.len(), error),
            }
        })?;
        let mut parsed = FileDescriptorProto::from(parsed);
        self.locations = parsed.source_code_info.take().unwrap_or_default().location;
        self.maps = if has_short_map(&parsed.message_type) { MapSpelling::Short } else { MapSpelling::Entries };
        Ok(parsed)
    }
}

/// Returns whether the text has a `map<K, V>`. For those `protox` sets `map_entry`; a written option stays uninterpreted.
fn has_short_map(messages: &[DescriptorProto]) -> bool {
    messages
        .iter()
        .any(|it| it.options.as_ref().is_some_and(|options| options.map_entry()) || has_short_map(&it.nested_type))
}

pub(super) fn from_parsed(parsed: &FileDescriptorProto) -> Result<File, String> {
    File::decode(parsed.encode_to_vec().as_slice()).map_err(|error| error.to_string())
}

fn from_base64(text: &str) -> Result<File, String> {
    let bytes = BASE64.decode(text.split_whitespace().collect::<String>()).map_err(|error| error.to_string())?;
    scan::descriptor(&bytes)?;
    File::decode(bytes.as_slice()).map_err(|error| error.to_string())
}
