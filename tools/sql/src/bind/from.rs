//! Binds `FROM`: topics, parts of `WITH`, subqueries and `unnest`.

use sqlparser::ast::{self, JoinConstraint, JoinOperator, Spanned, TableAlias, TableFactor};
use sqlparser::tokenizer::Span;

use super::calls::plain_arguments;
use super::scope::{Binder, Clock, Named, Relation, Scope};
use crate::error::{Refusal, refuse};
use crate::plan::{Node, Origin, Step};
use crate::syntax::{Declaration, USE_DUCKDB, dotted};
use crate::value::time::MILLISECOND;
use crate::value::types::Type;

/// An item of `FROM`.
enum Factor<'a> {
    Table(String),
    Call(String, Vec<&'a ast::Expr>),
    Subquery(&'a ast::Query),
}

impl Binder<'_> {
    pub(super) fn from(&mut self, tables: &[ast::TableWithJoins], span: Span) -> Result<Relation, Refusal> {
        let mut all = None;
        for ast::TableWithJoins { relation, joins } in tables {
            let mut rows = match all {
                Some(rows) => self.unnest(rows, relation)?,
                None => self.relation(relation)?,
            };
            for ast::Join { relation, global, join_operator } in joins {
                let span = relation.span();
                let (is_left, constraint) = match join_operator {
                    JoinOperator::CrossJoin(JoinConstraint::None) if !global => {
                        rows = self.unnest(rows, relation)?;
                        continue;
                    }
                    JoinOperator::Join(constraint) | JoinOperator::Inner(constraint) if !global => (false, constraint),
                    JoinOperator::Left(constraint) | JoinOperator::LeftOuter(constraint) if !global => {
                        (true, constraint)
                    }
                    JoinOperator::Right(_) | JoinOperator::RightOuter(_) => {
                        return refuse(
                            span,
                            "`RIGHT JOIN` is not supported; exchange the sides, and write `LEFT JOIN`",
                        );
                    }
                    _ => return refuse(span, format!("the joins are `JOIN` and `LEFT JOIN`; {USE_DUCKDB}")),
                };
                let JoinConstraint::On(on) = constraint else {
                    return refuse(span, "a join needs a condition such as `ON a.id = b.id`");
                };
                let right = self.relation(relation)?;
                rows = self.join(rows, right, is_left, on)?;
            }
            all = Some(rows);
        }
        all.map_or_else(|| refuse(span, "a query needs `FROM` and a topic"), Ok)
    }

    fn relation(&mut self, sql: &TableFactor) -> Result<Relation, Refusal> {
        let (factor, alias, span) = factor(sql)?;
        let (mut rows, name) = match factor {
            Factor::Table(name) => (self.table(&name, span)?, name.rsplit('.').next().map(str::to_owned)),
            Factor::Call(name, _) if name == "unnest" => {
                return refuse(
                    span,
                    "`unnest` follows a topic and a comma, as in `FROM posts, unnest(tags) AS t(tag)`",
                );
            }
            Factor::Call(name, args) => (self.windows(&name, &args, span)?, Some(name)),
            Factor::Subquery(query) => (self.subquery(query)?, None),
        };
        rename(&mut rows.names, name, alias)?;
        Ok(rows)
    }

    /// Binds a name in `FROM`.
    pub(super) fn table(&mut self, name: &str, span: Span) -> Result<Relation, Refusal> {
        if let Some(index) = self.with.iter().rposition(|part| part.alias.name.value.eq_ignore_ascii_case(name)) {
            // Each use gets columns of its own. A part sees only those before it.
            let hidden = self.with.split_off(index);
            let bound = self.subquery(&hidden[0].query);
            let mut rows = bound?;
            rename(&mut rows.names, None, Some(&hidden[0].alias))?;
            self.with.extend(hidden);
            return Ok(rows);
        }
        self.count_relation(span)?;
        let declaration = self.declarations.iter().find(|it| it.name.eq_ignore_ascii_case(name));
        let name = declaration.map_or(name, |it| &it.name);
        let Some(index) = self.sources.iter().position(|source| source.name == name) else {
            self.wanted = Some(declaration.cloned().unwrap_or_else(|| Declaration::of_topic(name, span)));
            return refuse(span, format!("the columns of `{name}` are not known"));
        };

        let first = self.ids(self.sources[index].columns.len());
        let source = &self.sources[index];
        let named = |at: usize| Named {
            is_hidden: source.is_hidden(at),
            ..Named::new(&source.columns[at].name, first + at, source.columns[at].kind.clone())
        };
        let all = 0..source.columns.len();
        let times = all.clone().filter(|at| !source.is_table() && source.columns[*at].kind == Type::Timestamp);
        let clock = |at| Clock { column: first + at, sources: vec![(index, at)], offset: 0, period: Some(MILLISECOND) };
        let names = all.filter(|at| source.has_name_for(*at)).map(named).collect();
        Ok(Relation {
            key: Some(source.identity().into_iter().map(named).collect()),
            is_table: source.is_table(),
            clocks: times.map(clock).collect(),
            ..Relation::new(Node::new(Origin::Scan { source: index, first }), names)
        })
    }

    /// Binds what follows a comma or `CROSS JOIN`.
    fn unnest(&mut self, mut rows: Relation, sql: &TableFactor) -> Result<Relation, Refusal> {
        let (factor, alias, span) = factor(sql)?;
        let list = match factor {
            Factor::Call(name, args) if name == "unnest" && args.len() == 1 => {
                self.expr(args[0], &mut Scope::of(&rows.names))?
            }
            _ => {
                return refuse(
                    span,
                    "a cross join is not supported; write `JOIN ... ON a.id = b.id`, or `unnest(list)`",
                );
            }
        };
        let Type::List(item) = &list.kind else {
            return refuse(span, format!("`unnest` takes a list, and `{}` has the type {}", list.shown(), list.kind));
        };
        self.count_relation(span)?;
        self.need_stream(&mut rows, "`unnest`", span)?;
        let mut names = [Named::new("unnest", self.ids(1), (**item).clone())];
        rename(&mut names, Some("unnest".to_owned()), alias)?;
        rows.node.steps.push(Step::Unnest(names[0].id, list));
        rows.names.extend(names);
        Ok(Relation { key: None, ..rows })
    }
}

