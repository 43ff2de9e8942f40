//! Decides for each rule of a reader whether the writer's rules imply it.

use super::{Comparison, Written};
use crate::json_schema::check::is_within;
use crate::json_schema::graph::{ARRAY, BOOLEAN, FRACTION, Id, NULL, NUMBER, OBJECT, Rule, STRING, Test};
use crate::json_schema::number::Number;
use crate::json_schema::wording::{Conflict, short};

impl<'a> Comparison<'a> {
    /// Returns whether the values pass each rule of the reader's node `id`. Their types are known to fit.
    pub(super) fn keeps_rules(&mut self, id: Id, written: &Written) -> bool {
        let (rules, given) = (&self.reader[id].rules, self.rules(written));
        self.all(rules.len(), &mut |this, index| {
            this.steps += given.len() / 4;
            rules[index].test.applies_to() & written.types == 0 || this.keeps(id, &rules[index], written, &given)
        })
    }

    /// Returns whether the writer's values pass one rule of the reader's node `id`. `given` are the rules of `written`.
    fn keeps(&mut self, id: Id, rule: &'a Rule, written: &Written, given: &[&'a Rule]) -> bool {
        let (test, schemas) = (&rule.test, &rule.schemas);
        let is_kept = match test {
            Test::Type(_) => true,
            Test::All => return self.all(schemas.len(), &mut |this, index| this.reads(schemas[index], written)),
            Test::Alternatives { .. } => return self.has_alternatives(rule, written),
            Test::Items { prefix } => return self.reads_items(id, *prefix, written, given),
            Test::Properties(properties) => {
                // While the writer has alternatives left, a property that seems new may be declared in one of them.
                let is_lenient = self.is_lenient && !self.is_swapped && written.choices.is_empty();
                return self.reads_properties(rule, properties, given, is_lenient);
            }
            Test::Required { names, when } => return self.has_required(id, test, names, when.as_deref(), given),
            Test::If | Test::Unevaluated(_) => {
                return self.attempt(&mut |this| this.keeps_nested(rule, written, given))
                    || self.refuse(&Conflict::Unjudged(test));
            }
            _ if schemas.is_empty() => given.iter().any(|it| {
                self.steps += it.test.size().min(test.size()) / 16;
                implies(&it.test, test)
                    || (written.types & FRACTION == 0 && for_integers(&it.test).is_some_and(|it| implies(&it, test)))
            }),
            _ => self.attempt(&mut |this| this.keeps_nested(rule, written, given)),
        };
        is_kept || self.refuse(&Conflict::Stricter(test))
    }

    /// Compares a rule such as `not` or `contains`. A failure is reported for the whole rule, not for its subschemas.
    fn keeps_nested(&mut self, rule: &Rule, written: &Written, given: &[&Rule]) -> bool {
        let first = rule.schemas[0];
        let alike = || given.iter().filter(|it| it.test == rule.test).map(|it| &it.schemas);
        let firsts: Vec<Id> = alike().map(|schemas| schemas[0]).collect();
        match rule.test {
            Test::Not => {
                self.reader[first].types & written.types == 0 || firsts.iter().any(|it| self.is_read_by(first, *it))
            }
            Test::Dependent(_) => self.reads_all(first, &firsts),
            Test::PropertyNames => {
                let names = self.narrowed(&Written { types: STRING, ..Written::default() }, &firsts);
                self.reads(first, &names)
            }
            Test::Contains { min: 0, max: None, .. } => true,
            Test::Contains { min, max, .. } => given.iter().any(|it| {
                matches!(it.test, Test::Contains { min: least, max: most, .. }
                    if least >= min && most.unwrap_or(usize::MAX) <= max.unwrap_or(usize::MAX))
                    && self.reads_all(first, &it.schemas)
                    && (max.is_none() || self.is_read_by(first, it.schemas[0]))
            }),
            Test::If => {
                let keeps_branches = |this: &mut Self, theirs: &[Id]| {
                    this.is_same(first, theirs[0]) && (1..3).all(|at| this.reads_all(rule.schemas[at], &[theirs[at]]))
                };
                alike().any(|theirs| keeps_branches(self, theirs))
                    || (1..3).all(|at| self.reads(rule.schemas[at], written))
            }
            // `unevaluated*` depends on the node's other rules, which have changed. It is safe only if it accepts anything.
            _ => self.reads_all(first, &[]),
        }
    }

    /// Returns whether, for each type, one of the reader's alternatives takes all the writer's values.
    fn has_alternatives(&mut self, rule: &Rule, written: &Written) -> bool {
        let (before, after) = rule.schemas.split_at(self.last_alternative.min(rule.schemas.len()));
        let kinds = [OBJECT, ARRAY, STRING, NUMBER, BOOLEAN, NULL];
        self.all(kinds.len(), &mut |this, index| {
            let types = written.types & kinds[index];
            if types == 0 {
                return true;
            }
            this.steps += rule.schemas.len() / 16;
            let part = Written { types, ..written.clone() };
            let candidates: Vec<Id> =
                after.iter().chain(before).copied().filter(|id| this.reader[*id].types & types != 0).collect();
            if let [only] = candidates[..] {
                return this.reads(only, &part);
            }
            this.attempt(&mut |this| candidates.iter().any(|id| this.reads(*id, &part)))
                || this.explain_alternatives(rule, &candidates, &part)
        })
    }

    /// Reports why no alternative fits. If one has the writer's `title`, its reasons are reported in detail.
    fn explain_alternatives(&mut self, rule: &Rule, candidates: &[Id], written: &Written) -> bool {
        if self.path.is_none() {
            return false;
        }
        self.steps += candidates.len() * written.nodes.len();
        let has_title = |id: &&Id| {
            let title = &self.reader[**id].title;
            title.is_some() && written.nodes.iter().any(|other| self.writer[*other].title == *title)
        };
        match candidates.iter().find(|id| !self.is_exhausted() && has_title(id)) {
            Some(id) => self.reads(*id, written),
            None => self.refuse(&Conflict::Alternative(&rule.test, written.types)),
        }
    }

    fn reads_items(&mut self, id: Id, prefix: usize, written: &Written, given: &[&Rule]) -> bool {
        let (mut longest, mut most) = (prefix, usize::MAX);
        for rule in given {
            match rule.test {
                Test::Items { prefix } => longest = longest.max(prefix),
                Test::Size { of: ARRAY, limit, is_max: true } => most = most.min(limit),
                _ => {}
            }
        }
        // The position `longest` stands for all later ones.
        self.all(most.min(longest + 1), &mut |this, index| {
            this.steps += given.len() / 4;
            let Some(item) = this.reader[id].item(index) else { return true };
            let theirs: Vec<Id> = written.nodes.iter().filter_map(|id| this.writer[*id].item(index)).collect();
            let step = |path: &str| {
                short(&if longest == 0 { format!("{path}[]") } else { format!("{path}[{index}]") }).into_owned()
            };
            this.inside(&step, &mut |this| this.reads_all(item, &theirs))
        })
    }
}

