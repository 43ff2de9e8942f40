//! Binds joins. What the sides are decides the kind: a stream with a table, two tables, or two streams within a time.

use sqlparser::ast::{Expr as Sql, Spanned};
use sqlparser::tokenizer::Span;

use super::scope::{Binder, Clock, Named, Relation, Scope, make_unique, some_of};
use super::typing::connected;
use super::windows::GROUP_SESSIONS;
use crate::error::{Refusal, refuse};
use crate::expr::function::Function;
use crate::expr::tree::{Comparison, Expr, Op};
use crate::plan::{Join, JoinKind, Node, Origin};
use crate::value::time::MILLISECOND;

/// One of the conditions that `ON` joins with `AND`, which compares an expression of each side.
struct Across<'a> {
    /// Its position among the conditions.
    index: usize,
    left: &'a Expr,
    comparison: Comparison,
    right: &'a Expr,
}

/// How the engine finds the partners of a row.
struct Pairing {
    kind: JoinKind,
    left_key: Vec<Expr>,
    right_key: Vec<Expr>,
    /// The conditions that equal keys fulfil.
    fulfilled: Vec<usize>,
}

impl Binder<'_> {
    pub(super) fn join(
        &mut self,
        mut left: Relation,
        mut right: Relation,
        is_left: bool,
        on: &Sql,
    ) -> Result<Relation, Refusal> {
        let (names, span) = ([&left.names[..], &right.names].concat(), on.span());
        if let Some(sessions) =
            [&left, &right].iter().find_map(|side| side.windows.as_ref().filter(|it| it.key.is_some()))
        {
            return refuse(sessions.span, format!("{GROUP_SESSIONS}; join their results"));
        }
        if left.has_total || right.has_total {
            return refuse(span, "an aggregate without `GROUP BY` cannot be joined; group both sides by a key");
        }
        let conditions = connected(Op::And, [self.condition(on, &mut Scope::of(&names))?]).args;

        let is_keyed = |rows: &Relation, table: &Relation| by_key(rows, table, &conditions).is_some();
        if !is_left && left.is_table && !is_keyed(&left, &right) && (!right.is_table || is_keyed(&right, &left)) {
            (left, right) = (right, left);
        }
        let Pairing { kind, left_key, right_key, fulfilled } = match (left.is_table, right.is_table) {
            (false, false) => self.within_time(&left, &right, &conditions, span)?,
            (true, false) => {
                return refuse(
                    span,
                    "a table cannot be the left side of a `LEFT JOIN` with a stream; begin with the stream",
                );
            }
            (_, true) => by_key(&left, &right, &conditions).ok_or_else(|| {
                let key = some_of(right.key.iter().flatten().map(|part| &part.name));
                let message =
                    format!("a table is joined by its whole key; compare {key} with `=` to a value of the same type");
                Refusal { span, message }
            })?,
        };

        let rest: Vec<_> = conditions.into_iter().enumerate().filter(|(index, _)| !fulfilled.contains(index)).collect();
        let condition =
            (!rest.is_empty()).then(|| connected(Op::And, rest.into_iter().map(|(_, condition)| condition)));
        let node = |left, right| {
            let join = Join { kind, is_left, left, right, left_key, right_key, condition, kept: Default::default() };
            Node::new(Origin::Join(Box::new(join)))
        };
        if right.is_table {
            return Ok(Relation { node: node(left.node, right.node), names, ..left });
        }
        let of_side = |side: &str, key: Vec<Named>| -> Vec<Named> {
            key.into_iter()
                .map(|it| Named { name: format!("{side}_{}", it.name.trim_start_matches('_')), ..it })
                .collect()
        };
        let mut key =
            left.key.zip(right.key).map(|(left, right)| [of_side("left", left), of_side("right", right)].concat());
        key.iter_mut().for_each(|key| make_unique(key));
        let is_corrected = is_left || left.is_corrected || right.is_corrected;
        Ok(Relation { key, is_corrected, ..Relation::new(node(left.node, right.node), names) })
    }

    fn within_time(
        &mut self,
        left: &Relation,
        right: &Relation,
        conditions: &[Expr],
        span: Span,
    ) -> Result<Pairing, Refusal> {
        let compared = across(left, right, conditions);
        let equal: Vec<_> = compared.iter().filter(|it| it.comparison == Comparison::Equal).collect();
        if equal.is_empty() {
            return refuse(span, "a join needs an equality of both sides, such as `a.id = b.id`");
        }
        let pairs = left.clocks.iter().flat_map(|left| right.clocks.iter().map(move |right| (left, right)));
        let mut bounded =
            pairs.filter_map(|(a, b)| Some((a, b, distance(&alike(left, a), &alike(right, b), &compared)?)));
        let Some((left, right, (from, to))) = bounded.next() else {
            return refuse(
                span,
                "a join of two streams needs bounds on TIMESTAMP columns of their topics, such as `AND b.t BETWEEN a.t \
                 AND a.t + INTERVAL '1 hour'`; or declare one side as a table, with a `PRIMARY KEY`",
            );
        };
        if from > to {
            return refuse(span, "no times are within these bounds; put the earlier bound first");
        }
        self.keep_time(left, span)?;
        self.keep_time(right, span)?;
        // The engine has whole milliseconds, so it gets wider bounds. The condition then checks the exact ones.
        let (from, to) = (from.div_euclid(MILLISECOND), -(-to).div_euclid(MILLISECOND));
        Ok(Pairing {
            kind: JoinKind::Within { from, to },
            left_key: equal.iter().map(|it| it.left.clone()).collect(),
            right_key: equal.iter().map(|it| it.right.clone()).collect(),
            fulfilled: equal.iter().map(|it| it.index).collect(),
        })
    }
}

