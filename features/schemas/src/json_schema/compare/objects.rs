//! Compares the properties of objects: open ones, closed ones, and those that limit their other properties.
//!
//! The lenient policy compares only what both schemas describe. It passes a property that only one of them names, and
//! an object that becomes closed or gets its first schema for other properties. `required` is compared as always.

use super::Comparison;
use crate::json_schema::graph::{Id, Names, Properties, Rule, Test};
use crate::json_schema::pattern::Pattern;
use crate::json_schema::stop::Stop;
use crate::json_schema::wording::{Conflict, property};

/// The properties of a node, and their schemas.
type Object<'a> = (&'a Properties, &'a [Id]);

impl<'a> Comparison<'a> {
    /// Returns whether the writer guarantees the `names` that `test` of the reader's node `id` requires.
    pub(super) fn has_required(
        &mut self,
        id: Id,
        test: &Test,
        names: &Names,
        when: Option<&str>,
        given: &[&Rule],
    ) -> bool {
        let own = if when.is_none() { self.reader[id].properties() } else { None };
        self.all(names.sorted.len(), &mut |this, index| {
            let name = &*names.sorted[index];
            this.steps += given.len() / 4 + name.len() / 64;
            let requires = |rule: &&Rule| {
                matches!(&rule.test, Test::Required { names, when: other }
                    if (other.is_none() || other.as_deref() == when) && names.find(name).is_some())
            };
            let schema = own.and_then(|(properties, schemas)| Some(schemas[properties.names.find(name)?]));
            if given.iter().any(requires) || schema.is_some_and(|id| this.reader[id].default.is_some()) {
                true
            } else if when.is_some() {
                this.refuse(&Conflict::Stricter(test))
            } else {
                this.inside(&|path| property(path, name), &mut |this| this.refuse(&Conflict::Required))
            }
        })
    }

    pub(super) fn reads_properties(
        &mut self,
        rule: &'a Rule,
        ours: &'a Properties,
        given: &[&'a Rule],
        is_lenient: bool,
    ) -> bool {
        let object = |rule: &&'a Rule| match &rule.test {
            Test::Properties(properties) => Some((properties, &*rule.schemas)),
            _ => None,
        };
        let theirs: Vec<Object<'a>> = given.iter().filter_map(object).collect();
        let only_theirs =
            theirs.iter().flat_map(|it| &it.0.names.sorted).filter(|name| ours.names.find(name).is_none());
        let names: Vec<&str> = ours.names.sorted.iter().chain(only_theirs).map(|name| &**name).collect();
        self.steps += names.len() / 4;
        let ours = (ours, &*rule.schemas);
        let is_in_both =
            |name: &str| ours.0.names.find(name).is_some() && theirs.iter().any(|it| it.0.names.find(name).is_some());
        self.steps += if is_lenient { names.len() * theirs.len() / 4 } else { 0 };
        self.all(names.len() + 1, &mut |this, index| match names.get(index) {
            Some(name) if is_lenient && !is_in_both(name) => true,
            Some(name) => this.inside(&|path| property(path, name), &mut |this| this.reads_named(name, ours, &theirs)),
            None => this.reads_unnamed(ours, &theirs, is_lenient),
        })
    }