/// Returns whether each value that passes `given` passes `wanted`. Neither has subschemas.
fn implies(given: &Test, wanted: &Test) -> bool {
    match (given, wanted) {
        (Test::Values(given, _), Test::Values(wanted, _)) => {
            given.sorted.len() <= wanted.sorted.len() && given.sorted.iter().all(|value| wanted.find(value).is_some())
        }
        (
            Test::Bound { limit: given, is_max: side, is_exclusive: is_open },
            Test::Bound { limit, is_max, is_exclusive },
        ) => side == is_max && is_within(Number::new(given), Number::new(limit), *is_max, *is_exclusive && !is_open),
        (Test::MultipleOf(given), Test::MultipleOf(wanted)) => Number::new(given).is_multiple_of(Number::new(wanted)),
        (Test::Size { of: kind, limit: given, is_max: side }, Test::Size { of, limit, is_max }) => {
            (kind, side) == (of, is_max) && if *is_max { given <= limit } else { given >= limit }
        }
        _ => given == wanted,
    }
}

/// Returns the inclusive bound that admits the same integers as an exclusive one.
fn for_integers(test: &Test) -> Option<Test> {
    let Test::Bound { limit, is_max, is_exclusive: true } = test else { return None };
    let next = limit.parse::<i128>().ok()?.checked_add(if *is_max { -1 } else { 1 })?;
    Some(Test::Bound { limit: next.to_string().into(), is_max: *is_max, is_exclusive: false })
}
