//! Decides whether a reader accepts all records of a writer. What cannot be proved counts as incompatible.
//!
//! The comparison is a tree of [`Question`]s: does one node of the reader accept every value that satisfies a set of
//! the writer's nodes? It does if each of its rules follows from the writer's rules. In a recursive schema, a question
//! comes up again while it is still being answered. The inner one is then assumed to hold, which ends the recursion.
//!
//! Four changes pass although some record may then fail, because Confluent's registry lets them pass:
//! 1. A property with a `default` becomes required.
//! 2. The alternatives of a `oneOf` overlap.
//! 3. A schema with `properties` or `required` gains `"type": "object"`.
//! 4. A name matches two different patterns of `patternProperties`.

mod objects;
mod rules;

use std::collections::HashMap;

use super::check::Checker;
use super::graph::{ANY, BOOLEAN, Graph, Id, NULL, OBJECT, ROOT, Rule, Test, Types, included};
use super::record::Record;
use super::stop::Stop;
use super::wording::{self, Conflict};
use crate::dialect::Newer;
use crate::limits::{COMPARISON_STEPS_MAX, REASONS_MAX};

/// Maximum number of questions inside each other. It bounds the stack.
const DEPTH_MAX: usize = 8_000;

/// Returns the incompatibilities. `is_lenient` selects Confluent's policy `LENIENT`, which [`objects`] describes.
pub(super) fn cannot_read(reader: &Graph, writer: &Graph, newer: Newer, is_lenient: bool) -> Vec<String> {
    let mut comparison = Comparison {
        reader,
        writer,
        is_swapped: false,
        newer,
        is_lenient,
        answers: HashMap::new(),
        assumed: Vec::new(),
        steps: 0,
        depth: 0,
        last_alternative: 0,
        path: Some(String::new()),
        reasons: Vec::new(),
    };
    let is_read = comparison.reads_all(ROOT, &[ROOT]);
    if comparison.is_exhausted() {
        let limits = format!("{COMPARISON_STEPS_MAX} steps and {DEPTH_MAX} levels");
        return vec![format!("the schemas cannot be compared in {limits}; simplify them, or use the level NONE")];
    }
    if !is_read && comparison.reasons.is_empty() {
        return vec!["the change cannot be judged; keep the schema as it was, or use the level NONE".to_owned()];
    }
    comparison.reasons
}

/// A set of values that the writer may produce at one place in a record.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Written {
    /// The writer's nodes that all accept these values, including those reached through `$ref` and `allOf`.
    nodes: Vec<Id>,
    /// The `anyOf` and `oneOf` that have not been split into their alternatives yet, as node and index of the rule.
    choices: Vec<(Id, usize)>,
    types: Types,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Question {
    /// Does the reader's node accept all these values?
    Reads(Id, Written),
    /// Do the reader's node and the writer's have the same rules?
    Same(Id, Id),
}

#[derive(Clone, Copy, PartialEq)]
enum Answer {
    Yes,
    No,
    /// No, and the cause has been added to the reasons.
    Reported,
}

struct Comparison<'a> {
    reader: &'a Graph,
    writer: &'a Graph,
    /// Whether the two graphs have changed places, as they do under `not`.
    is_swapped: bool,
    newer: Newer,
    is_lenient: bool,
    /// Cached answers, keyed by `is_swapped` and the question.
    answers: HashMap<(bool, Question), Answer>,
    /// The questions with the answer `Yes`, in the order of asking. If an assumed answer turns out
    /// wrong, all later ones are discarded, because they may depend on it.
    assumed: Vec<(bool, Question)>,
    steps: usize,
    depth: usize,
    /// Position of the writer's alternative that was taken last. The reader's at that position is tried first.
    last_alternative: usize,
    /// Path of the present value in a record. `None` during an attempt, whose failure is not a reason.
    path: Option<String>,
    reasons: Vec<String>,
}

impl<'a> Comparison<'a> {
    /// Returns whether the reader's node `id` accepts each value that all of the writer's nodes `ids` accept.
    fn reads_all(&mut self, id: Id, ids: &[Id]) -> bool {
        let written = self.narrowed(&Written { types: ANY, ..Written::default() }, ids);
        self.reads(id, &written)
    }

