//! Binds `tumble`, `hop` and `session`.
//!
//! Each adds the columns `window_start` and `window_end`. For the first two, they can be computed from the row. A group
//! by one of them becomes a window of the engine instead, which ends and frees its state.

use sqlparser::ast::{Expr as Sql, Ident, Spanned};
use sqlparser::tokenizer::Span;

use super::expressions::interval;
use super::scope::{Aggregates, Binder, Clock, Item, Named, Relation, Scope, Windows};
use crate::error::{Refusal, refuse};
use crate::expr::function::Function;
use crate::expr::tree::{Expr, Op};
use crate::plan::{Shape, Step, Window};
use crate::value::datum::Datum;
use crate::value::time::MILLISECOND;
use crate::value::types::Type;

/// The engine's limit for the steps of a hopping window.
const STEPS_MAX: i64 = 1440;
const BOUNDS: [&str; 2] = ["window_start", "window_end"];

pub(super) const GROUP_SESSIONS: &str = "sessions must be grouped in the same `SELECT`, by their key and `window_start` or `window_end`, and by nothing else";

impl Binder<'_> {
    pub(super) fn windows(&mut self, function: &str, args: &[&Sql], span: Span) -> Result<Relation, Refusal> {
        let (shape, key) = match (function, args) {
            ("tumble", [_, _, size]) => (Shape::Sliding { step: length(size)?, size: length(size)? }, None),
            ("hop", [_, _, step, size]) => (Shape::Sliding { step: length(step)?, size: length(size)? }, None),
            ("session", [_, _, key, gap]) => (Shape::Session { gap: length(gap)? }, Some(key)),
            _ => {
                return refuse(
                    span,
                    "`FROM` has the functions `tumble(topic, time, size)`, `hop(topic, time, step, size)`, \
                     `session(topic, time, key, gap)` and `unnest(list)`",
                );
            }
        };
        let mut rows = self.table(&table_name(args[0])?, args[0].span())?;
        if rows.is_table {
            return refuse(
                span,
                "a window needs a stream; leave out the `PRIMARY KEY`, or group by `date_trunc('hour', time)`",
            );
        }
        if let Some(taken) = rows.names.iter().find(|it| BOUNDS.iter().any(|name| it.name.eq_ignore_ascii_case(name))) {
            return refuse(
                args[0].span(),
                format!("these rows have a column `{}` already; rename it with `AS`", taken.name),
            );
        }
        let time = self.expr(args[1], &mut Scope::of(&rows.names))?;
        let fits = |clock: &&Clock| match shape {
            Shape::Sliding { step, size: _ } => clock.period.is_some_and(|period| step % period == 0),
            Shape::Session { gap: _ } => clock.offset == 0,
        };
        let Some(clock) = rows.clock_of(&time).filter(fits).cloned() else {
            return refuse(
                args[1].span(),
                "the time of a window must be a TIMESTAMP column of a stream's topic, with no join of two streams in \
                 between, or the `window_start` of earlier tumbling windows that fit into these",
            );
        };
        let key =
            match key.map(|sql| self.expr(sql, &mut Scope::of(&rows.names))).transpose()?.map(|key| key.as_column()) {
                Some(None) => {
                    return refuse(args[2].span(), "the key of sessions must be a column; compute it in `WITH`");
                }
                key => key.flatten(),
            };

        let start = self.ids(2);
        let window = Window { shape, start, end: start + 1 };
        let bounds = [0, 1].map(|index| Named::new(BOUNDS[index], start + index, Type::Timestamp));
        let of_time = |function, kind| Expr {
            text: Some(function_text(&time)),
            ..Expr::call(function, vec![time.clone()], kind)
        };
        let has_time = Step::Filter(Expr::test(Op::HasTime, vec![time.clone()]));
        match shape {
            Shape::Session { gap: _ } => rows.node.steps.extend([has_time, Step::Sessions]),
            Shape::Sliding { step, size } if size % step != 0 || size / step > STEPS_MAX => {
                return refuse(args[3].span(), format!("the size of a window must be 1 to {STEPS_MAX} times its step"));
            }
            Shape::Sliding { step, size } => {
                let end = Expr::call(Function::Shift(size), vec![bounds[0].expr()], Type::Timestamp);
                let list = Type::List(Box::new(Type::Timestamp));
                // A row without a time is repeated like any other, with null as its bounds.
                let nulls = Expr::literal(Datum::List(vec![Datum::Null; (size / step) as usize]), list.clone());
                let starts = vec![of_time(Function::WindowStarts { step, size }, list.clone()), nulls];
                let starts = Expr { text: Some(function_text(&time)), ..Expr::new(Op::Coalesce, starts, list) };
                rows.node.steps.push(match step == size {
                    true => Step::Compute(start, of_time(Function::WindowStart(size), Type::Timestamp)),
                    false => Step::Unnest(start, starts),
                });
                rows.node.steps.push(Step::Compute(window.end, Expr { text: Some(BOUNDS[1].into()), ..end }));
                rows.key.iter_mut().filter(|_| step != size).for_each(|key| key.push(bounds[0].clone()));
            }
        }
        rows.names.extend(bounds);
        Ok(Relation { windows: Some(Windows { window, time, clock, key, span }), ..rows })
    }

    /// Returns the windows that the engine keeps for a group by `keys`, if it names their bounds.
    pub(super) fn windows_of_group(
        &mut self,
        input: &mut Relation,
        keys: &[Item],
        aggregates: &Aggregates,
    ) -> Result<Option<Windows>, Refusal> {
        let Some(windows) = input.windows.take() else { return Ok(None) };
        let (window, span) = (windows.window, windows.span);
        let is_bound = |id: usize| window.has_bound(id);
        let (bounds, others): (Vec<&Expr>, Vec<&Expr>) =
            keys.iter().map(|key| &key.expr).partition(|key| key.as_column().is_some_and(is_bound));
        match windows.key {
            Some(key) if bounds.is_empty() || others.len() != 1 || others[0].as_column() != Some(key) => {
                return refuse(span, GROUP_SESSIONS);
            }
            _ if bounds.is_empty() => return Ok(None),
            _ => {}
        }

        if !matches!(window.shape, Shape::Sliding { step, size } if step == size) {
            let values =
                aggregates.arguments.iter().map(|(_, it)| it).chain(aggregates.parts.iter().map(|(_, _, it)| it));
            if !input.node.release(window) || values.chain(others).flat_map(Expr::columns).any(is_bound) {
                return refuse(
                    span,
                    "the bounds of these windows are known only after `GROUP BY`; group by them as they are, and use \
                     them in `SELECT` or `HAVING`, outside aggregates",
                );
            }
        }
        if windows.key.is_none() {
            input.node.steps.push(Step::Filter(Expr::test(Op::HasTime, vec![windows.time.clone()])));
        }
        self.keep_time(&windows.clock, span)?;
        Ok(Some(windows))
    }
}

