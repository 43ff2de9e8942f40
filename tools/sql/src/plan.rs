//! What a query computes: a tree of steps with state, each followed by steps without.

use std::collections::BTreeSet;

use crate::expr::sums::Merge;
use crate::expr::tree::{ColumnId, Expr};
use crate::source::topic::Source;
use crate::value::time::MILLISECOND;
use crate::value::types::Column;

/// How a query runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Up to the ends that its topics have at its start.
    Once,
    /// Without an end, and without storing anything in the cluster.
    Follow,
    /// Without an end, as an app that writes to a topic.
    Pipe,
}

pub(crate) struct Plan {
    pub(crate) mode: Mode,
    pub(crate) sources: Vec<Source>,
    pub(crate) root: Node,
    pub(crate) columns: Vec<Column>,
    /// The fields of a result's key; `None` if rows are only appended, or the query runs once.
    pub(crate) key: Option<Vec<Column>>,
    /// What the last step computes: the columns, then the values of `order`, or those of the key of a stream.
    pub(crate) outputs: Vec<Expr>,
    pub(crate) order: Order,
    /// The query's text in its [normal form](crate::syntax::Script::normal_form).
    pub(crate) text: String,
}

/// `ORDER BY`, `LIMIT` and `OFFSET`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Order {
    pub(crate) directions: Vec<Direction>,
    pub(crate) limit: Option<usize>,
    pub(crate) offset: usize,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Direction {
    pub(crate) is_descending: bool,
    pub(crate) has_nulls_first: bool,
}

pub(crate) struct Node {
    pub(crate) origin: Origin,
    pub(crate) steps: Vec<Step>,
}

pub(crate) enum Origin {
    /// The source's column `n` has the id `first + n`.
    Scan {
        source: usize,
        first: ColumnId,
    },
    /// Each branch has one expression for each column.
    Union {
        branches: Vec<(Node, Vec<Expr>)>,
        columns: Vec<ColumnId>,
    },
    Group(Box<Group>),
    Join(Box<Join>),
}

pub(crate) enum Step {
    Filter(Expr),
    /// Adds a column.
    Compute(ColumnId, Expr),
    /// Repeats the row for each item of a list, with the item as a new column.
    Unnest(ColumnId, Expr),
    /// The rows that get here make the sessions of the next group, also those that a later step drops.
    Sessions,
}

pub(crate) struct Group {
    pub(crate) input: Node,
    pub(crate) keys: Vec<(ColumnId, Expr)>,
    /// The parts of the aggregates, each with what a row adds to it.
    pub(crate) parts: Vec<(ColumnId, Merge, Expr)>,
    pub(crate) window: Option<Window>,
}

/// Windows by event time. Lengths are in microseconds, and are whole milliseconds.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    pub(crate) shape: Shape,
    pub(crate) start: ColumnId,
    pub(crate) end: ColumnId,
}

#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Sliding { step: i64, size: i64 },
    Session { gap: i64 },
}

pub(crate) struct Join {
    pub(crate) kind: JoinKind,
    pub(crate) is_left: bool,
    pub(crate) left: Node,
    pub(crate) right: Node,
    pub(crate) left_key: Vec<Expr>,
    /// Empty if the right side is a table, which has its own key.
    pub(crate) right_key: Vec<Expr>,
    /// What a pair with equal keys must fulfil besides.
    pub(crate) condition: Option<Expr>,
    /// The columns that pass the join. [`Node::prune`] sets them.
    pub(crate) kept: BTreeSet<ColumnId>,
}

#[derive(Clone, Copy)]
pub(crate) enum JoinKind {
    /// A stream with a table.
    Lookup,
    Tables,
    /// Two streams. The right record's time is this many milliseconds after the left one's.
    Within {
        from: i64,
        to: i64,
    },
}

impl Node {
    pub(crate) fn new(origin: Origin) -> Self {
        Self { origin, steps: Vec::new() }
    }

    /// Removes what computes no `needed` column, and notes in the sources which columns to decode.
    pub(crate) fn prune(&mut self, needed: &mut BTreeSet<ColumnId>, sources: &mut [Source]) {
        self.steps.reverse();
        self.steps.retain(|step| {
            let is_needed = !matches!(step, Step::Compute(id, _) if !needed.contains(id));
            needed.extend(step.expr().filter(|_| is_needed).into_iter().flat_map(Expr::columns));
            is_needed
        });
        self.steps.reverse();

        match &mut self.origin {
            Origin::Scan { source, first } => {
                let source = &mut sources[*source];
                source.used.extend(needed.range(*first..*first + source.columns.len()).map(|id| id - *first));
            }
            Origin::Union { branches, columns } => {
                for (node, exprs) in branches {
                    let mut ids = columns.iter();
                    exprs.retain(|_| ids.next().is_some_and(|id| needed.contains(id)));
                    needed.extend(exprs.iter().flat_map(Expr::columns));
                    node.prune(needed, sources);
                }
                columns.retain(|id| needed.contains(id));
            }
            Origin::Group(group) => {
                group.parts.retain(|(id, _, _)| needed.contains(id));
                let mut needed = group.inputs().flat_map(Expr::columns).collect();
                group.input.prune(&mut needed, sources);
            }
            Origin::Join(join) => {
                needed.extend(join.condition.iter().flat_map(Expr::columns));
                join.kept.clone_from(needed);
                needed.extend(join.left_key.iter().chain(&join.right_key).flat_map(Expr::columns));
                join.left.prune(needed, sources);
                join.right.prune(needed, sources);
            }
        }
    }

