//! Tells why one schema cannot read the records of another, or would misread them.

use std::collections::HashMap;

use super::Avro;
use super::fault::{brief, some_of};
use super::types::{Enum, FieldDefault, Record, Type, TypeId, Types};
use crate::dialect::Newer;
use crate::limits::{COMPARISON_STEPS_MAX, REASONS_MAX};

/// Maximum length of a path. Names let types nest deeper than their text does.
const PATH_MAX: usize = 2_000;
/// Number of steps at the end of a path that a reason shows.
const PATH_SHOWN_MAX: usize = 16;

/// What a comparison looks at.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Compared {
    /// The verdicts are those of Java's `SchemaCompatibility`, which ignores logical types.
    Types,
    /// Also the scales of decimals, and the kinds and units of times. Avro's libraries do not convert those.
    Meanings,
}

pub(super) fn cannot_read(reader: &Avro, writer: &Avro, newer: Newer, compared: Compared) -> Vec<String> {
    let mut comparison = Comparison {
        readers: &reader.types,
        writers: &writer.types,
        newer,
        compared,
        verdicts: HashMap::new(),
        path: Vec::new(),
        reasons: Vec::new(),
        steps_left: COMPARISON_STEPS_MAX,
    };
    match comparison.reads(reader.root, writer.root) {
        Ok(_) => comparison.reasons,
        Err(TooComplex) => vec![format!(
            "the schemas are too complex to compare in {COMPARISON_STEPS_MAX} steps and {PATH_MAX} levels; simplify \
             them, or set the compatibility to NONE"
        )],
    }
}

struct TooComplex;

/// Whether the reader can read the writer. After `false`, there is at least one reason.
type Verdict = Result<bool, TooComplex>;

struct Comparison<'a> {
    readers: &'a Types,
    writers: &'a Types,
    newer: Newer,
    compared: Compared,
    /// Verdicts on named types, by reader and writer. A pair counts as compatible while it is being compared.
    verdicts: HashMap<(TypeId, TypeId), bool>,
    /// Names of fields; `None` for the items of an array or map.
    path: Vec<Option<&'a str>>,
    reasons: Vec<String>,
    steps_left: usize,
}

impl<'a> Comparison<'a> {
    fn reads(&mut self, reader_id: TypeId, writer_id: TypeId) -> Verdict {
        self.spend(1)?;
        let (reader, writer) = (&self.readers[reader_id], &self.writers[writer_id]);
        match (reader, writer) {
            (_, Type::Union(union)) => {
                let one = [reader_id];
                let choices = if let Type::Union(choices) = reader { &choices.branches[..] } else { &one };
                let mut reads_all = true;
                for branch in &union.branches {
                    reads_all &= self.any_reads(choices, *branch)?;
                }
                Ok(reads_all)
            }
            (Type::Union(union), _) => self.any_reads(&union.branches, writer_id),
            _ if !reader.matches(writer) => Ok(self.refuse_type(reader, writer)),
            _ if self.compared == Compared::Meanings && !reader.means_the_same(writer) => {
                Ok(self.refuse_meaning(reader, writer))
            }
            (Type::Array(reader), Type::Array(writer)) | (Type::Map(reader), Type::Map(writer)) => {
                self.reads_at(None, *reader, *writer)
            }
            _ if reader.name().is_none() => Ok(true),
            _ => self.reads_named(reader_id, writer_id),
        }
    }

    fn reads_at(&mut self, step: Option<&'a str>, reader: TypeId, writer: TypeId) -> Verdict {
        if self.path.len() == PATH_MAX {
            return Err(TooComplex);
        }
        self.path.push(step);
        let verdict = self.reads(reader, writer);
        self.path.pop();
        verdict
    }

    /// Returns whether one of `choices` reads the writer. None of them is a union.
    fn any_reads(&mut self, choices: &[TypeId], writer_id: TypeId) -> Verdict {
        let (writer, reasons_before) = (&self.writers[writer_id], self.reasons.len());
        if self.compared == Compared::Meanings && writer.name().is_none() {
            // A library takes the branch of the same type, or else the first that matches. It tries no other one.
            let readers = self.readers;
            let same = choices.iter().find(|choice| readers[**choice].label() == writer.label());
            if let Some(choice) = same.or_else(|| choices.iter().find(|choice| readers[**choice].matches(writer))) {
                return self.reads(*choice, writer_id);
            }
        }
        let mut has_matched = false;
        for choice in choices {
            self.spend(1)?;
            if self.readers[*choice].matches(writer) {
                has_matched = true;
                if self.reads(*choice, writer_id)? {
                    self.reasons.truncate(reasons_before);
                    return Ok(true);
                }
            }
        }
        Ok(!has_matched
            && self.refuse(None, &|newer| {
                let branch = writer.describe();
                let alias = if writer.name().is_some() { ", or make its name an alias of the new type" } else { "" };
                match newer {
                    Newer::Reader => format!("can no longer be {branch}; keep that in a union{alias}"),
                    Newer::Writer => format!("can now be {branch}, unlike before; add a new field for that instead"),
                }
            }))
    }

