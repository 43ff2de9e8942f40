//! Binds aggregates and groups. An aggregate is an expression of parts that [merge](crate::expr::sums).

use std::cmp::Ordering;

use sqlparser::ast::{Expr as Sql, Spanned};
use sqlparser::tokenizer::Span;

use super::scope::{Aggregates, Binder, Item, Named, Relation, Scope, make_unique};
use super::typing::{self, integer};
use crate::error::{Refusal, refuse};
use crate::expr::function::Function;
use crate::expr::sums::Merge;
use crate::expr::tree::{ColumnId, Comparison, Expr, Op};
use crate::plan::{Group, Mode, Node, Origin, Shape, Step};
use crate::value::types::{DIGITS_MAX, Type};

/// Any number of values with this many digits can be added in 128 bits.
const SMALL_DIGITS_MAX: u8 = 19;

/// What an expression may read after `GROUP BY`.
pub(super) struct Grouped {
    keys: Vec<(Expr, ColumnId)>,
    parts: Vec<ColumnId>,
}

impl Binder<'_> {
    pub(super) fn aggregate(
        &mut self,
        name: &str,
        args: &[&Sql],
        filter: Option<&Sql>,
        span: Span,
        scope: &mut Scope<'_>,
    ) -> Result<Expr, Refusal> {
        let mut inner = Scope::of(scope.names);
        let Some(aggregates) = scope.aggregates.as_deref_mut() else {
            return refuse(
                span,
                format!("`{name}` is allowed in `SELECT` and `HAVING`, and not inside another aggregate"),
            );
        };
        let mut value = match args {
            [] if name == "count" => integer(1, Type::BigInt),
            [arg] => self.expr(arg, &mut inner)?,
            _ => return refuse(span, format!("`{name}` takes one argument")),
        };
        let kind = value.kind.clone();
        if let Some(filter) = filter {
            // As in DuckDB, the argument is computed for the rows that the filter drops too.
            let (condition, argument) = (self.condition(filter, &mut inner)?, self.argument(value, aggregates));
            value = Expr::new(Op::Case, vec![condition, argument, Expr::null(kind.clone())], kind.clone());
        }
        let value = self.argument(value, aggregates);

        if let "min" | "max" = name {
            if !kind.is_ordered() {
                return typing::unordered(&kind);
            }
            aggregates.extreme.get_or_insert(span);
            return Ok(self.part(
                Merge::Keep(if name == "min" { Ordering::Less } else { Ordering::Greater }),
                value,
                aggregates,
            ));
        }
        let count = self.count(value.clone(), aggregates);
        if name == "count" {
            return Ok(count);
        }
        typing::number_type(&[&value]).map_err(|refusal| refusal.within(args[0].span()))?;
        let mut result = self.sum(value, aggregates);
        if name == "avg" {
            result = match result.kind {
                Type::Double => typing::quotient(result, count.clone())?,
                _ => Expr::call(Function::Mean, vec![result, count.clone()], Type::Double),
            };
        }
        // A sum stays zero when the last value has left its group, and must be null then. In a query that runs once,
        // none leaves.
        if self.mode == Mode::Once {
            return Ok(result);
        }
        let kind = result.kind.clone();
        Ok(Expr::new(Op::Case, vec![is_positive(count), result, Expr::null(kind.clone())], kind))
    }

    fn argument(&mut self, value: Expr, aggregates: &mut Aggregates) -> Expr {
        if value.args.is_empty() {
            return value;
        }
        let known = aggregates.arguments.iter().find(|(_, it)| *it == value).map(|(id, _)| *id);
        let id = known.unwrap_or_else(|| self.ids(1));
        let column = Expr { text: value.text.clone(), ..Expr::column(id, value.kind.clone()) };
        aggregates.arguments.extend(known.is_none().then_some((id, value)));
        column
    }

    fn part(&mut self, merge: Merge, value: Expr, aggregates: &mut Aggregates) -> Expr {
        let known = aggregates.parts.iter().find(|it| (it.1, &it.2) == (merge, &value)).map(|(id, _, _)| *id);
        let id = known.unwrap_or_else(|| self.ids(1));
        let column = Expr::column(id, value.kind.clone());
        aggregates.parts.extend(known.is_none().then_some((id, merge, value)));
        column
    }

    fn count(&mut self, value: Expr, aggregates: &mut Aggregates) -> Expr {
        let [zero, one] = [0, 1].map(|number| integer(number, Type::BigInt));
        let counted = Expr::new(Op::Case, vec![Expr::test(Op::IsNull, vec![value]), zero.clone(), one], Type::BigInt);
        Expr::new(Op::Coalesce, vec![self.part(Merge::Add, counted, aggregates), zero], Type::BigInt)
    }

    fn sum(&mut self, value: Expr, aggregates: &mut Aggregates) -> Expr {
        let mut part =
            |function, kind| self.part(Merge::Add, Expr::call(function, vec![value.clone()], kind), aggregates);
        let Some((precision, scale)) = value.kind.digits() else {
            let limbs = part(Function::ToLimbs, Type::List(Box::new(Type::HugeInt)));
            return Expr::call(Function::FromLimbs, vec![limbs], Type::Double);
        };
        let kind = if value.kind.is_integer() { Type::HugeInt } else { Type::Decimal { precision: DIGITS_MAX, scale } };
        if precision <= SMALL_DIGITS_MAX {
            return self.part(Merge::Add, value.cast(&kind), aggregates);
        }
        let halves = [Function::HighBits, Function::LowBits].map(|half| part(half, Type::HugeInt));
        Expr::call(Function::FromBits, halves.into(), kind)
    }

    /// Returns the groups of a relation. They have no names yet.
    pub(super) fn group(
        &mut self,
        mut input: Relation,
        mut keys: Vec<Item>,
        mut aggregates: Aggregates,
        span: Span,
    ) -> Result<(Relation, Grouped), Refusal> {
        if let Some(span) = aggregates.extreme.filter(|_| input.is_table && self.mode != Mode::Once) {
            return refuse(
                span,
                "`min` and `max` cannot follow the changes of a table or of groups, because a value that leaves cannot \
                 be subtracted; apply them to a stream or a window, or run the query once",
            );
        }
        if input.has_total && self.mode == Mode::Once {
            return refuse(
                span,
                "an aggregate without `GROUP BY` cannot be grouped again; compute both in one `SELECT`",
            );
        }
        let mut seen = Vec::new();
        keys.retain(|key| {
            let is_new = !seen.contains(&key.expr);
            seen.push(key.expr.clone());
            is_new
        });
        let windows = self.windows_of_group(&mut input, &keys, &aggregates)?;
        let has_rows = match windows.as_ref().map(|it| it.window.shape) {
            Some(Shape::Session { gap: _ }) => Some(is_positive(self.count(integer(1, Type::BigInt), &mut aggregates))),
            _ => None,
        };
        let Aggregates { arguments, parts, extreme: _ } = aggregates;
        input.node.steps.extend(arguments.into_iter().map(|(id, expr)| Step::Compute(id, expr)));

        let mut grouped = Grouped { keys: Vec::new(), parts: parts.iter().map(|(id, _, _)| *id).collect() };
        let mut group =
            Group { input: input.node, keys: Vec::new(), parts, window: windows.as_ref().map(|it| it.window) };
        let mut key = Vec::new();
        for Item { name, expr, span: _ } in keys {
            // The window itself gives its bounds.
            let bound = group.window.and_then(|window| expr.as_column().filter(|id| window.has_bound(*id)));
            let id = bound.unwrap_or_else(|| self.ids(1));
            key.push(Named::new(name, id, expr.kind.clone()));
            group.keys.extend(bound.is_none().then(|| (id, expr.clone())));
            grouped.keys.push((expr, id));
        }
        make_unique(&mut key);

        let mut node = Node::new(Origin::Group(Box::new(group)));
        node.steps.extend(has_rows.map(Step::Filter));
        let relation = Relation {
            has_total: key.is_empty(),
            key: Some(key),
            is_table: windows.is_none(),
            is_corrected: windows.is_some(),
            clocks: windows.map_or_else(Vec::new, |windows| windows.clocks_of_results()),
            ..Relation::new(node, Vec::new())
        };
        Ok((relation, grouped))
    }
}

impl Grouped {
    /// Returns an expression for the rows of the groups.
    pub(super) fn rewritten(&self, expr: Expr, span: Span) -> Result<Expr, Refusal> {
        if let Some((_, id)) = self.keys.iter().find(|(key, _)| *key == expr) {
            return Ok(Expr { op: Op::Column(*id), args: Vec::new(), ..expr });
        }
        if expr.as_column().is_some_and(|id| !self.parts.contains(&id)) {
            return refuse(
                span,
                format!("`{}` must be in `GROUP BY`, or inside an aggregate such as `max`", expr.shown()),
            );
        }
        let args = expr.args.into_iter().map(|arg| self.rewritten(arg, span)).collect::<Result<_, _>>()?;
        Ok(Expr { args, ..expr })
    }
}

impl Aggregates {
    pub(super) fn are_in(&self, expr: &Expr) -> bool {
        expr.columns().iter().any(|id| self.parts.iter().any(|(part, _, _)| part == id))
    }
}

fn is_positive(count: Expr) -> Expr {
    Expr::test(Op::Compare(Comparison::Greater), vec![count, integer(0, Type::BigInt)])
}
