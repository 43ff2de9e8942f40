//! Decodes the records that a command prints or filters, and reports those that it cannot decode.

use crate::failure::{Exit, Failure, Outcome};
use crate::output::counted;
use crate::output::record_form::Form;
use crate::output::stdio::say;
use flowstone_client::{ConsumerRecord, RecordBatch};
use flowstone_notation::{Decoding, Filter, RecordView, record_json};
use flowstone_registry::{Decoder, ErrorKind, Part, Registry};

/// Number of records that get a warning of their own.
const WARNINGS_MAX: u64 = 10;

/// The schemas of the current batch.
#[derive(Debug)]
pub(crate) struct Schemas {
    pub(crate) decoder: Decoder,
    /// The parts that are printed as JSON. There are none without `--decode`.
    printed: Vec<Part>,
    /// The parts that are printed or filtered.
    needed: Vec<Part>,
}

/// Counts the records that could not be decoded.
#[derive(Debug, Default)]
pub(crate) struct Undecoded {
    printed: u64,
    left_out: u64,
    is_denied: bool,
    has_met_unknown_fields: bool,
    has_met_two_readings: bool,
}

impl Schemas {
    /// `form` is given with `--decode`.
    pub(crate) fn new(registry: Registry, form: Option<&Form>, filter: Option<&Filter>) -> Self {
        let printed: Vec<_> =
            Part::ALL.into_iter().filter(|part| form.is_some_and(|form| form.prints(*part))).collect();
        let filtered = filter.map(Filter::parts).unwrap_or_default();
        let needed = Part::ALL.into_iter().filter(|part| printed.contains(part) || filtered.contains(part)).collect();
        Self { decoder: Decoder::new(registry), printed, needed }
    }

    /// Notes the schemas of the next batch. Returns whether `decoder` has to load any.
    pub(crate) fn note(&mut self, batch: &RecordBatch) -> bool {
        self.decoder.clear();
        if !self.needed.is_empty() {
            batch.into_iter().for_each(|record| Decoding::note(&mut self.decoder, record, &self.needed));
        }
        self.decoder.needs_loading()
    }

    /// Loads the schemas of these records. Fails if the registry cannot be reached.
    pub(crate) async fn load_for(&mut self, records: &[ConsumerRecord]) -> Outcome {
        self.decoder.clear();
        records.iter().for_each(|record| Decoding::note_view(&mut self.decoder, &record.into(), &self.needed));
        Ok(self.decoder.load().await?)
    }

    /// Appends a record to `out`. With `--decode`, a part that cannot be decoded is printed as it is stored.
    pub(crate) fn render(&self, form: &Form, decoding: &Decoding<'_>, undecoded: &mut Undecoded, out: &mut Vec<u8>) {
        let readable = decoding.readable(&self.printed);
        match form {
            Form::Json if !self.printed.is_empty() => record_json::write_decoded(decoding, out),
            _ => form.render(readable.value, || readable, out),
        }
        let is_partial = |part: &&Part| decoding.get(**part).is_some_and(|decoded| decoded.has_unknown_fields);
        if let Some(part) = self.printed.iter().find(is_partial)
            && !std::mem::replace(&mut undecoded.has_met_unknown_fields, true)
        {
            say(format_args!(
                "warning: {} has fields that its schema does not describe, and its JSON leaves them out; for an exact \
                 copy, leave out --decode (not repeated for further records)",
                place(decoding.record, *part)
            ));
        }
        for part in &self.printed {
            if let Some(decoded) = decoding.get(*part)
                && let (Some(name), Some(other)) = (&decoded.record_name, &decoded.other_record_name)
                && !std::mem::replace(&mut undecoded.has_met_two_readings, true)
            {
                say(format_args!(
                    "warning: {} is shown as a {name}, but it may be a {other} if Java or Go wrote it; declare such \
                     messages at the top level of the schema (not repeated for further records)",
                    place(decoding.record, *part)
                ));
            }
        }
        let Some((part, error)) = decoding.failures().find(|(part, _)| self.printed.contains(part)) else { return };
        undecoded.printed += 1;
        undecoded.is_denied |= error.kind() == ErrorKind::Denied;
        if undecoded.printed <= WARNINGS_MAX {
            let more = if undecoded.printed == WARNINGS_MAX { " (not repeated for further records)" } else { "" };
            say(format_args!("warning: {} is not decoded: {error}{more}", place(decoding.record, part)));
        }
    }
}

impl Undecoded {
    /// Counts a record that a filter has left out because its schema could not be loaded. Returns whether it is one.
    pub(crate) fn leave_out(&mut self, decoding: &Decoding<'_>) -> bool {
        let Some((part, error)) = decoding.failures().find(|(part, _)| decoding.is_withheld(*part)) else {
            return false;
        };
        self.left_out += 1;
        self.is_denied |= error.kind() == ErrorKind::Denied;
        if self.left_out == 1 {
            let first = place(decoding.record, part);
            say(format_args!("warning: --filter leaves out records whose schema it lacks, first {first}: {error}"));
        }
        true
    }

    /// Fails if there was such a record.
    pub(crate) fn outcome(&self) -> Outcome {
        let counts = [(self.printed, "printed as stored"), (self.left_out, "left out by --filter")];
        let said = counts.into_iter().filter(|(count, _)| *count > 0);
        let said: Vec<_> = said.map(|(count, fate)| format!("{} {fate}", counted(count, "record"))).collect();
        if said.is_empty() {
            return Ok(());
        }
        let exit = if self.is_denied { Exit::Denied } else { Exit::Failed };
        Err(Failure::new(exit, format!("not all records could be decoded: {}", said.join(", "))))
    }
}

fn place(record: &RecordView<'_>, part: Part) -> String {
    format!("the {} of {}/{} at {}", part.as_str(), record.topic, record.partition, record.offset)
}