    fn reads_named(&mut self, reader_id: TypeId, writer_id: TypeId) -> Verdict {
        let (reader, writer) = (&self.readers[reader_id], &self.writers[writer_id]);
        if let Some(&verdict) = self.verdicts.get(&(reader_id, writer_id)) {
            // The reasons are given once, unless a union has dropped them because another branch fitted.
            if !verdict && self.reasons.is_empty() {
                self.refuse(None, &|_| {
                    format!("is {}, which has changed too much; keep it as it was", reader.describe())
                });
            }
            return Ok(verdict);
        }
        self.verdicts.insert((reader_id, writer_id), true);
        let verdict = match (reader, writer) {
            (Type::Record(reader), Type::Record(writer)) => self.reads_fields(reader, writer)?,
            (Type::Enum(reader), Type::Enum(writer)) => self.reads_symbols(reader, writer)?,
            (Type::Fixed(reader), Type::Fixed(writer)) if reader.size != writer.size => self.refuse(None, &|newer| {
                let (old, new) = old_and_new(newer, reader.size, writer.size);
                format!("changes from {old} to {new} bytes; keep the size, or add a new field instead")
            }),
            _ => true,
        };
        self.verdicts.insert((reader_id, writer_id), verdict);
        Ok(verdict)
    }

    fn reads_fields(&mut self, reader: &'a Record, writer: &Record) -> Verdict {
        let mut reads_all = true;
        for (index, field) in reader.fields.iter().enumerate() {
            self.spend(1 + field.aliases.len())?;
            let (name, mut sources) = (Some(&reader.field_names[index]), reader.sources(index, writer));
            reads_all &= match (sources.next(), sources.next()) {
                (Some(source), None) => self.reads_at(name, field.id, writer.fields[source].id)?,
                (Some(first), Some(second)) => self.refuse(name, &|newer| {
                    let both = some_of(&[&writer.field_names[first], &writer.field_names[second]]);
                    match newer {
                        Newer::Reader => format!("matches two old fields ({both}); remove an alias"),
                        Newer::Writer => format!("has an alias, and so matches two new fields ({both}); rename one"),
                    }
                }),
                _ if !matches!(field.default, FieldDefault::Missing) => true,
                _ => self.refuse(name, &|newer| match newer {
                    Newer::Reader => "is new and has no default; add one".to_owned(),
                    Newer::Writer => {
                        "is removed and had no default; keep it, or first register a version with a default".to_owned()
                    }
                }),
            };
        }
        Ok(reads_all)
    }

    fn reads_symbols(&mut self, reader: &Enum, writer: &Enum) -> Verdict {
        if reader.default.is_some() {
            return Ok(true);
        }
        self.spend(writer.symbols.list().len())?;
        let unknown: Vec<_> = writer.symbols.list().iter().filter(|it| reader.symbols.position(it).is_none()).collect();
        Ok(unknown.is_empty()
            || self.refuse(None, &|newer| match newer {
                Newer::Reader => format!("loses {}; keep all symbols, or give the enum a default", some_of(&unknown)),
                Newer::Writer => format!(
                    "gains {}, and the enum had no default; first register a version with a default",
                    some_of(&unknown)
                ),
            }))
    }

    fn refuse_type(&mut self, reader: &Type, writer: &Type) -> bool {
        self.refuse(None, &|newer| {
            let (old, new) = old_and_new(newer, reader, writer);
            let remedy = match (old.keyword() == new.keyword(), newer) {
                (true, Newer::Reader) => format!("keep the name, or add the alias `{}`", brief(old.label())),
                (true, Newer::Writer) => "keep the name".to_owned(),
                (false, _) => "keep the type, or add a new field instead".to_owned(),
            };
            format!("changes from {} to {}; {remedy}", old.describe(), new.describe())
        })
    }

    fn refuse_meaning(&mut self, reader: &Type, writer: &Type) -> bool {
        self.refuse(None, &|newer| {
            let (old, new) = old_and_new(newer, reader.describe_meaning(), writer.describe_meaning());
            format!(
                "changes from {old} to {new}, so its values would be misread; keep that, or add a new field instead"
            )
        })
    }

    /// Adds a reason about the present path, or about its `field`. Returns `false`.
    fn refuse(&mut self, field: Option<&str>, predicate: &dyn Fn(Newer) -> String) -> bool {
        if self.reasons.len() < REASONS_MAX {
            let hidden = self.path.len().saturating_sub(PATH_SHOWN_MAX);
            let mut path = String::from(if hidden > 0 { "…" } else { "" });
            for step in self.path[hidden..].iter().copied().chain(field.map(Some)) {
                path.push_str(if step.is_none() {
                    "[]"
                } else if path.is_empty() {
                    ""
                } else {
                    "."
                });
                path.push_str(&step.map(brief).unwrap_or_default());
            }
            let subject = if path.is_empty() { "the schema".to_owned() } else { format!("`{path}`") };
            self.reasons.push(format!("{subject} {}", predicate(self.newer)));
        }
        false
    }

    fn spend(&mut self, steps: usize) -> Result<(), TooComplex> {
        self.steps_left = self.steps_left.checked_sub(steps).ok_or(TooComplex)?;
        Ok(())
    }
}

fn old_and_new<T>(newer: Newer, reader: T, writer: T) -> (T, T) {
    if newer == Newer::Reader { (writer, reader) } else { (reader, writer) }
}