    /// Returns the values of `written` that the nodes `ids` accept too. Only those nodes have choices left, since all
    /// combinations of choices would be too many.
    fn narrowed(&mut self, written: &Written, ids: &[Id]) -> Written {
        let mut narrowed = Written { nodes: written.nodes.clone(), choices: Vec::new(), types: written.types };
        for id in included(self.writer, ids, &mut self.steps) {
            let node = &self.writer[id];
            narrowed.types &= node.types;
            narrowed.nodes.extend((!node.rules.is_empty() && node.alias().is_none()).then_some(id));
            let choices =
                node.rules.iter().enumerate().filter(|(_, rule)| matches!(rule.test, Test::Alternatives { .. }));
            narrowed.choices.extend(choices.map(|(index, _)| (id, index)));
        }
        narrowed.nodes.sort_unstable();
        narrowed.nodes.dedup();
        narrowed
    }

    fn reads(&mut self, id: Id, written: &Written) -> bool {
        let id = self.reader[id].alias().unwrap_or(id);
        self.steps += 1 + written.nodes.len() + written.choices.len();
        written.types == 0
            || self.reader[id].rules.is_empty()
            || written.nodes.iter().any(|other| self.is_same(id, *other))
            || self.ask(Question::Reads(id, written.clone()), &mut |this| this.judge(id, written))
    }

    fn is_same(&mut self, id: Id, other: Id) -> bool {
        let (id, other) = (self.reader[id].alias().unwrap_or(id), self.writer[other].alias().unwrap_or(other));
        let (ours, theirs) = (&self.reader[id].rules, &self.writer[other].rules);
        if ours.len() != theirs.len() || self.is_exhausted() {
            return false;
        }
        let mut pairs = ours.iter().zip(theirs);
        let mut is_alike = |(a, b): (&Rule, &Rule)| {
            self.steps += 1 + a.test.size().min(b.test.size()) / 256;
            a.schemas.len() == b.schemas.len() && a.test == b.test
        };
        if !pairs.clone().all(&mut is_alike) {
            return false;
        }
        ours.iter().all(|rule| rule.schemas.is_empty())
            || self.attempt(&mut |this| {
                this.ask(Question::Same(id, other), &mut |this| {
                    pairs.all(|(a, b)| a.schemas.iter().zip(&b.schemas).all(|(a, b)| this.is_same(*a, *b)))
                })
            })
    }

    /// Returns the cached answer to a question, or computes it with `find`.
    fn ask(&mut self, question: Question, find: &mut dyn FnMut(&mut Self) -> bool) -> bool {
        self.steps += if self.depth < DEPTH_MAX { 1 } else { COMPARISON_STEPS_MAX };
        let key = (self.is_swapped, question);
        match self.answers.get(&key) {
            _ if self.is_exhausted() => return false,
            Some(Answer::No) if self.path.is_some() => {}
            Some(answer) => return *answer == Answer::Yes,
            None => {}
        }
        let earlier = self.assumed.len();
        self.answers.insert(key.clone(), Answer::Yes);
        self.assumed.push(key.clone());
        self.depth += 1;
        let is_yes = find(self);
        self.depth -= 1;
        if !is_yes {
            for later in self.assumed.drain(earlier..) {
                self.answers.remove(&later);
            }
            self.answers.insert(key, if self.path.is_some() { Answer::Reported } else { Answer::No });
        }
        is_yes
    }

    fn judge(&mut self, id: Id, written: &Written) -> bool {
        let allowed = self.reader[id].types;
        let has_properties =
            |rule: &&Rule| matches!(rule.test, Test::Properties(_) | Test::Required { when: None, .. });
        if written.types == ANY
            && allowed != ANY
            && allowed & OBJECT != 0
            && self.rules(written).iter().any(has_properties)
        {
            return self.reads(id, &Written { types: OBJECT, ..written.clone() });
        }
        if written.types & !allowed != 0 {
            return self.refuse(&Conflict::Types { writer: written.types, reader: allowed });
        }
        if let Some(is_read) = self.reads_listed(id, written) {
            return is_read;
        }
        let Some((first, others)) = written.choices.split_first() else { return self.keeps_rules(id, written) };
        self.attempt(&mut |this| {
            this.keeps_rules(id, written) || others.iter().any(|choice| this.reads_each(id, written, *choice))
        }) || self.reads_each(id, written, *first)
    }

