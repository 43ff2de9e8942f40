//! Binds expressions, except for calls of functions.

use sqlparser::ast::{self, AccessExpr, BinaryOperator, CastKind, Expr as Sql, Ident, Spanned, UnaryOperator, Value};

use super::scope::{Binder, Scope, some_of};
use super::typing::{self, coerced, comparable, compared, connected, unified, wrong};
use crate::error::{Refusal, refuse};
use crate::expr::function::{self, Function};
use crate::expr::pattern::Pattern;
use crate::expr::tree::{Comparison, Expr, Op};
use crate::syntax::{USE_DUCKDB, type_of};
use crate::value::cast;
use crate::value::datum::{Datum, shortened};
use crate::value::time::{DAY, Unit};
use crate::value::types::{Type, position};

/// Most levels of an expression. It is computed by recursion, on the stacks of the engine's threads.
const DEPTH_MAX: usize = 100;
/// Longer than the years 1 to 9999, and far from an overflow.
const INTERVAL_MAX: i64 = 4_000_000 * DAY;

impl Binder<'_> {
    pub(super) fn expr(&mut self, sql: &Sql, scope: &mut Scope<'_>) -> Result<Expr, Refusal> {
        if self.depth == DEPTH_MAX {
            return refuse(
                sql.span(),
                format!("the expression has more than {DEPTH_MAX} levels; use `IN`, or a subquery"),
            );
        }
        self.depth += 1;
        let bound = self.unnamed(sql, scope).and_then(|expr| self.count_size(expr.size()).map(|()| expr));
        self.depth -= 1;
        match bound {
            Ok(expr) if matches!(sql, Sql::Nested(_)) => Ok(expr),
            Ok(expr) => Ok(Expr { text: Some(shortened(&sql.to_string()).into()), ..expr }),
            Err(refusal) => Err(refusal.within(sql.span())),
        }
    }

    pub(super) fn condition(&mut self, sql: &Sql, scope: &mut Scope<'_>) -> Result<Expr, Refusal> {
        coerced(self.expr(sql, scope)?, &Type::Boolean).map_err(|refusal| refusal.within(sql.span()))
    }

    pub(super) fn exprs<'s>(
        &mut self,
        all: impl IntoIterator<Item = &'s Sql>,
        scope: &mut Scope<'_>,
    ) -> Result<Vec<Expr>, Refusal> {
        all.into_iter().map(|sql| self.expr(sql, scope)).collect()
    }

    fn unnamed(&mut self, sql: &Sql, scope: &mut Scope<'_>) -> Result<Expr, Refusal> {
        let negated_if = |is_negated: bool, expr: Expr| if is_negated { expr.negated() } else { expr };
        Ok(match sql {
            Sql::Nested(inner) => self.expr(inner, scope)?,
            Sql::Identifier(name) => path(std::slice::from_ref(name), scope)?,
            Sql::CompoundIdentifier(names) => path(names, scope)?,
            Sql::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain, scope)?,
            Sql::Value(value) => literal(&value.value)?,
            Sql::TypedString(ast::TypedString { data_type, value, uses_odbc_syntax: false }) => {
                explicit_cast(literal(&value.value)?, type_of(data_type)?, false)?
            }
            Sql::Cast {
                kind: kind @ (CastKind::Cast | CastKind::DoubleColon | CastKind::TryCast),
                expr,
                data_type,
                format: None,
            } => explicit_cast(self.expr(expr, scope)?, type_of(data_type)?, *kind == CastKind::TryCast)?,
            Sql::UnaryOp { op, expr } => self.unary(op, expr, scope)?,
            Sql::BinaryOp { left, op, right } => self.binary(left, op, right, scope)?,
            Sql::IsNull(inner) | Sql::IsNotNull(inner) => {
                negated_if(matches!(sql, Sql::IsNotNull(_)), Expr::test(Op::IsNull, vec![self.expr(inner, scope)?]))
            }
            Sql::IsTrue(inner) | Sql::IsNotTrue(inner) | Sql::IsFalse(inner) | Sql::IsNotFalse(inner) => {
                let wanted =
                    Expr::literal(Datum::Bool(matches!(sql, Sql::IsTrue(_) | Sql::IsNotTrue(_))), Type::Boolean);
                let is_same = Expr::test(Op::IsSame, vec![self.condition(inner, scope)?, wanted]);
                negated_if(matches!(sql, Sql::IsNotTrue(_) | Sql::IsNotFalse(_)), is_same)
            }
            Sql::IsDistinctFrom(left, right) | Sql::IsNotDistinctFrom(left, right) => {
                let sides = comparable(self.operands([&**left, &**right], scope)?)?.0;
                negated_if(matches!(sql, Sql::IsDistinctFrom(_, _)), Expr::test(Op::IsSame, sides))
            }
            Sql::In { expr, target: ast::InTarget::List(list), negated, global: false } if !list.is_empty() => {
                let all = self.operands(std::iter::once(&**expr).chain(list), scope)?;
                negated_if(*negated, Expr::test(Op::In, comparable(all)?.0))
            }
            Sql::Between { expr, negated, low, high } => {
                let all = comparable(self.operands([&**expr, &**low, &**high], scope)?)?.0;
                let bound = |comparison, index: usize| {
                    Expr::test(Op::Compare(comparison), vec![all[0].clone(), all[index].clone()])
                };
                negated_if(*negated, connected(Op::And, [bound(Comparison::AtLeast, 1), bound(Comparison::AtMost, 2)]))
            }
            Sql::Like { negated, any: false, expr, pattern, escape_char }
            | Sql::ILike { negated, any: false, expr, pattern, escape_char } => {
                self.count_pattern()?;
                let all = self.operands([&**expr, &**pattern].into_iter().chain(escape_char.as_deref()), scope)?;
                negated_if(*negated, like(&all, matches!(sql, Sql::ILike { .. }))?)
            }
            Sql::Case { case_token: _, end_token: _, operand, conditions, else_result } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref(), scope)?
            }
            Sql::Interval(_) => {
                return wrong("an interval can only be added to a timestamp, or be the size of a window");
            }
            Sql::Subquery(_)
            | Sql::Exists { subquery: _, negated: _ }
            | Sql::In { expr: _, target: ast::InTarget::Subquery(_), negated: _, global: _ } => {
                return wrong(format!(
                    "a subquery in an expression is not supported; join it in `FROM`, or, {USE_DUCKDB}"
                ));
            }
            _ => self.call(sql, scope)?,
        })
    }

    /// Binds the sides of a comparison. The parser would group a comparison among them in another way than DuckDB.
    fn operands<'s>(
        &mut self,
        all: impl IntoIterator<Item = &'s Sql>,
        scope: &mut Scope<'_>,
    ) -> Result<Vec<Expr>, Refusal> {
        let bind = |sql: &Sql| match is_test(sql) {
            true => refuse(sql.span(), "put this condition in parentheses"),
            false => self.expr(sql, scope),
        };
        all.into_iter().map(bind).collect()
    }

    fn unary(&mut self, op: &UnaryOperator, sql: &Sql, scope: &mut Scope<'_>) -> Result<Expr, Refusal> {
        if let Some(text) = signed_number(sql).filter(|_| *op == UnaryOperator::Minus) {
            return typing::number_literal(&opposite(&text));
        }
        if *op == UnaryOperator::Not {
            return Ok(self.condition(sql, scope)?.negated());
        }
        let expr = self.expr(sql, scope)?;
        let kind = typing::number_type(&[&expr])?;
        match op {
            UnaryOperator::Plus => Ok(expr),
            UnaryOperator::Minus => Ok(Expr::call(Function::Negate, vec![expr], kind)),
            _ => wrong(format!("the operator `{op}` is not supported")),
        }
    }

    fn binary(&mut self, left: &Sql, op: &BinaryOperator, right: &Sql, scope: &mut Scope<'_>) -> Result<Expr, Refusal> {
        if let BinaryOperator::And | BinaryOperator::Or = op {
            let sides = [self.condition(left, scope)?, self.condition(right, scope)?];
            return Ok(connected(if *op == BinaryOperator::And { Op::And } else { Op::Or }, sides));
        }
        let shift = match (op, interval(left)?, interval(right)?) {
            (BinaryOperator::Plus, None, Some(micros)) => Some((left, micros)),
            (BinaryOperator::Plus, Some(micros), None) => Some((right, micros)),
            (BinaryOperator::Minus, None, Some(micros)) => Some((left, -micros)),
            _ => None,
        };
        if let Some((time, micros)) = shift {
            let time = coerced(self.expr(time, scope)?, &Type::Timestamp)?;
            return Ok(Expr::call(Function::Shift(micros), vec![time], Type::Timestamp));
        }

        let mut sides = self.operands([left, right], scope)?;
        let (right, left) = (sides.remove(1), sides.remove(0));
        match op {
            BinaryOperator::Plus => typing::arithmetic(Function::Add, left, right),
            BinaryOperator::Minus => typing::arithmetic(Function::Subtract, left, right),
            BinaryOperator::Multiply => typing::arithmetic(Function::Multiply, left, right),
            BinaryOperator::DuckIntegerDivide => typing::arithmetic(Function::Divide, left, right),
            BinaryOperator::Modulo => typing::arithmetic(Function::Remainder, left, right),
            BinaryOperator::Divide => typing::quotient(left, right),
            BinaryOperator::StringConcat => {
                let sides = [left, right].map(|side| explicit_cast(side, Type::Text, false));
                Ok(Expr::call(Function::Join, sides.into_iter().collect::<Result<_, _>>()?, Type::Text))
            }
            _ => match comparison(op) {
                Some(comparison) => compared(comparison, left, right),
                None => {
                    wrong(format!("the operator `{op}` is not supported; there are + - * / // % || and comparisons"))
                }
            },
        }
    }

    fn case(
        &mut self,
        operand: Option<&Sql>,
        cases: &[ast::CaseWhen],
        otherwise: Option<&Sql>,
        scope: &mut Scope<'_>,
    ) -> Result<Expr, Refusal> {
        let operand = operand.map(|sql| self.expr(sql, scope)).transpose()?;
        let (mut conditions, mut results) = (Vec::new(), Vec::new());
        for ast::CaseWhen { condition, result } in cases {
            self.count_size(operand.as_ref().map_or(0, Expr::size))?;
            conditions.push(match &operand {
                Some(operand) => compared(Comparison::Equal, operand.clone(), self.expr(condition, scope)?)?,
                None => self.condition(condition, scope)?,
            });
            results.push(self.expr(result, scope)?);
        }
        results.push(otherwise.map_or(Ok(Expr::null(Type::Null)), |sql| self.expr(sql, scope))?);
        let (mut results, kind) = unified(results)?;
        let last = results.pop();
        let pairs = conditions.into_iter().zip(results).flat_map(|(condition, result)| [condition, result]);
        Ok(Expr::new(Op::Case, pairs.chain(last).collect(), kind))
    }

    fn access(&mut self, root: &Sql, mut chain: &[AccessExpr], scope: &mut Scope<'_>) -> Result<Expr, Refusal> {
        let mut expr = match root {
            Sql::Identifier(first) => {
                let mut names = vec![first.clone()];
                while let [AccessExpr::Dot(Sql::Identifier(name)), rest @ ..] = chain {
                    names.push(name.clone());
                    chain = rest;
                }
                path(&names, scope)?
            }
            _ => self.expr(root, scope)?,
        };
        for access in chain {
            expr = match (access, expr.kind.clone()) {
                (AccessExpr::Dot(Sql::Identifier(name)), _) => field(expr, name)?,
                (AccessExpr::Subscript(ast::Subscript::Index { index }), Type::List(item)) => {
                    let index = coerced(self.expr(index, scope)?, &Type::BigInt)?;
                    Expr::call(Function::Item, vec![expr, index], *item)
                }
                _ => return wrong("write `list[1]` for the first item of a list, or `struct.field`"),
            };
        }
        Ok(expr)
    }
}

