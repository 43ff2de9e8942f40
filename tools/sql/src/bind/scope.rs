//! What the binder knows: the whole query, one relation in it, and the names that an expression sees.

use std::rc::Rc;

use sqlparser::ast::{self, Ident};
use sqlparser::tokenizer::Span;

use crate::error::{Refusal, refuse};
use crate::expr::sums::Merge;
use crate::expr::tree::{ColumnId, Expr};
use crate::plan::{Mode, Node, Step, Window};
use crate::source::topic::Source;
use crate::syntax::Declaration;
use crate::value::types::Type;

/// Most topics, groups and joins. A part of `WITH` counts each time that it is used.
const RELATIONS_MAX: usize = 64;
/// Most columns and nodes of expressions in a plan.
const SIZE_MAX: usize = 200_000;
/// Most patterns of `LIKE` and regular expressions. A short one can take a megabyte once it is compiled.
const PATTERNS_MAX: usize = 100;

pub(crate) struct Binder<'a> {
    pub(super) mode: Mode,
    pub(super) declarations: &'a [Declaration],
    pub(super) sources: Vec<Source>,
    /// The table that the query reads and `sources` lacks. Binding stops at it, and starts again once it is known.
    pub(crate) wanted: Option<Declaration>,
    /// The parts of `WITH` that are visible, the innermost last.
    pub(super) with: Vec<Rc<ast::Cte>>,
    /// The value of `now()`.
    pub(super) now: i64,
    /// Levels of expressions around the current one.
    pub(super) depth: usize,
    next_id: ColumnId,
    relations: usize,
    patterns: usize,
    size: usize,
}

/// The rows of a topic, a subquery or a join.
pub(super) struct Relation {
    pub(super) node: Node,
    pub(super) names: Vec<Named>,
    /// The columns that tell each row from all others, if there are such. They are there even if no name leads to them.
    pub(super) key: Option<Vec<Named>>,
    /// Whether a row replaces the earlier one of its key.
    pub(super) is_table: bool,
    /// Whether the rows are a stream, in which a later record can withdraw one.
    pub(super) is_corrected: bool,
    /// Whether some row comes from an aggregate without groups.
    pub(super) has_total: bool,
    pub(super) clocks: Vec<Clock>,
    /// The windows whose columns the rows have, until a group takes them.
    pub(super) windows: Option<Windows>,
}

/// A column as a query names it.
#[derive(Clone)]
pub(super) struct Named {
    pub(super) table: Option<String>,
    pub(super) name: String,
    pub(super) id: ColumnId,
    pub(super) kind: Type,
    /// Whether `*` leaves it out.
    pub(super) is_hidden: bool,
}

/// A column that is the engine's time of each row, or can be made so.
#[derive(Clone)]
pub(super) struct Clock {
    pub(super) column: ColumnId,
    /// The sources that must take their event time from this column, each with the column's position there.
    pub(super) sources: Vec<(usize, usize)>,
    /// How many microseconds the engine's time is after the column. A window's result has its last millisecond.
    pub(super) offset: i64,
    /// Both times lie in the same window of each multiple of this length. `None` if that is not known.
    pub(super) period: Option<i64>,
}

pub(super) struct Windows {
    pub(super) window: Window,
    pub(super) time: Expr,
    pub(super) clock: Clock,
    /// The key of sessions.
    pub(super) key: Option<ColumnId>,
    pub(super) span: Span,
}

/// The names that an expression sees.
pub(super) struct Scope<'a> {
    pub(super) names: &'a [Named],
    /// The items of `SELECT`, for names that no column has.
    pub(super) aliases: &'a [Item],
    /// In `HAVING`, the keys of the groups. There, an alias hides each column that they do not read.
    pub(super) keys: Option<&'a [Item]>,
    /// `None` where no aggregate is allowed.
    pub(super) aggregates: Option<&'a mut Aggregates>,
}

/// An item of `SELECT`.
#[derive(Clone)]
pub(super) struct Item {
    pub(super) name: String,
    pub(super) expr: Expr,
    pub(super) span: Span,
}

#[derive(Default)]
pub(super) struct Aggregates {
    /// The arguments, each computed once for all its parts.
    pub(super) arguments: Vec<(ColumnId, Expr)>,
    pub(super) parts: Vec<(ColumnId, Merge, Expr)>,
    /// The first `min` or `max`.
    pub(super) extreme: Option<Span>,
}

impl<'a> Binder<'a> {
    pub(crate) fn new(mode: Mode, declarations: &'a [Declaration], sources: Vec<Source>, now: i64) -> Self {
        let (wanted, with, depth, next_id, relations, patterns, size) = Default::default();
        Self { mode, declarations, sources, wanted, with, now, depth, next_id, relations, patterns, size }
    }

    /// Returns the first of `count` new ids.
    pub(super) fn ids(&mut self, count: usize) -> ColumnId {
        self.next_id += count;
        self.next_id - count
    }

    pub(super) fn count_relation(&mut self, span: Span) -> Result<(), Refusal> {
        self.relations += 1;
        if self.relations > RELATIONS_MAX {
            return refuse(span, format!("the query has more than {RELATIONS_MAX} tables and subqueries; split it"));
        }
        Ok(())
    }

