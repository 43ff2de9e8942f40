//! Binds one `SELECT`.

use sqlparser::ast::{self, Expr as Sql, GroupByExpr, SelectItem, SelectItemQualifiedWildcardKind, Spanned, Value};
use sqlparser::tokenizer::Span;

use super::scope::{Aggregates, Binder, Item, Named, Relation, Scope, make_unique};
use super::windows::GROUP_SESSIONS;
use crate::error::{Refusal, refuse};
use crate::expr::tree::Expr;
use crate::plan::Step;
use crate::syntax::{USE_DUCKDB, dotted, refuse_clauses};

impl Binder<'_> {
    /// Also returns the values of `order` for the relation's rows.
    pub(super) fn select(&mut self, select: &ast::Select, order: &[&Sql]) -> Result<(Relation, Vec<Expr>), Refusal> {
        let ast::Select {
            select_token,
            optimizer_hints,
            distinct,
            select_modifiers,
            top,
            top_before_distinct: _,
            projection,
            exclude,
            into,
            from,
            lateral_views,
            prewhere,
            selection,
            connect_by,
            group_by,
            cluster_by,
            distribute_by,
            sort_by,
            having,
            named_window,
            qualify,
            window_before_qualify: _,
            value_table_mode,
            flavor,
        } = select;
        let span = select_token.0.span;
        let is_foreign =
            (select_modifiers.is_some() || exclude.is_some() || prewhere.is_some() || value_table_mode.is_some())
                || !(top.is_none() && optimizer_hints.is_empty() && lateral_views.is_empty() && connect_by.is_empty())
                || !(cluster_by.is_empty() && distribute_by.is_empty() && sort_by.is_empty());
        refuse_clauses(
            span,
            &[
                (
                    matches!(distinct, Some(ast::Distinct::On(_))),
                    "`DISTINCT ON`",
                    "a `PRIMARY KEY` keeps the last row of each key",
                ),
                (into.is_some(), "`INTO`", "to write results to a topic, put the query in a pipe"),
                (qualify.is_some() || !named_window.is_empty(), "`QUALIFY` or `WINDOW`", USE_DUCKDB),
                (*flavor == ast::SelectFlavor::FromFirstNoSelect, "a query without `SELECT`", "begin with `SELECT *`"),
                (is_foreign, "a clause of this `SELECT`", "it takes `FROM`, `WHERE`, `GROUP BY` and `HAVING`"),
            ],
        )?;
        self.count_relation(span)?;

        let mut rows = self.from(from, span)?;
        if let Some(sql) = selection {
            let condition = self.condition(sql, &mut Scope::of(&rows.names))?;
            rows.node.steps.push(Step::Filter(condition));
        }
        let (names, mut aggregates) = (rows.names.clone(), Aggregates::default());
        let mut items =
            self.items(projection, &mut Scope { aggregates: Some(&mut aggregates), ..Scope::of(&names) })?;
        let keys = self.group_keys(group_by, &Scope { aliases: &items, ..Scope::of(&names) }, &aggregates)?;
        let mut scope = Scope { names: &names, aliases: &items, keys: Some(&keys), aggregates: Some(&mut aggregates) };
        let having =
            having.as_ref().map(|sql| self.condition(sql, &mut scope).map(|it| (it, sql.span()))).transpose()?;
        scope.keys = None;
        let mut order = order.iter().map(|sql| self.order_item(sql, &mut scope)).collect::<Result<Vec<_>, _>>()?;

        if !keys.is_empty() || !aggregates.parts.is_empty() || having.is_some() {
            let (groups, grouped) = self.group(rows, keys, aggregates, span)?;
            rows = groups;
            rows.node.steps.extend(having.map(|(it, span)| grouped.rewritten(it, span)).transpose()?.map(Step::Filter));
            for item in items.iter_mut().chain(&mut order) {
                item.expr = grouped.rewritten(item.expr.clone(), item.span)?;
            }
        }
        if let Some(sessions) = rows.windows.as_ref().filter(|windows| windows.key.is_some()) {
            return refuse(sessions.span, GROUP_SESSIONS);
        }
        if *distinct == Some(ast::Distinct::Distinct) {
            let (groups, grouped) = self.group(rows, items.clone(), Aggregates::default(), span)?;
            rows = groups;
            for item in items.iter_mut().chain(&mut order) {
                let rewritten = grouped.rewritten(item.expr.clone(), item.span);
                item.expr = rewritten.or_else(|_| refuse(item.span, "with `DISTINCT`, order by what is selected"))?;
            }
        }

        rows.names.clear();
        for Item { name, expr, span: _ } in items {
            let kind = expr.kind.clone();
            let named = Named::new(name, self.computed(&mut rows, expr), kind);
            rows.names.push(named);
        }
        make_unique(&mut rows.names);
        Ok((rows, order.into_iter().map(|item| item.expr).collect()))
    }

    fn items(&mut self, projection: &[SelectItem], scope: &mut Scope<'_>) -> Result<Vec<Item>, Refusal> {
        let mut items = Vec::new();
        for item in projection {
            let span = item.span();
            let (table, options) = match item {
                SelectItem::UnnamedExpr(sql) => {
                    items.push(Item { name: name_of(sql, scope), expr: self.expr(sql, scope)?, span });
                    continue;
                }
                SelectItem::ExprWithAlias { expr, alias } => {
                    items.push(Item { name: alias.value.clone(), expr: self.expr(expr, scope)?, span });
                    continue;
                }
                SelectItem::Wildcard(options) => (None, options),
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), options) => {
                    (Some(dotted(name)?), options)
                }
                _ => return refuse(span, "select an expression, perhaps with `AS name`, or `*`"),
            };
            let ast::WildcardAdditionalOptions {
                wildcard_token: _,
                opt_ilike: None,
                opt_exclude: None,
                opt_except: None,
                opt_replace: None,
                opt_rename: None,
                opt_alias: None,
            } = options
            else {
                return refuse(span, "`*` takes no further clause; list the columns");
            };
            let is_meant = |named: &&Named| !named.is_hidden && table.as_ref().is_none_or(|table| named.is_in(table));
            let before = items.len();
            let size = |it: &Named| 1 + it.name.len() / 64 + it.kind.size();
            self.count_size(scope.names.iter().filter(is_meant).map(size).sum())?;
            items.extend(scope.names.iter().filter(is_meant).map(|it| Item {
                name: it.name.clone(),
                expr: it.expr(),
                span,
            }));
            if items.len() == before {
                return refuse(
                    span,
                    "no column is known here; check the table's name, or declare its columns with `CREATE TABLE`",
                );
            }
        }
        Ok(items)
    }

    /// A bare name in `ORDER BY` is first of all that of a result.
    pub(super) fn order_item(&mut self, sql: &Sql, scope: &mut Scope<'_>) -> Result<Item, Refusal> {
        let named =
            if let Sql::Identifier(name) = bare(sql) { scope.alias(name)? } else { numbered(sql, scope.aliases)? };
        let expr = match named {
            Some(item) => item.expr.clone(),
            None => self.expr(sql, scope)?,
        };
        if !expr.kind.is_ordered() {
            return super::typing::unordered(&expr.kind).map_err(|refusal| refusal.within(sql.span()));
        }
        self.count_size(expr.size())?;
        Ok(Item { name: String::new(), expr, span: sql.span() })
    }

    fn group_keys(
        &mut self,
        group_by: &GroupByExpr,
        scope: &Scope<'_>,
        aggregates: &Aggregates,
    ) -> Result<Vec<Item>, Refusal> {
        let items = scope.aliases;
        let exprs = match group_by {
            GroupByExpr::Expressions(exprs, modifiers) if modifiers.is_empty() => exprs,
            GroupByExpr::All(modifiers) if modifiers.is_empty() => {
                let keys =
                    items.iter().filter(|item| !aggregates.are_in(&item.expr) && !item.expr.columns().is_empty());
                let keys: Vec<_> = keys.cloned().collect();
                if keys.is_empty() && aggregates.parts.is_empty() {
                    return refuse(Span::empty(), "`GROUP BY ALL` finds no column to group by");
                }
                return Ok(keys);
            }
            _ => return refuse(group_by.span(), format!("this kind of `GROUP BY` is not supported; {USE_DUCKDB}")),
        };
        let mut keys = Vec::new();
        for sql in exprs {
            let named = match bare(sql) {
                Sql::Identifier(name) if scope.column(None, name)?.is_none() => scope.alias(name)?,
                _ => numbered(sql, items)?,
            };
            let expr = match named {
                Some(item) if aggregates.are_in(&item.expr) => {
                    return refuse(sql.span(), "a group cannot be by an aggregate");
                }
                Some(item) => item.expr.clone(),
                None => self.expr(sql, &mut Scope::of(scope.names))?,
            };
            self.count_size(expr.size())?;
            keys.push(Item {
                name: named.map_or_else(|| name_of(sql, scope), |item| item.name.clone()),
                expr,
                span: sql.span(),
            });
        }
        Ok(keys)
    }
}