/// Binds a column, perhaps with its table before it, and with fields after it.
fn path(names: &[Ident], scope: &Scope<'_>) -> Result<Expr, Refusal> {
    let qualified = names.get(1).map(|name| scope.column(Some(&names[0].value), name)).transpose()?.flatten();
    let (expr, fields) = if let Some(column) = qualified {
        (column.expr(), &names[2..])
    } else if let Some(column) = scope.column(None, &names[0])?.filter(|it| names.len() > 1 || !scope.yields(it)) {
        (column.expr(), &names[1..])
    } else if let Some(item) = scope.alias(&names[0])?.filter(|_| names.len() == 1) {
        (item.expr.clone(), &names[1..])
    } else {
        let table =
            Some(&names[0].value).filter(|table| names.len() > 1 && scope.names.iter().any(|it| it.is_in(table)));
        let known = scope.names.iter().filter(|it| table.is_none_or(|table| it.is_in(table)));
        let Ident { value, quote_style: _, span } = &names[usize::from(table.is_some())];
        return refuse(
            *span,
            format!("there is no column `{value}` here; there are {}", some_of(known.map(|it| &it.name))),
        );
    };
    fields.iter().try_fold(expr, field)
}

fn field(expr: Expr, name: &Ident) -> Result<Expr, Refusal> {
    let Type::Struct(fields) = &expr.kind else {
        return refuse(name.span, format!("{} has no fields; declare the column as a STRUCT", expr.kind));
    };
    let Some(index) = position(fields, &name.value) else {
        let known = some_of(fields.iter().map(|field| &field.name));
        return refuse(name.span, format!("there is no field `{}`; there are {known}", name.value));
    };
    let kind = fields[index].kind.clone();
    Ok(Expr::new(Op::Field(index), vec![expr], kind))
}

