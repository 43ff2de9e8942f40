//! Binds a whole query: `WITH`, `UNION ALL`, `ORDER BY` and `LIMIT`.

use std::collections::BTreeSet;
use std::rc::Rc;

use sqlparser::ast::{self, Expr as Sql, LimitClause, OrderBySort, SetExpr, SetOperator, SetQuantifier, Spanned};

use super::calls::small_number;
use super::scope::{Binder, Clock, Item, Named, Relation, Scope, make_unique};
use super::typing::common_type;
use crate::error::{Refusal, refuse};
use crate::expr::tree::Expr;
use crate::plan::{Direction, Mode, Node, Order, Origin, Plan};
use crate::syntax::{Script, USE_DUCKDB, refuse_clauses};
use crate::value::types::Column;

impl Binder<'_> {
    pub(crate) fn plan(&mut self, script: &Script) -> Result<Plan, Refusal> {
        let (mut rows, order, sorted_by) = self.query(&script.query, true).map_err(|it| it.within(script.start))?;
        let mut key = None;
        if self.mode != Mode::Once && (rows.is_table || rows.is_corrected) {
            let Some(parts) = &mut rows.key else {
                return refuse(
                    script.start,
                    "later records can correct these results, and no key says which row to replace; put `UNION ALL` and \
                     `unnest` before the window or the `LEFT JOIN`, or end with `GROUP BY`",
                );
            };
            // A field of the key has the name that its column has in the result.
            for part in parts.iter_mut() {
                part.name = rows.names.iter().find(|named| named.id == part.id).unwrap_or(&*part).name.clone();
            }
            key = rows.key.take();
            let mut all = [&rows.names[..], key.as_deref().unwrap_or_default()].concat();
            make_unique(&mut all);
            for (part, unique) in key.iter_mut().flatten().zip(&all[rows.names.len()..]) {
                if rows.names.iter().all(|named| named.id != part.id) {
                    part.name.clone_from(&unique.name);
                }
            }
        }

        let of_stream = key.iter().flatten().filter(|_| !rows.is_table);
        let outputs: Vec<_> = rows.names.iter().chain(of_stream).map(Named::expr).chain(sorted_by).collect();
        let mut sources = std::mem::take(&mut self.sources);
        rows.node.prune(&mut outputs.iter().flat_map(Expr::columns).collect::<BTreeSet<_>>(), &mut sources);
        let columns =
            |names: &[Named]| names.iter().map(|named| Column::new(&named.name, named.kind.clone())).collect();
        Ok(Plan {
            mode: self.mode,
            sources,
            columns: columns(&rows.names),
            key: key.as_deref().map(columns),
            root: rows.node,
            outputs,
            order,
            text: script.normal_form.clone(),
        })
    }

    pub(super) fn subquery(&mut self, query: &ast::Query) -> Result<Relation, Refusal> {
        Ok(self.query(query, false)?.0)
    }

    /// Also returns the order, and the values by which it sorts.
    fn query(&mut self, query: &ast::Query, is_outermost: bool) -> Result<(Relation, Order, Vec<Expr>), Refusal> {
        let ast::Query {
            with,
            body,
            order_by,
            limit_clause,
            fetch,
            locks,
            for_clause,
            settings,
            format_clause,
            pipe_operators,
        } = query;
        let is_foreign = for_clause.is_some() || settings.is_some() || format_clause.is_some();
        if fetch.is_some() || is_foreign || !locks.is_empty() || !pipe_operators.is_empty() {
            return refuse(
                query.span(),
                "a clause at the end of this query is not supported; there are `ORDER BY`, `LIMIT` and `OFFSET`",
            );
        }
        if let Some(span) = order_by.as_ref().map(Spanned::span).or_else(|| limit_clause.as_ref().map(Spanned::span)) {
            let sorting = "`ORDER BY` or `LIMIT`";
            refuse_clauses(
                span,
                &[
                    (
                        self.mode != Mode::Once,
                        &format!("{sorting} in a query without an end"),
                        "sort where the results are read, or run the query once",
                    ),
                    (!is_outermost, &format!("{sorting} in a subquery"), "move it to the end of the whole query"),
                ],
            )?;
        }

        let visible = self.with.len();
        if let Some(ast::With { with_token, recursive, cte_tables }) = with {
            refuse_clauses(with_token.0.span, &[(*recursive, "`RECURSIVE`", USE_DUCKDB)])?;
            for part in cte_tables {
                let ast::Cte { alias, query: _, from, materialized: _, closing_paren_token: _ } = part;
                let is_taken =
                    self.with[visible..].iter().any(|it| it.alias.name.value.eq_ignore_ascii_case(&alias.name.value));
                if is_taken || from.is_some() {
                    return refuse(
                        alias.name.span,
                        "write each part of `WITH` as `name AS (SELECT ...)`, with a name of its own",
                    );
                }
                self.with.push(Rc::new(part.clone()));
            }
        }
        let (sorted_by, directions) = sorting(order_by.as_ref())?;
        let (rows, sorted_by) = self.body(body, &sorted_by)?;
        self.with.truncate(visible);

        let mut order = Order { directions, ..Order::default() };
        match limit_clause {
            None => {}
            Some(LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
                order.limit = limit.as_ref().map(|sql| self.row_count(sql)).transpose()?;
                order.offset = offset.as_ref().map_or(Ok(0), |ast::Offset { value, rows: _ }| self.row_count(value))?;
            }
            Some(other) => return refuse(other.span(), "write `LIMIT 10 OFFSET 20`"),
        }
        Ok((rows, order, sorted_by))
    }

    fn row_count(&mut self, sql: &Sql) -> Result<usize, Refusal> {
        small_number(&self.expr(sql, &mut Scope::of(&[]))?, 1 << 60).map_err(|refusal| refusal.within(sql.span()))
    }

    fn body(&mut self, body: &SetExpr, order: &[&Sql]) -> Result<(Relation, Vec<Expr>), Refusal> {
        let rows = match body {
            SetExpr::Select(select) => return self.select(select, order),
            SetExpr::Query(query) => self.subquery(query)?,
            SetExpr::SetOperation { left, op: SetOperator::Union, set_quantifier: SetQuantifier::All, right } => {
                // The left side may be a long chain.
                self.count_relation(sqlparser::tokenizer::Span::empty())?;
                let sides = [self.body(left, &[])?.0, self.body(right, &[])?.0];
                self.union(sides, right)?
            }
            SetExpr::SetOperation { left: _, op: _, set_quantifier: _, right } => {
                return refuse(
                    right.span(),
                    "the only set operation is `UNION ALL`; `SELECT DISTINCT` around it removes duplicates",
                );
            }
            _ => return refuse(body.span(), "a query begins with `SELECT` or `WITH`, and reads a topic"),
        };
        let item = |named: &Named| Item { name: named.name.clone(), expr: named.expr(), span: body.span() };
        let items: Vec<_> = rows.names.iter().take(if order.is_empty() { 0 } else { usize::MAX }).map(item).collect();
        let mut scope = Scope { aliases: &items, ..Scope::of(&rows.names) };
        let order =
            order.iter().map(|sql| Ok(self.order_item(sql, &mut scope)?.expr)).collect::<Result<_, Refusal>>()?;
        Ok((rows, order))
    }

    fn union(&mut self, mut sides: [Relation; 2], sql: &SetExpr) -> Result<Relation, Refusal> {
        let span = sql.span();
        sides.iter_mut().try_for_each(|side| self.need_stream(side, "`UNION ALL`", span))?;
        let [left, right] = &sides;
        if left.names.len() != right.names.len() {
            return refuse(
                span,
                format!("the sides of `UNION ALL` have {} and {} columns", left.names.len(), right.names.len()),
            );
        }
        let (mut names, mut clocks) = (Vec::new(), Vec::new());
        for (a, b) in left.names.iter().zip(&right.names) {
            let kind = common_type([&a.kind, &b.kind].into_iter()).map_err(|refusal| refusal.within(span))?;
            let column = self.ids(1);
            names.push(Named::new(&a.name, column, kind));
            if let (Some(a), Some(b)) = (left.clock_of(&a.expr()), right.clock_of(&b.expr()))
                && (a.offset, a.period) == (b.offset, b.period)
            {
                clocks.push(Clock { column, sources: [&a.sources[..], &b.sources].concat(), ..a.clone() });
            }
        }
        let (is_corrected, has_total) = (left.is_corrected || right.is_corrected, left.has_total || right.has_total);
        let branch = |side: Relation| {
            (side.node, side.names.iter().zip(&names).map(|(own, both)| own.expr().cast(&both.kind)).collect())
        };
        let origin =
            Origin::Union { branches: sides.map(branch).into(), columns: names.iter().map(|named| named.id).collect() };
        Ok(Relation { is_corrected, has_total, clocks, ..Relation::new(Node::new(origin), names) })
    }
}

fn sorting(order_by: Option<&ast::OrderBy>) -> Result<(Vec<&Sql>, Vec<Direction>), Refusal> {
    let items = match order_by {
        None => &[][..],
        Some(ast::OrderBy { kind: ast::OrderByKind::Expressions(items), interpolate: None }) => items,
        Some(other) => return refuse(other.span(), "list the columns after `ORDER BY`"),
    };
    let mut sorting = (Vec::new(), Vec::new());
    for ast::OrderByExpr { expr, options: ast::OrderByOptions { sort, nulls_first }, with_fill } in items {
        if with_fill.is_some() || matches!(sort, Some(OrderBySort::Using(_))) {
            return refuse(expr.span(), "an order takes only `ASC`, `DESC`, `NULLS FIRST` and `NULLS LAST`");
        }
        let is_descending = matches!(sort, Some(OrderBySort::Desc));
        sorting.0.push(expr);
        sorting.1.push(Direction { is_descending, has_nulls_first: *nulls_first == Some(true) });
    }
    Ok(sorting)
}
