//! Validates a record against a graph. Failures inside alternatives are normal, so a failure only stores its rule and
//! value. The error message is built once, at the end.

use std::cmp::Ordering;

use super::graph::{Graph, Id, Names, Properties, ROOT, Rule, STRING, Test};
use super::number::Number;
use super::pattern::Pattern;
use super::record::{At, Record};
use super::stop::{DEPTH_MAX, Stop, steps_max};
use super::wording;
use crate::error::RecordError;

pub(super) fn record(graph: &Graph, record: &Record<'_>, checks_formats: bool) -> Result<(), RecordError> {
    let mut checker = Checker { checks_formats, ..Checker::new(graph, record, steps_max(record.size())) };
    match checker.accepts(ROOT, 0) {
        Ok(true) => Ok(()),
        Ok(false) => Err(checker.error(None)),
        Err(stop) => Err(checker.error(Some(stop))),
    }
}

type Verdict = Result<bool, Stop>;

pub(super) struct Checker<'a> {
    graph: &'a Graph,
    record: &'a Record<'a>,
    steps_left: usize,
    depth: usize,
    checks_formats: bool,
    /// Whether a subschema with `unevaluated*` is being checked for the present value.
    is_tracking: bool,
    /// While `is_tracking` is set: the value's properties or items that some subschema has accepted.
    evaluated: Vec<At>,
    /// The rule and the value that explain the last failure.
    failure: Option<(&'a Rule, At)>,
}

impl<'a> Checker<'a> {
    pub(super) fn new(graph: &'a Graph, record: &'a Record<'a>, steps_left: usize) -> Self {
        Self {
            graph,
            record,
            steps_left,
            depth: 0,
            checks_formats: false,
            is_tracking: false,
            evaluated: Vec::new(),
            failure: None,
        }
    }

    pub(super) fn steps_left(&self) -> usize {
        self.steps_left
    }

    /// Returns the error for the last failure.
    pub(super) fn error(&self, stop: Option<Stop>) -> RecordError {
        RecordError::new(wording::failure(self.graph, self.record, self.failure, stop))
    }

    #[inline]
    pub(super) fn spend(&mut self, steps: usize) -> Result<(), Stop> {
        let left = self.steps_left.checked_sub(steps);
        self.steps_left = left.unwrap_or(0);
        left.map(drop).ok_or(Stop::Steps)
    }

    /// Returns whether the subschema `id` accepts the value.
    pub(super) fn accepts(&mut self, id: Id, at: At) -> Verdict {
        let node = &self.graph[self.graph[id].alias().unwrap_or(id)];
        self.spend(1 + node.rules.len())?;
        if self.depth == DEPTH_MAX {
            return Err(Stop::Depth);
        }
        let kind = self.record.kind(at);
        if self.checks_formats && kind == STRING && !self.has_formats(id, at)? {
            return Ok(false);
        }
        let (was_tracking, first) = (self.is_tracking, self.evaluated.len());
        self.is_tracking |= matches!(node.rules.last(), Some(Rule { test: Test::Unevaluated(_), .. }));
        self.depth += 1;
        let mut verdict = Ok(true);
        for rule in &node.rules {
            verdict = match &rule.test {
                Test::Type(types) if types & kind != 0 => continue,
                test if test.applies_to() & kind == 0 => continue,
                Test::Properties(properties) => self.properties(rule, properties, at),
                Test::Items { prefix } => self.items(rule, *prefix, at),
                Test::Alternatives { is_exclusive } => self.alternatives(rule, *is_exclusive, at),
                Test::Contains { min, max, evaluates } => self.contains(rule, *min, *max, *evaluates, at),
                Test::PropertyNames => self.property_names(rule, at),
                Test::Unevaluated(_) => self.unevaluated(rule, first, at),
                test if test.is_in_place() => self.in_place(rule, at),
                _ => self.assertion(rule, at),
            };
            if !matches!(verdict, Ok(true)) {
                break;
            }
        }
        self.depth -= 1;
        self.is_tracking = was_tracking;
        if !was_tracking || verdict != Ok(true) {
            self.evaluated.truncate(first);
        }
        verdict
    }