fn literal(value: &Value) -> Result<Expr, Refusal> {
    Ok(match value {
        Value::Null => Expr::null(Type::Null),
        Value::Boolean(is_true) => Expr::literal(Datum::Bool(*is_true), Type::Boolean),
        Value::Number(text, false) => typing::number_literal(text)?,
        Value::SingleQuotedString(text) => Expr::literal(Datum::Text(text.clone()), Type::Text),
        _ => return wrong("this kind of constant is not supported; write a number, or a text in single quotes"),
    })
}

/// Returns a number with the signs before it. They belong to it, which decides its type.
fn signed_number(sql: &Sql) -> Option<String> {
    match sql {
        Sql::Value(ast::ValueWithSpan { value: Value::Number(text, false), span: _ }) => Some(text.clone()),
        Sql::Nested(inner) => signed_number(inner),
        Sql::UnaryOp { op: UnaryOperator::Minus, expr } => Some(opposite(&signed_number(expr)?)),
        _ => None,
    }
}

fn opposite(number: &str) -> String {
    number.strip_prefix('-').map_or_else(|| format!("-{number}"), str::to_owned)
}

fn explicit_cast(expr: Expr, kind: Type, is_try: bool) -> Result<Expr, Refusal> {
    if !cast::is_possible(&expr.kind, &kind) {
        let instead = match [&expr.kind, &kind].contains(&&Type::Timestamp) {
            true => "`epoch_ms` converts between a timestamp and milliseconds",
            false => "declare the column in the type that you need, or convert its parts",
        };
        return wrong(format!("{} cannot be converted to {kind}; {instead}", expr.kind));
    }
    if is_try { Ok(Expr::new(Op::TryCast, vec![expr], kind)) } else { typing::parsed(expr, &kind) }
}

