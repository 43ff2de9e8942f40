//! Makes a record with all properties of a schema, for a person to fill in. It is valid for usual schemas.

use std::collections::HashSet;

use super::check::is_within;
use super::graph::{
    ANY, ARRAY, BOOLEAN, Graph, INTEGER, Id, NULL, NUMBER, Node, OBJECT, ROOT, STRING, Test, Types, included,
};
use super::number::Number;
use crate::json::quoted;
use crate::limits::LEVELS_MAX;

/// The example gets no more properties after this many steps, or bytes.
const STEPS_MAX: usize = 200_000;

pub(super) fn of(graph: &Graph) -> String {
    Example { graph, open: HashSet::new(), steps: 0 }.value(&[ROOT], 0).unwrap_or_else(|| "null".to_owned())
}

struct Example<'a> {
    graph: &'a Graph,
    /// The nodes whose properties or items are being made.
    open: HashSet<Id>,
    steps: usize,
}

impl<'a> Example<'a> {
    /// Returns the JSON text of one value that is meant to satisfy all the schemas `ids`. `depth` is its nesting level.
    ///
    /// Returns `None` if the schemas have no type in common, or if the limit on steps or depth is reached. A recursive
    /// schema that is met again within its own example gives `null` if it allows that, and otherwise `None`.
    fn value(&mut self, ids: &[Id], depth: usize) -> Option<String> {
        if self.steps > STEPS_MAX || depth >= LEVELS_MAX {
            return None;
        }
        let graph = self.graph;
        let mut all = included(graph, ids, &mut self.steps);
        let mut next = 0;
        while let Some(&id) = all.get(next).filter(|_| self.steps <= STEPS_MAX) {
            next += 1;
            for rule in graph[id].rules.iter().filter(|rule| matches!(rule.test, Test::Alternatives { .. })) {
                self.steps += rule.schemas.len();
                let usable = |id: &&Id| graph[**id].types & !NULL != 0 && !self.is_open(**id);
                let or_null = || rule.schemas.iter().find(|id| graph[**id].types & NULL != 0);
                let taken = rule.schemas.iter().find(usable).or_else(or_null)?;
                all.extend(included(graph, &[*taken], &mut self.steps));
            }
        }
        let nodes: Vec<&Node> = all.iter().map(|id| &graph[*id]).collect();
        let types = nodes.iter().fold(ANY, |types, node| types & node.types);
        let default = nodes.iter().find_map(|node| node.default.as_deref().filter(|it| *it != "null"));
        let tests: Vec<&Test> = nodes.iter().flat_map(|node| &node.rules).map(|rule| &rule.test).collect();
        // Without `type`, the keywords tell what is meant.
        let hinted = tests.iter().map(|test| test.applies_to()).filter(|it| *it != ANY).fold(0, |all, it| all | it);
        let types = if types == ANY { hinted | NULL } else { types };
        let text = match default.or_else(|| nodes.iter().find_map(|node| node.sample.as_deref())) {
            Some(given) => given.to_owned(),
            None if types & (OBJECT | ARRAY) != 0 && all.iter().any(|id| self.is_open(*id)) => {
                return (types & NULL != 0).then(|| "null".to_owned());
            }
            None if types & (OBJECT | ARRAY) != 0 => {
                let has_children = |node: &Node| node.properties().is_some() || node.item(0).is_some();
                self.open.extend(all.iter().filter(|id| has_children(&graph[**id])));
                let text =
                    if types & OBJECT != 0 { self.object(&nodes, depth) } else { self.array(&nodes, &tests, depth) };
                all.iter().for_each(|id| _ = self.open.remove(id));
                return Some(text);
            }
            None if types & STRING != 0 => quoted(&"x".repeat(least(&tests, STRING))),
            None if types & NUMBER != 0 => number(&tests, types & NUMBER == INTEGER),
            None if types & BOOLEAN != 0 => "false".to_owned(),
            None if types & NULL != 0 => "null".to_owned(),
            None => return None,
        };
        self.steps += text.len();
        Some(text)
    }

    fn is_open(&self, id: Id) -> bool {
        self.open.contains(&self.graph[id].alias().unwrap_or(id))
    }

    fn object(&mut self, nodes: &[&'a Node], depth: usize) -> String {
        let (mut members, mut seen) = (Vec::new(), HashSet::new());
        for (properties, schemas) in nodes.iter().filter_map(|node| node.properties()) {
            if self.steps > STEPS_MAX {
                break;
            }
            let mut written: Vec<usize> = (0..properties.names.sorted.len()).collect();
            written.sort_unstable_by_key(|index| self.graph[schemas[*index]].at);
            for index in written {
                let name = &*properties.names.sorted[index];
                self.steps += 1 + name.len();
                if seen.insert(name)
                    && let Some(value) = self.value(&[schemas[index]], depth + 1)
                {
                    members.push(format!("{}:{value}", quoted(name)));
                }
            }
        }
        format!("{{{}}}", members.join(","))
    }

    fn array(&mut self, nodes: &[&Node], tests: &[&Test], depth: usize) -> String {
        let (mut count, mut most) = (least(tests, ARRAY), usize::MAX);
        for test in tests {
            match test {
                Test::Items { prefix } => count = count.max(*prefix).max(1),
                Test::Size { of: ARRAY, limit, is_max: true } => most = most.min(*limit),
                _ => {}
            }
        }
        let item = |index| {
            self.steps += tests.len();
            self.value(&nodes.iter().filter_map(|node| node.item(index)).collect::<Vec<_>>(), depth + 1)
        };
        format!("[{}]", (0..count.min(most)).map_while(item).collect::<Vec<_>>().join(","))
    }
}

/// Returns the least size that the tests allow, unless that is unreasonable for an example.
fn least(tests: &[&Test], kind: Types) -> usize {
    let limits = tests.iter().filter_map(|test| match test {
        Test::Size { of, limit, is_max: false } if *of == kind => Some(*limit),
        _ => None,
    });
    limits.max().unwrap_or(0).min(256)
}

/// Returns 0, or else a number near a bound that keeps all bounds.
fn number(tests: &[&Test], is_integer: bool) -> String {
    let mut candidates = vec!["0".to_owned()];
    for test in tests.iter().filter(|test| test.applies_to() == NUMBER).take(8) {
        let (Test::Bound { limit, .. } | Test::MultipleOf(limit)) = test else { continue };
        candidates.push(limit.to_string());
        let near = limit.split('.').next().and_then(|whole| whole.parse::<i64>().ok()).map_or(0, i128::from);
        candidates.extend([(near + 1).to_string(), (near - 1).to_string(), format!("{near}.5")]);
    }
    let fits = |text: &String| {
        let value = Number::new(text);
        (value.is_integer() || !is_integer)
            && tests.iter().filter(|test| test.applies_to() == NUMBER).take(8).all(|test| match test {
                Test::Bound { limit, is_max, is_exclusive } => {
                    is_within(value, Number::new(limit), *is_max, *is_exclusive)
                }
                Test::MultipleOf(divisor) => value.is_multiple_of(Number::new(divisor)),
                _ => true,
            })
    };
    candidates.into_iter().find(fits).unwrap_or_else(|| "0".to_owned())
}