    fn reads_named(&mut self, name: &str, ours: Object<'a>, theirs: &[Object<'a>]) -> bool {
        let wanted = self.schemas_of(name, ours, &|pattern| schema_of_pattern(theirs, pattern).is_none(), true);
        let given: Vec<Id> = theirs.iter().flat_map(|it| self.schemas_of(name, *it, &|_| false, false)).collect();
        let names_it = |object: &Object<'_>| object.0.names.find(name).is_some();
        let conflict = if !theirs.iter().any(names_it) && given.iter().all(|id| self.writer[*id].rules.is_empty()) {
            Some(Conflict::OpenWriter)
        } else if !names_it(&ours) && wanted.iter().any(|id| self.reader[*id].types == 0) {
            Some(Conflict::ClosedReader)
        } else {
            None
        };
        let mut reads = |this: &mut Self| this.all(wanted.len(), &mut |this, at| this.reads_all(wanted[at], &given));
        match conflict {
            Some(conflict) => self.attempt(&mut reads) || self.refuse(&conflict),
            None => reads(self),
        }
    }

    /// Returns the schemas that apply to the property `name`. For a pattern that cannot be run, `assume` decides whether
    /// the pattern's schema applies, and `assume_rest` whether `additionalProperties` still does.
    fn schemas_of(
        &mut self,
        name: &str,
        (properties, schemas): Object<'_>,
        assume: &dyn Fn(&Pattern) -> bool,
        assume_rest: bool,
    ) -> Vec<Id> {
        let (of_patterns, rest) = properties.unnamed(schemas);
        let mut found: Vec<Id> = properties.names.find(name).map(|index| schemas[index]).into_iter().collect();
        let mut is_other = found.is_empty();
        self.steps += 1 + name.len() / 64;
        for (pattern, id) in properties.patterns.iter().zip(of_patterns) {
            let mut spend = |steps: usize| {
                self.steps = self.steps.saturating_add(steps.min(u32::MAX as usize));
                if self.is_exhausted() { Err(Stop::Steps) } else { Ok(()) }
            };
            let matches = pattern.matches(name, &mut spend).ok();
            if self.is_exhausted() {
                break;
            }
            found.extend(matches.unwrap_or_else(|| assume(pattern)).then_some(*id));
            is_other &= !matches.unwrap_or(!assume_rest);
        }
        found.extend(rest.filter(|_| is_other));
        found
    }

    /// Compares the schemas of the properties that neither side names.
    fn reads_unnamed(&mut self, ours: Object<'a>, theirs: &[Object<'a>], is_lenient: bool) -> bool {
        let (of_patterns, rest) = ours.0.unnamed(ours.1);
        let their_rests: Vec<Id> =
            theirs.iter().filter_map(|(properties, schemas)| properties.unnamed(schemas).1).collect();
        // The name in a reason, the reader's schema, and the writer's.
        let mut pairs: Vec<(String, Id, Vec<Id>)> = Vec::new();
        let their_patterns = theirs.iter().map(|it| it.0.patterns.len()).sum::<usize>();
        self.steps += (their_patterns + theirs.len()) * (of_patterns.len() + 1) / 16;
        if self.is_exhausted() {
            return false;
        }
        for (pattern, id) in ours.0.patterns.iter().zip(of_patterns) {
            let given = schema_of_pattern(theirs, pattern).map_or_else(|| their_rests.clone(), |id| vec![id]);
            pairs.push((format!("/{}/", pattern.source), *id, given));
        }
        if let Some(rest) = rest {
            for (properties, schemas) in theirs {
                let patterns = properties.patterns.iter().zip(properties.unnamed(schemas).0);
                let removed = patterns.filter(|(pattern, _)| !ours.0.patterns.contains(pattern));
                pairs.extend(removed.map(|(pattern, id)| (format!("/{}/", pattern.source), rest, vec![*id])));
            }
            pairs.push(("*".to_owned(), rest, their_rests));
        }
        self.all(pairs.len(), &mut |this, index| {
            let (name, wanted, given) = &pairs[index];
            let mut reads = |this: &mut Self| this.reads_all(*wanted, given);
            let is_closed = this.reader[*wanted].types == 0;
            if is_lenient && (is_closed || given.iter().all(|id| this.writer[*id].rules.is_empty())) {
                true
            } else if name == "*" && is_closed {
                this.attempt(&mut reads) || this.refuse(&Conflict::Closed)
            } else {
                this.inside(&|path| property(path, name), &mut reads)
            }
        })
    }
}

fn schema_of_pattern(objects: &[Object<'_>], pattern: &Pattern) -> Option<Id> {
    objects.iter().find_map(|(properties, schemas)| {
        Some(properties.unnamed(schemas).0[properties.patterns.iter().position(|it| **it == *pattern)?])
    })
}