    /// Returns whether the reader's node `id` accepts every alternative of one `anyOf` or `oneOf` of the writer.
    fn reads_each(&mut self, id: Id, written: &Written, (node, index): (Id, usize)) -> bool {
        let alternatives = &self.writer[node].rules[index].schemas;
        self.all(alternatives.len(), &mut |this, position| {
            this.last_alternative = position;
            let narrowed = this.narrowed(written, &[alternatives[position]]);
            this.reads(id, &narrowed)
        })
    }

    /// Validates each of the writer's values against the reader, if they can be enumerated, as with `enum`. Returns
    /// `None` if they cannot, or if a validation gives up.
    fn reads_listed(&mut self, id: Id, written: &Written) -> Option<bool> {
        let listed = self.rules(written).into_iter().find_map(|rule| match &rule.test {
            Test::Values(values, _) => Some(values.sorted.iter().map(|it| &**it).collect()),
            _ => None,
        });
        let values: Vec<&str> =
            listed.or((written.types & !(NULL | BOOLEAN) == 0).then(|| vec!["null", "false", "true"]))?;
        let mut refused = Vec::new();
        for value in values {
            self.steps += 1 + value.len() / 16;
            let record = Record::parse(value).ok().filter(|_| !self.is_exhausted())?;
            if record.kind(0) & written.types != 0
                && !self.accepts(self.reader, id, &record).ok()?
                && written.nodes.iter().all(|node| self.accepts(self.writer, *node, &record) != Ok(false))
            {
                refused.push(value);
                if self.path.is_none() {
                    break;
                }
            }
        }
        Some(self.all(refused.len(), &mut |this, index| this.refuse(&Conflict::Value(refused[index]))))
    }

    fn accepts(&mut self, graph: &Graph, id: Id, record: &Record<'_>) -> Result<bool, Stop> {
        let steps_left = COMPARISON_STEPS_MAX.saturating_sub(self.steps);
        let mut checker = Checker::new(graph, record, steps_left);
        let verdict = checker.accepts(id, 0);
        self.steps += 1 + steps_left - checker.steps_left();
        verdict
    }

    fn is_exhausted(&self) -> bool {
        self.steps > COMPARISON_STEPS_MAX
    }

    /// Returns all rules that hold for the writer's value.
    fn rules(&mut self, written: &Written) -> Vec<&'a Rule> {
        let rules: Vec<_> = written.nodes.iter().flat_map(|id| &self.writer[*id].rules).collect();
        self.steps += rules.len() / 4;
        rules
    }

    /// Returns whether `holds` is true for each index. It goes on after a failure only to collect more reasons.
    fn all(&mut self, count: usize, holds: &mut dyn FnMut(&mut Self, usize) -> bool) -> bool {
        let mut is_true = true;
        for index in 0..count {
            self.steps += 1;
            is_true &= !self.is_exhausted() && holds(self, index);
            if !is_true && (self.path.is_none() || self.reasons.len() >= REASONS_MAX || self.is_exhausted()) {
                break;
            }
        }
        is_true
    }

    /// Runs `find` without noting reasons.
    fn attempt(&mut self, find: &mut dyn FnMut(&mut Self) -> bool) -> bool {
        let path = self.path.take();
        let is_yes = find(self);
        self.path = path;
        is_yes
    }

    /// Runs `find` for a property or an item. `step` makes its path from the present one.
    fn inside(&mut self, step: &dyn Fn(&str) -> String, find: &mut dyn FnMut(&mut Self) -> bool) -> bool {
        let inner = self.path.as_deref().map(step);
        let outer = std::mem::replace(&mut self.path, inner);
        let is_yes = find(self);
        self.path = outer;
        is_yes
    }

    /// Returns whether the writer's node `other` accepts each value of the reader's node `id`.
    fn is_read_by(&mut self, id: Id, other: Id) -> bool {
        let swap = |this: &mut Self| {
            (this.reader, this.writer, this.is_swapped) = (this.writer, this.reader, !this.is_swapped)
        };
        swap(self);
        let is_read = self.attempt(&mut |this| this.reads_all(other, &[id]));
        swap(self);
        is_read
    }

    /// Notes a reason, and returns `false`.
    fn refuse(&mut self, conflict: &Conflict<'_>) -> bool {
        if let Some(path) = self.path.as_ref().filter(|_| self.reasons.len() < REASONS_MAX) {
            let reason = wording::reason(conflict, path, self.newer);
            if !self.reasons.contains(&reason) {
                self.reasons.push(reason);
            }
        }
        false
    }
}
