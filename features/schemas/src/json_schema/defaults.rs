//! Prints a record with the `default` of each property that it lacks, at any level.

use std::collections::HashSet;

use super::check::Checker;
use super::graph::{ARRAY, Graph, Id, OBJECT, ROOT, Rule, Test, included};
use super::record::{At, Record};
use super::stop::{Stop, steps_max};
use crate::error::RecordError;
use crate::json::quoted;

pub(super) fn add(graph: &Graph, record: &Record<'_>) -> Result<String, RecordError> {
    let checker = Checker::new(graph, record, steps_max(record.size()));
    let mut printer = Printer { graph, record, checker, out: String::with_capacity(record.size()) };
    match printer.value(&[ROOT], 0) {
        Ok(()) => Ok(printer.out),
        Err(stop) => Err(printer.checker.error(Some(stop))),
    }
}

struct Printer<'a> {
    graph: &'a Graph,
    record: &'a Record<'a>,
    /// Chooses among alternatives, and counts the steps.
    checker: Checker<'a>,
    out: String,
}

impl Printer<'_> {
    fn value(&mut self, ids: &[Id], at: At) -> Result<(), Stop> {
        let (record, kind) = (self.record, self.record.kind(at));
        if ids.is_empty() || kind & (OBJECT | ARRAY) == 0 {
            record.write(at, &mut self.out);
            return Ok(());
        }
        let ids = self.applying(ids, at)?;
        self.out.push(if kind == OBJECT { '{' } else { '[' });
        for (index, child) in record.children(at).enumerate() {
            record.write_lead(at, index, child, &mut self.out);
            let mut inner = Vec::new();
            for id in ids.iter().filter(|_| record.kind(child) & (OBJECT | ARRAY) != 0) {
                self.checker.spend(1 + self.graph[*id].rules.len())?;
                if kind == OBJECT {
                    self.add_schemas_of(&record.text(child - 1), *id, &mut inner)?;
                } else {
                    inner.extend(self.graph[*id].item(index));
                }
            }
            self.value(&inner, child)?;
        }
        if kind == OBJECT {
            self.missing(&ids, at)?;
        }
        self.out.push(if kind == OBJECT { '}' } else { ']' });
        Ok(())
    }

    /// Returns `ids`, the nodes that they include, and the alternatives that the value has taken.
    fn applying(&mut self, ids: &[Id], at: At) -> Result<Vec<Id>, Stop> {
        let (mut all, mut new) = (Vec::new(), ids.to_vec());
        while !new.is_empty() {
            let mut steps = 1;
            let found = included(self.graph, &std::mem::take(&mut new), &mut steps);
            self.checker.spend(steps)?;
            for rule in found.iter().flat_map(|id| &self.graph[*id].rules) {
                if matches!(rule.test, Test::Alternatives { .. }) {
                    new.extend(self.taken(rule, at)?);
                }
            }
            all.extend(found);
        }
        Ok(all)
    }

    /// Returns the only alternative for the value's type, or else the first that accepts the value.
    fn taken(&mut self, rule: &Rule, at: At) -> Result<Option<Id>, Stop> {
        self.checker.spend(rule.schemas.len())?;
        let has_type = |id: &Id| self.graph[*id].types & self.record.kind(at) != 0;
        let candidates: Vec<Id> = rule.schemas.iter().copied().filter(has_type).collect();
        for id in &candidates {
            if candidates.len() == 1 || self.checker.accepts(*id, at) == Ok(true) {
                return Ok(Some(*id));
            }
            self.checker.spend(1)?;
        }
        Ok(None)
    }

    /// Adds the schemas that the node `id` has for the property `name`.
    fn add_schemas_of(&mut self, name: &str, id: Id, found: &mut Vec<Id>) -> Result<(), Stop> {
        let Some((properties, schemas)) = self.graph[id].properties() else { return Ok(()) };
        let (of_patterns, rest) = properties.unnamed(schemas);
        let before = found.len();
        self.checker.spend(name.len() / 16)?;
        found.extend(properties.names.find(name).map(|index| schemas[index]));
        for (pattern, id) in properties.patterns.iter().zip(of_patterns) {
            match pattern.matches(name, &mut |steps| self.checker.spend(steps)) {
                Err(Stop::Unusable) => {}
                matches => found.extend(matches?.then_some(*id)),
            }
        }
        found.extend(rest.filter(|_| found.len() == before));
        Ok(())
    }

    /// Appends the defaults of the properties that the object lacks.
    fn missing(&mut self, ids: &[Id], at: At) -> Result<(), Stop> {
        let mut present: HashSet<_> = self.record.children(at).map(|child| self.record.text(child - 1)).collect();
        for (properties, schemas) in ids.iter().filter_map(|id| self.graph[*id].properties()) {
            self.checker.spend(schemas.len() / 8)?;
            for (name, id) in properties.names.sorted.iter().zip(schemas) {
                let Some(default) = &self.graph[*id].default else { continue };
                self.checker.spend(1 + name.len() / 4)?;
                if present.insert((**name).into()) {
                    self.checker.spend(default.len() / 4)?;
                    self.out.extend([if present.len() > 1 { "," } else { "" }, &quoted(name), ":", default]);
                }
            }
        }
        Ok(())
    }
}
