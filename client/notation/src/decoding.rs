//! A record together with the JSON of its key and value, where those name a schema.

use std::cell::OnceCell;

use flowstone_client::RecordRef;
use flowstone_registry::{Decoded, Decoder, Error, ErrorKind, Part};

use crate::RecordView;

/// Decodes each part of a record at most once, and only when it is asked for.
#[derive(Debug)]
pub struct Decoding<'a> {
    /// The record as it is stored.
    pub record: &'a RecordView<'a>,
    decoder: Option<&'a Decoder>,
    parts: [OnceCell<Option<Decoded>>; 2],
}

impl<'a> Decoding<'a> {
    /// `decoder` has loaded the schemas of the parts that will be asked for. Without it, nothing is decoded.
    #[inline]
    pub fn new(record: &'a RecordView<'a>, decoder: Option<&'a Decoder>) -> Self {
        Self { record, decoder: decoder.filter(|decoder| !decoder.is_empty()), parts: Default::default() }
    }

    /// Notes the schemas that these `parts` of a fetched record name.
    #[inline]
    pub fn note(decoder: &mut Decoder, record: RecordRef<'_>, parts: &[Part]) {
        for part in parts {
            let bytes = if *part == Part::Key { record.key_bytes() } else { record.value_bytes() };
            if let Some(named) = part.named(bytes, record.headers()) {
                decoder.note(named.in_topic(record.topic()));
            }
        }
    }

    /// Like [`Self::note`], for any record.
    pub fn note_view(decoder: &mut Decoder, record: &RecordView<'_>, parts: &[Part]) {
        let named = parts.iter().filter_map(|part| part.named(record.part(*part), record.headers.iter().copied()));
        named.for_each(|named| decoder.note(named.in_topic(record.topic)));
    }

    /// Returns `None` if the part names no schema.
    #[inline]
    pub fn get(&self, part: Part) -> Option<&Decoded> {
        let decoder = self.decoder?;
        let decode = || {
            let named = part.named(self.record.part(part), self.record.headers.iter().copied())?;
            Some(decoder.decode(named.in_topic(self.record.topic)))
        };
        self.parts[part as usize].get_or_init(decode).as_ref()
    }

    /// Returns the part's JSON, if it could be decoded.
    #[inline]
    pub fn json(&self, part: Part) -> Option<&str> {
        self.get(part)?.json.as_deref().ok()
    }

    /// Returns whether the part names a schema that exists or may exist, but could not be loaded. Bytes that name an
    /// unknown schema, or do not fit theirs, may be any binary data.
    pub fn is_withheld(&self, part: Part) -> bool {
        let error = self.get(part).and_then(|decoded| decoded.json.as_ref().err());
        error.is_some_and(|error| !matches!(error.kind(), ErrorKind::Unknown | ErrorKind::InvalidRecord))
    }

    /// Returns the failures of the parts that were asked for.
    pub fn failures(&self) -> impl Iterator<Item = (Part, &Error)> {
        let failure = |part: Part| Some((part, self.parts[part as usize].get()?.as_ref()?.json.as_ref().err()?));
        Part::ALL.into_iter().filter_map(failure)
    }

    /// Returns the record with JSON in place of those of `parts` that could be decoded.
    pub fn readable(&self, parts: &[Part]) -> RecordView<'_> {
        let json = |part| parts.contains(&part).then(|| self.json(part)).flatten().map(str::as_bytes);
        let [key, value] = Part::ALL.map(|part| json(part).or(self.record.part(part)));
        RecordView { key, value, ..self.record.clone() }
    }
}