fn across<'a>(left: &Relation, right: &Relation, conditions: &'a [Expr]) -> Vec<Across<'a>> {
    let of = |(index, condition): (usize, &'a Expr)| {
        let (Op::Compare(comparison), [a, b]) = (&condition.op, &condition.args[..]) else { return None };
        let sides = [(a, *comparison, b), (b, comparison.mirrored(), a)].into_iter();
        let mut fitting =
            sides.filter(|(a, _, b)| left.has_columns_of(a) && right.has_columns_of(b) && !b.columns().is_empty());
        fitting.next().map(|(left, comparison, right)| Across { index, left, comparison, right })
    };
    conditions.iter().enumerate().filter_map(of).collect()
}

/// Returns how `rows` find their partner in `table`, if the conditions name its whole key.
fn by_key(rows: &Relation, table: &Relation, conditions: &[Expr]) -> Option<Pairing> {
    let kind = if rows.is_table { JoinKind::Tables } else { JoinKind::Lookup };
    let mut pairing = Pairing { kind, left_key: Vec::new(), right_key: Vec::new(), fulfilled: Vec::new() };
    let compared = across(rows, table, conditions);
    for part in table.key.as_ref().filter(|_| table.is_table)? {
        let mut equal = compared.iter().filter(|it| it.comparison == Comparison::Equal);
        let is_widened =
            |it: &Expr| it.op == Op::Cast && it.kind.digits().is_some() && it.kind.scale() >= part.kind.scale();
        let is_part = |it: &Expr| it.as_column() == Some(part.id);
        let found = equal.find(|it| {
            is_part(it.right) || (is_widened(it.right) && part.kind.digits().is_some() && is_part(&it.right.args[0]))
        })?;
        if is_part(found.right) {
            pairing.fulfilled.push(found.index);
            pairing.left_key.push(found.left.clone());
        } else {
            // The nearest key is looked up, and the condition then checks that it is equal.
            let nearest = Expr::new(Op::TryCast, vec![found.left.clone()], part.kind.clone());
            pairing.left_key.push(Expr { text: found.left.text.clone(), ..nearest });
        }
    }
    Some(pairing)
}

/// Returns the least and the most microseconds by which the engine's time of the right row can follow the left one's.
fn distance(left: &[&Clock], right: &[&Clock], compared: &[Across<'_>]) -> Option<(i64, i64)> {
    let (mut from, mut to) = (None, None);
    for it in compared {
        let (Some(a), Some(b)) = (shift(it.left, left), shift(it.right, right)) else { continue };
        let apart = a - b;
        if matches!(it.comparison, Comparison::Equal | Comparison::Less | Comparison::AtMost) {
            from = from.max(Some(apart));
        }
        if matches!(it.comparison, Comparison::Equal | Comparison::Greater | Comparison::AtLeast) {
            to = Some(to.map_or(apart, |to: i64| to.min(apart)));
        }
    }
    from.zip(to)
}

/// Returns by how many microseconds an expression is after the engine's time, if it only adds to one of these clocks.
fn shift(expr: &Expr, clocks: &[&Clock]) -> Option<i64> {
    match expr.op {
        Op::Column(id) => clocks.iter().find(|clock| clock.column == id).map(|clock| -clock.offset),
        Op::Call(Function::Shift(by)) => {
            Some(shift(&expr.args[0], clocks)? + by).filter(|sum| sum.abs() < i64::MAX / 8)
        }
        _ => None,
    }
}

/// Returns the clocks that tell the same time as this one, as both bounds of a window do.
fn alike<'a>(rows: &'a Relation, clock: &Clock) -> Vec<&'a Clock> {
    rows.clocks.iter().filter(|other| other.sources == clock.sources).collect()
}