impl Windows {
    /// Returns the columns of the results from which their time in the engine follows.
    pub(super) fn clocks_of_results(&self) -> Vec<Clock> {
        let clock = |column, offset, period| Clock { column, sources: Vec::new(), offset, period };
        let end = clock(self.window.end, -MILLISECOND, None);
        match self.window.shape {
            Shape::Sliding { step, size } => {
                vec![clock(self.window.start, size - MILLISECOND, (step == size).then_some(size)), end]
            }
            Shape::Session { gap: _ } => vec![end],
        }
    }
}

fn function_text(time: &Expr) -> std::sync::Arc<str> {
    format!("the windows of {}", time.shown()).into()
}

fn length(sql: &Sql) -> Result<i64, Refusal> {
    match interval(sql)? {
        Some(micros) if micros > 0 && micros % MILLISECOND == 0 => Ok(micros),
        _ => refuse(
            sql.span(),
            "this must be an interval of whole milliseconds above zero, such as `INTERVAL '5 seconds'`",
        ),
    }
}

fn table_name(sql: &Sql) -> Result<String, Refusal> {
    let joined = |parts: &[Ident]| parts.iter().map(|part| part.value.as_str()).collect::<Vec<_>>().join(".");
    match sql {
        Sql::Identifier(name) => Ok(name.value.clone()),
        Sql::CompoundIdentifier(parts) => Ok(joined(parts)),
        _ => refuse(sql.span(), "this must be the name of a topic, or of a part of `WITH`"),
    }
}