    /// Checks a string against the `format` of the node `id`, and against that of its target if it is an alias.
    #[inline(never)]
    fn has_formats(&mut self, id: Id, at: At) -> Verdict {
        let graph = self.graph;
        for rule in graph[id].alias().into_iter().chain([id]).filter_map(|id| graph[id].format.as_deref()) {
            if !self.assertion(rule, at)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Checks a property, a property's name or an item. With `evaluates`, `unevaluated*` then skips an accepted child.
    fn accepts_child(&mut self, id: Id, child: At, evaluates: bool) -> Verdict {
        let was_tracking = std::mem::replace(&mut self.is_tracking, false);
        let verdict = self.accepts(id, child);
        self.is_tracking = was_tracking;
        if was_tracking && evaluates && verdict == Ok(true) {
            self.evaluated.push(child);
        }
        verdict
    }

    fn note(&mut self, rule: &'a Rule, at: At, verdict: Verdict) -> Verdict {
        if !matches!(verdict, Ok(true)) {
            self.failure = Some((rule, at));
        }
        verdict
    }

    fn properties(&mut self, rule: &'a Rule, properties: &Properties, at: At) -> Verdict {
        let (of_patterns, rest) = properties.unnamed(&rule.schemas);
        for child in self.record.children(at) {
            let name = self.record.text(child - 1);
            self.spend(1 + name.len() / 16)?;
            let mut own = properties.names.find(&name).map(|index| rule.schemas[index]);
            let mut is_matched = false;
            for (pattern, id) in properties.patterns.iter().zip(of_patterns) {
                let matches = self.matches(pattern, &name);
                if self.note(rule, child, matches.and(Ok(true))).and(matches)? {
                    is_matched = true;
                    if !self.accepts_child(*id, child, true)? {
                        return Ok(false);
                    }
                }
            }
            if !is_matched {
                own = own.or(rest);
            }
            if let Some(id) = own
                && !self.accepts_child(id, child, true)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn items(&mut self, rule: &Rule, prefix: usize, at: At) -> Verdict {
        for (index, child) in self.record.children(at).enumerate() {
            let Some(id) = rule.schemas.get(index.min(prefix)) else { break };
            if !self.accepts_child(*id, child, true)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn contains(&mut self, rule: &'a Rule, min: usize, max: Option<usize>, evaluates: bool, at: At) -> Verdict {
        let mut count = 0;
        for child in self.record.children(at) {
            count += usize::from(self.accepts_child(rule.schemas[0], child, evaluates)?);
        }
        self.note(rule, at, Ok(count >= min && max.is_none_or(|max| count <= max)))
    }

    fn property_names(&mut self, rule: &'a Rule, at: At) -> Verdict {
        for child in self.record.children(at) {
            if !self.accepts_child(rule.schemas[0], child - 1, false)? {
                return self.note(rule, child, Ok(false));
            }
        }
        Ok(true)
    }

    /// Checks the children that no other rule has accepted. The current subschema's accepted children are
    /// `self.evaluated[first..]`.
    fn unevaluated(&mut self, rule: &Rule, first: usize, at: At) -> Verdict {
        let end = self.evaluated.len();
        self.spend(end - first)?;
        self.evaluated[first..].sort_unstable();
        for child in self.record.children(at) {
            if self.evaluated[first..end].binary_search(&child).is_err()
                && !self.accepts_child(rule.schemas[0], child, true)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn alternatives(&mut self, rule: &'a Rule, is_exclusive: bool, at: At) -> Verdict {
        self.spend(rule.schemas.len() / 4)?;
        let (mut tried, mut passed) = (0, 0);
        for id in &rule.schemas {
            if self.graph[*id].types & self.record.kind(at) == 0 {
                continue;
            }
            tried += 1;
            passed += usize::from(self.accepts(*id, at)?);
            if passed > 0 && !is_exclusive && !self.is_tracking {
                break;
            }
        }
        if (tried, passed) == (1, 0) {
            // Only one alternative allows this type. Its own failure is more precise, so that one is kept.
            return Ok(false);
        }
        self.note(rule, at, Ok(passed == 1 || passed > 1 && !is_exclusive))
    }

    fn in_place(&mut self, rule: &'a Rule, at: At) -> Verdict {
        match &rule.test {
            Test::Not => {
                let is_accepted = self.accepts(rule.schemas[0], at)?;
                return self.note(rule, at, Ok(!is_accepted));
            }
            Test::If => {
                let branch = if self.accepts(rule.schemas[0], at)? { 1 } else { 2 };
                return self.accepts(rule.schemas[branch], at);
            }
            Test::Dependent(name) if !self.has(name, at)? => return Ok(true),
            _ => {}
        }
        for id in &rule.schemas {
            if !self.accepts(*id, at)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Checks a rule without subschemas. It is not inlined, to keep the frames of the recursive functions small.
    #[inline(never)]
    fn assertion(&mut self, rule: &'a Rule, at: At) -> Verdict {
        let record = self.record;
        let (raw, kind) = (record.raw(at), record.kind(at));
        let verdict = match &rule.test {
            Test::Values(values, types) if types & kind != 0 => {
                self.spend(if kind == STRING { raw.len() / 16 } else { raw.len() })?;
                Ok(values.find(&record.identity(at)).is_some())
            }
            Test::Bound { limit, is_max, is_exclusive } => {
                self.spend((raw.len() + limit.len()) / 8)?;
                Ok(is_within(Number::new(raw), Number::new(limit), *is_max, *is_exclusive))
            }
            Test::MultipleOf(divisor) => {
                self.spend(raw.len() + divisor.len())?;
                Ok(Number::new(raw).is_multiple_of(Number::new(divisor)))
            }
            Test::Size { limit, is_max, .. } => {
                let size = if kind == STRING { record.text(at).chars().count() } else { record.children(at).count() };
                self.spend(if kind == STRING { raw.len() / 16 } else { size })?;
                Ok(if *is_max { size <= *limit } else { size >= *limit })
            }
            Test::Pattern(pattern) => self.matches(pattern, &record.text(at)),
            Test::Format(format) => {
                self.spend(raw.len() / 4)?;
                Ok((format.accepts)(&record.text(at)))
            }
            Test::Unique => {
                self.spend(raw.len())?;
                let mut items: Vec<_> = record.children(at).map(|item| record.identity(item)).collect();
                items.sort_unstable();
                Ok(items.windows(2).all(|pair| pair[0] != pair[1]))
            }
            Test::Required { when: Some(name), .. } if !self.has(name, at)? => Ok(true),
            Test::Required { names, .. } => self.has_all(names, at),
            Test::Invalid(_) => Err(Stop::Unusable),
            _ => Ok(false),
        };
        self.note(rule, at, verdict)
    }

    fn matches(&mut self, pattern: &Pattern, text: &str) -> Verdict {
        pattern.matches(text, &mut |steps| self.spend(steps))
    }

    fn has(&mut self, name: &str, at: At) -> Verdict {
        for child in self.record.children(at) {
            let other = self.record.text(child - 1);
            self.spend(1 + other.len() / 16)?;
            if other == name {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn has_all(&mut self, names: &Names, at: At) -> Verdict {
        // A bit for each name, because a record may have a property twice.
        let (mut few, mut many) = ([0_u64], Vec::new());
        let mut missing = names.sorted.len();
        if missing > 64 {
            self.spend(missing / 64)?;
            many.resize(missing.div_ceil(64), 0);
        }
        let seen = if missing > 64 { &mut many[..] } else { &mut few[..] };
        for child in self.record.children(at) {
            let name = self.record.text(child - 1);
            self.spend(1 + name.len() / 16)?;
            let Some(index) = names.find(&name) else { continue };
            missing -= usize::from(seen[index / 64] & (1 << (index % 64)) == 0);
            seen[index / 64] |= 1 << (index % 64);
            if missing == 0 {
                break;
            }
        }
        Ok(missing == 0)
    }
}

/// Returns whether `value` satisfies a minimum or maximum.
pub(super) fn is_within(value: Number<'_>, limit: Number<'_>, is_max: bool, is_exclusive: bool) -> bool {
    match value.compare(limit) {
        Ordering::Equal => !is_exclusive,
        order => is_max == (order == Ordering::Less),
    }
}