fn factor(sql: &TableFactor) -> Result<(Factor<'_>, Option<&TableAlias>, Span), Refusal> {
    let call =
        |name: &ast::ObjectName, args| Ok(Factor::Call(dotted(name)?.to_ascii_lowercase(), plain_arguments(args)?));
    match sql {
        TableFactor::Table {
            name,
            alias,
            args,
            with_hints,
            version: None,
            with_ordinality: false,
            partitions,
            json_path: None,
            sample: None,
            index_directives,
            inheritance: None,
        } if with_hints.is_empty() && partitions.is_empty() && index_directives.is_empty() => {
            let factor = match args {
                None => dotted(name).map(Factor::Table),
                Some(ast::TableFunctionArgs { args, settings: None }) => call(name, args),
                Some(_) => refuse(name.span(), "`SETTINGS` is not supported; leave it out"),
            };
            Ok((factor?, alias.as_ref(), name.span()))
        }
        TableFactor::Function { lateral: _, name, args, with_ordinality: false, alias } => {
            Ok((call(name, args)?, alias.as_ref(), name.span()))
        }
        TableFactor::Derived { lateral: false, subquery, alias, sample: None } => {
            Ok((Factor::Subquery(subquery), alias.as_ref(), subquery.span()))
        }
        _ => refuse(
            sql.span(),
            format!("`FROM` takes a topic, a subquery, windows or `unnest`, without further clauses; {USE_DUCKDB}"),
        ),
    }
}

/// Gives columns the name of their table, and the names of its alias.
fn rename(names: &mut [Named], mut table: Option<String>, alias: Option<&TableAlias>) -> Result<(), Refusal> {
    if let Some(TableAlias { explicit: _, name, columns, at }) = alias {
        let mut shown = names.iter_mut().filter(|named| !named.is_hidden);
        for ast::TableAliasColumnDef { name, data_type } in columns {
            match shown.next().filter(|_| data_type.is_none()) {
                Some(named) => named.name.clone_from(&name.value),
                None => return refuse(name.span, "an alias has at most one name for each column, and no types"),
            }
        }
        if let Some(at) = at {
            return refuse(at.span, "`AT` is not supported; leave it out");
        }
        table = Some(name.value.clone());
    }
    names.iter_mut().for_each(|named| named.table.clone_from(&table));
    Ok(())
}