/// `all` has the text, the pattern, and perhaps the escape.
fn like(all: &[Expr], ignores_case: bool) -> Result<Expr, Refusal> {
    let escape = all.get(2).map(constant_text).transpose()?;
    let escape = escape.map(|text| text.parse::<char>().ok().filter(char::is_ascii_punctuation));
    if escape == Some(None) {
        return wrong("the escape of `LIKE` is one sign, such as `ESCAPE '!'`");
    }
    let (mut text, mut pattern) = (coerced(all[0].clone(), &Type::Text)?, constant_text(&all[1])?.to_owned());
    if ignores_case {
        (text, pattern) = (Expr::call(Function::Lower, vec![text], Type::Text), function::lower(&pattern));
    }
    let pattern =
        Pattern::like(&pattern, escape.flatten()).or_else(|why| wrong(format!("the pattern is invalid: {why}")))?;
    Ok(Expr::call(Function::Matches(pattern), vec![text], Type::Boolean))
}

pub(super) fn constant_text(expr: &Expr) -> Result<&str, Refusal> {
    match expr.constant() {
        Some(Datum::Text(text)) => Ok(text),
        _ => wrong(format!("`{}` must be a constant text in quotes", expr.shown())),
    }
}

fn comparison(op: &BinaryOperator) -> Option<Comparison> {
    Some(match op {
        BinaryOperator::Eq => Comparison::Equal,
        BinaryOperator::NotEq => Comparison::Unequal,
        BinaryOperator::Lt => Comparison::Less,
        BinaryOperator::LtEq => Comparison::AtMost,
        BinaryOperator::Gt => Comparison::Greater,
        BinaryOperator::GtEq => Comparison::AtLeast,
        _ => return None,
    })
}