fn bare(sql: &Sql) -> &Sql {
    if let Sql::Nested(inner) = sql { bare(inner) } else { sql }
}

/// Returns the item that a number in `GROUP BY` or `ORDER BY` stands for.
fn numbered<'a>(sql: &Sql, items: &'a [Item]) -> Result<Option<&'a Item>, Refusal> {
    let number = match bare(sql) {
        Sql::Value(ast::ValueWithSpan { value: Value::Number(number, _), span: _ }) => number.parse::<usize>().ok(),
        Sql::Value(_) => None,
        Sql::UnaryOp { op: ast::UnaryOperator::Minus, expr } if matches!(bare(expr), Sql::Value(_)) => None,
        _ => return Ok(None),
    };
    match number.and_then(|number| items.get(number.checked_sub(1)?)) {
        None => refuse(sql.span(), format!("a constant here is the number of a result, from 1 to {}", items.len())),
        item => Ok(item),
    }
}

/// Returns the name of a result without `AS`.
fn name_of(sql: &Sql, scope: &Scope<'_>) -> String {
    let (table, name) = match bare(sql) {
        Sql::Identifier(name) => (None, name),
        Sql::CompoundIdentifier(names) if let [.., table, name] = &names[..] => (Some(table.value.as_str()), name),
        other => return other.to_string(),
    };
    scope.column(table, name).ok().flatten().map_or(&name.value, |column| &column.name).clone()
}