    pub(super) fn count_pattern(&mut self) -> Result<(), Refusal> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return refuse(
                Span::empty(),
                format!("the query has more than {PATTERNS_MAX} patterns; use `contains` or `starts_with`"),
            );
        }
        Ok(())
    }

    pub(super) fn count_size(&mut self, size: usize) -> Result<(), Refusal> {
        self.size += size;
        if self.size + self.next_id > SIZE_MAX {
            return refuse(Span::empty(), "the query has too many expressions; split it");
        }
        Ok(())
    }

    /// Makes the sources of a clock take their event time from its column.
    pub(super) fn keep_time(&mut self, clock: &Clock, span: Span) -> Result<(), Refusal> {
        for &(index, column) in &clock.sources {
            let topic = &self.sources[index].topic;
            let differs = |(at, it): &(usize, &Source)| {
                it.topic == *topic && it.time.is_some_and(|time| (*at, time) != (index, column))
            };
            if let Some((_, Source { name, columns, time: Some(time), .. })) =
                self.sources.iter().enumerate().find(differs)
            {
                let earlier = &columns[*time].name;
                return refuse(
                    span,
                    format!("a query has one time for the topic `{topic}`; use `{earlier}` of `{name}` here too"),
                );
            }
            self.sources[index].time = Some(column);
        }
        Ok(())
    }

    /// Returns a column with the value of an expression.
    pub(super) fn computed(&mut self, relation: &mut Relation, expr: Expr) -> ColumnId {
        expr.as_column().unwrap_or_else(|| {
            let id = self.ids(1);
            relation.node.steps.push(Step::Compute(id, expr));
            id
        })
    }

    /// Lets a step that needs a stream take a relation. A query that runs once can take the final rows of a table.
    pub(super) fn need_stream(&self, relation: &mut Relation, what: &str, span: Span) -> Result<(), Refusal> {
        if std::mem::take(&mut relation.is_table) && self.mode != Mode::Once {
            return refuse(
                span,
                format!(
                    "{what} cannot follow the changes of a table or of groups; apply it to a stream, or run the query once"
                ),
            );
        }
        Ok(())
    }
}

impl Relation {
    /// Returns a stream without a key or a time.
    pub(super) fn new(node: Node, names: Vec<Named>) -> Self {
        let (key, is_table, is_corrected, has_total, clocks, windows) = Default::default();
        Self { node, names, key, is_table, is_corrected, has_total, clocks, windows }
    }

    pub(super) fn clock_of(&self, expr: &Expr) -> Option<&Clock> {
        self.clocks.iter().find(|clock| Some(clock.column) == expr.as_column())
    }

    pub(super) fn has_columns_of(&self, expr: &Expr) -> bool {
        expr.columns().iter().all(|id| self.names.iter().any(|named| named.id == *id))
    }
}

impl Named {
    pub(super) fn new(name: impl Into<String>, id: ColumnId, kind: Type) -> Self {
        Self { table: None, name: name.into(), id, kind, is_hidden: false }
    }

    pub(super) fn expr(&self) -> Expr {
        Expr { text: Some(self.name.as_str().into()), ..Expr::column(self.id, self.kind.clone()) }
    }

    pub(super) fn is_in(&self, table: &str) -> bool {
        self.table.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(table))
    }
}

impl<'a> Scope<'a> {
    pub(super) fn of(names: &'a [Named]) -> Self {
        Self { names, aliases: &[], keys: None, aggregates: None }
    }

    pub(super) fn column(&self, table: Option<&str>, name: &Ident) -> Result<Option<&'a Named>, Refusal> {
        let is_meant =
            |it: &&Named| it.name.eq_ignore_ascii_case(&name.value) && table.is_none_or(|table| it.is_in(table));
        let mut found: Vec<&Named> = self.names.iter().filter(is_meant).collect();
        // JSON may have names that differ only in their case.
        if found.len() > 1
            && found.iter().all(|it| it.table == found[0].table)
            && found.iter().any(|it| it.name == name.value)
        {
            found.retain(|it| it.name == name.value);
        }
        match found[..] {
            [] => Ok(None),
            [only] => Ok(Some(only)),
            _ => refuse(
                name.span,
                format!("several columns are called `{0}`; name its table, as in `a.{0}`", name.value),
            ),
        }
    }

    /// Returns whether an alias of a column's name means the item of `SELECT`.
    pub(super) fn yields(&self, column: &Named) -> bool {
        self.keys.is_some_and(|keys| keys.iter().all(|key| !key.expr.columns().contains(&column.id)))
            && self.aliases.iter().any(|item| item.name.eq_ignore_ascii_case(&column.name))
    }

    pub(super) fn alias(&self, name: &Ident) -> Result<Option<&'a Item>, Refusal> {
        let mut found = self.aliases.iter().filter(|item| item.name.eq_ignore_ascii_case(&name.value));
        match found.next() {
            Some(first) if found.any(|other| other.expr != first.expr) => {
                refuse(name.span, format!("several results are called `{}`; give them other names", name.value))
            }
            first => Ok(first),
        }
    }
}

/// Returns the first names of a list, for a message.
pub(super) fn some_of<'a>(names: impl Iterator<Item = &'a String>) -> String {
    const SHOWN_MAX: usize = 20;
    let shown = names.enumerate().take(SHOWN_MAX + 1);
    let shown = shown.map(|(index, name)| if index < SHOWN_MAX { format!("`{name}`") } else { "...".to_owned() });
    shown.collect::<Vec<_>>().join(", ")
}

/// Gives later columns of one name a number, as DuckDB does.
pub(super) fn make_unique(names: &mut [Named]) {
    let mut taken = std::collections::HashSet::new();
    let mut numbers = std::collections::HashMap::new();
    for named in names {
        let first = named.name.clone();
        while !taken.insert(named.name.to_ascii_lowercase()) {
            let number = numbers.entry(first.to_ascii_lowercase()).or_insert(0);
            *number += 1;
            named.name = format!("{first}_{number}");
        }
    }
}