/// Returns whether an expression is a comparison of some kind, without parentheses.
fn is_test(sql: &Sql) -> bool {
    match sql {
        Sql::BinaryOp { left: _, op, right: _ } => comparison(op).is_some(),
        Sql::UnaryOp { op, expr: _ } => *op == UnaryOperator::Not,
        _ => matches!(
            sql,
            Sql::In { .. }
                | Sql::Between { .. }
                | Sql::Like { .. }
                | Sql::ILike { .. }
                | Sql::IsDistinctFrom(_, _)
                | Sql::IsNotDistinctFrom(_, _)
        ),
    }
}

/// Returns the microseconds of a constant such as `INTERVAL '5 seconds'` or `INTERVAL 5 SECOND`; `None` for all else.
pub(super) fn interval(sql: &Sql) -> Result<Option<i64>, Refusal> {
    let text = match sql {
        Sql::Nested(inner) => return interval(inner),
        Sql::Interval(ast::Interval {
            value,
            leading_field,
            leading_precision: None,
            last_field: None,
            fractional_seconds_precision: None,
        }) => match (&**value, leading_field) {
            (Sql::Value(ast::ValueWithSpan { value: Value::SingleQuotedString(text), span: _ }), None) => text.clone(),
            (
                Sql::Value(ast::ValueWithSpan {
                    value: Value::SingleQuotedString(count) | Value::Number(count, false),
                    span: _,
                }),
                Some(unit),
            ) => {
                format!("{count} {unit}")
            }
            _ => String::new(),
        },
        _ => return Ok(None),
    };
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let add = |sum: i64, [count, unit]: &[&str; 2]| {
        let count = count.parse::<i32>().ok().filter(|_| !count.starts_with('+'))?;
        sum.checked_add(Unit::named(unit)?.length()?.checked_mul(count.into())?)
            .filter(|sum| sum.unsigned_abs() < INTERVAL_MAX as u64)
    };
    match words.as_chunks() {
        (pairs @ [_, ..], []) if let Some(micros) = pairs.iter().try_fold(0, add) => Ok(Some(micros)),
        _ => refuse(
            sql.span(),
            "write an interval as `INTERVAL '90 seconds'`, in whole weeks, days, hours, minutes, seconds or milliseconds",
        ),
    }
}