    /// Removes the steps that compute a window's columns, because a group will. Returns whether nothing else reads them.
    pub(crate) fn release(&mut self, window: Window) -> bool {
        let is_free = |expr: &Expr| !expr.columns().into_iter().any(|id| window.has_bound(id));
        self.steps.retain(|step| !matches!(step, Step::Compute(id, _) | Step::Unnest(id, _) if window.has_bound(*id)));
        self.steps.iter().filter_map(Step::expr).all(is_free)
            && match &mut self.origin {
                Origin::Join(join) => {
                    join.left_key.iter().chain(&join.condition).all(is_free) && join.left.release(window)
                }
                _ => true,
            }
    }

    fn inputs(&self) -> Vec<&Self> {
        match &self.origin {
            Origin::Scan { source: _, first: _ } => Vec::new(),
            Origin::Union { branches, columns: _ } => branches.iter().map(|(node, _)| node).collect(),
            Origin::Group(group) => vec![&group.input],
            Origin::Join(join) => vec![&join.left, &join.right],
        }
    }

    /// Returns this node and all below it, the inputs of each before itself.
    fn all(&self) -> Vec<&Self> {
        self.inputs().into_iter().flat_map(Self::all).chain([self]).collect()
    }
}

impl Window {
    pub(crate) fn has_bound(self, column: ColumnId) -> bool {
        column == self.start || column == self.end
    }
}

impl Step {
    fn expr(&self) -> Option<&Expr> {
        match self {
            Self::Filter(expr) | Self::Compute(_, expr) | Self::Unnest(_, expr) => Some(expr),
            Self::Sessions => None,
        }
    }
}

impl Group {
    /// Returns the keys, and then what a row adds to each part.
    pub(crate) fn inputs(&self) -> impl Iterator<Item = &Expr> {
        self.keys.iter().map(|(_, expr)| expr).chain(self.parts.iter().map(|(_, _, expr)| expr))
    }

    pub(crate) fn described(&self) -> String {
        let windows = match self.window.map(|window| window.shape) {
            None => String::new(),
            Some(Shape::Session { gap }) => format!(" in sessions with a gap of {}", length(gap)),
            Some(Shape::Sliding { step, size }) if step == size => format!(" in windows of {}", length(size)),
            Some(Shape::Sliding { step, size }) => format!(" in windows of {}, every {}", length(size), length(step)),
        };
        match listed(self.keys.iter().map(|(_, expr)| expr)) {
            keys if keys.is_empty() => format!("the total{windows}"),
            keys => format!("the groups by {keys}{windows}"),
        }
    }
}

impl Join {
    pub(crate) fn described(&self) -> String {
        let (side, key) = (if self.is_left { "left " } else { "" }, listed(&self.left_key));
        let on = if key.is_empty() { key } else { format!(" on {key}") };
        match self.kind {
            JoinKind::Lookup => format!("the {side}join of a stream with a table{on}"),
            JoinKind::Tables => format!("the {side}join of two tables{on}"),
            JoinKind::Within { from, to } => {
                format!("the {side}join of two streams{on}, from {from} ms to {to} ms apart")
            }
        }
    }
}

impl Plan {
    pub(crate) fn has_state(&self) -> bool {
        self.root.all().iter().any(|node| match node.origin {
            Origin::Scan { source, first: _ } => self.sources[source].is_table(),
            Origin::Union { branches: _, columns: _ } => false,
            Origin::Group(_) | Origin::Join(_) => true,
        })
    }

    pub(crate) fn growing_state(&self) -> Vec<String> {
        let growth = |node: &Node| match &node.origin {
            Origin::Scan { source, first: _ } if self.sources[*source].is_table() => Some(format!(
                "the table `{}` keeps a row for each key, until a tombstone deletes it",
                self.sources[*source].name
            )),
            Origin::Group(group) if group.window.is_none() && !group.keys.is_empty() => {
                Some(format!("{} keep a row for each group, because they have no window", group.described()))
            }
            _ => None,
        };
        self.root.all().into_iter().filter_map(growth).collect()
    }

    /// Returns one line for each step, in their order. The inputs of a join or a union are indented.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.lines_of(&self.root)
    }

    fn lines_of(&self, node: &Node) -> Vec<String> {
        let inputs = node.inputs();
        let indent = if inputs.len() > 1 { "  " } else { "" };
        let mut lines: Vec<_> =
            inputs.iter().flat_map(|it| self.lines_of(it)).map(|line| format!("{indent}{line}")).collect();
        lines.push(match &node.origin {
            Origin::Scan { source, first: _ } => format!("read {}", self.sources[*source].described()),
            Origin::Union { branches, columns: _ } => format!("merge {} inputs", branches.len()),
            Origin::Group(group) => format!("keep {}", group.described()),
            Origin::Join(join) => format!("make {}", join.described()),
        });
        lines.extend(node.steps.iter().filter_map(|step| match step {
            Step::Filter(expr) => Some(format!("filter by `{}`", expr.text.as_ref()?)),
            Step::Unnest(_, expr) => Some(format!("unnest `{}`", expr.shown())),
            Step::Compute(_, _) | Step::Sessions => None,
        }));
        lines
    }
}

fn listed<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> String {
    exprs.into_iter().map(|expr| format!("`{}`", expr.shown())).collect::<Vec<_>>().join(", ")
}

fn length(micros: i64) -> String {
    match micros / MILLISECOND {
        millis if millis % 1000 == 0 => format!("{} s", millis / 1000),
        millis => format!("{millis} ms"),
    }
}
