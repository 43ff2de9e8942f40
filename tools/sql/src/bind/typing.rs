//! The types that DuckDB gives to literals and operators, and the casts that it adds.

use sqlparser::tokenizer::Span;

use crate::error::{Refusal, refuse};
use crate::expr::function::Function;
use crate::expr::tree::{Comparison, Expr, Op};
use crate::value::datum::Datum;
use crate::value::types::{DIGITS_MAX, Type};
use crate::value::{cast, number, time};

/// Most digits of a decimal that DuckDB keeps in 64 bits. It does not widen a product beyond them by itself.
const NARROW_DIGITS_MAX: u8 = 18;

/// Refuses the expression that is being bound. Its caller adds the place.
pub(super) fn wrong<T>(message: impl Into<String>) -> Result<T, Refusal> {
    refuse(Span::empty(), message)
}

pub(super) fn number_literal(text: &str) -> Result<Expr, Refusal> {
    let text = text.replace('_', "");
    let digit_count = text.bytes().filter(u8::is_ascii_digit).count();
    let kinds = match text.split_once('.') {
        _ if text.contains(['e', 'E']) => vec![Type::Double],
        Some((_, fraction)) if digit_count <= DIGITS_MAX.into() => {
            vec![Type::Decimal { precision: digit_count as u8, scale: fraction.len() as u8 }]
        }
        Some(_) => vec![Type::Double],
        // DuckDB reads the digits before the sign.
        None if text == "-2147483648" => vec![Type::BigInt],
        None => vec![Type::Integer, Type::BigInt, Type::HugeInt],
    };
    let parsed = |kind: Type| Some(Expr::literal(cast::parsed(&text, &kind)?, kind));
    kinds.into_iter().find_map(parsed).map_or_else(|| wrong("the number is too large; write it as `1e40`"), Ok)
}

/// Converts a constant text now, so that a mistake in it is no bad record.
pub(super) fn parsed(expr: Expr, kind: &Type) -> Result<Expr, Refusal> {
    if let (Some(constant @ Datum::Text(text)), Type::Text) = (expr.constant(), &expr.kind) {
        cast::cast(constant, &Type::Text, kind).or_else(wrong)?;
        if *kind == Type::Timestamp && time::parse(text.as_bytes()).is_some_and(|utc| Some(utc) != time::cast(text)) {
            return wrong("DuckDB would ignore the offset of this time; write it in UTC");
        }
    }
    Ok(expr.cast(kind))
}

/// Returns an argument in the type that a function takes, if that needs no `CAST`.
pub(super) fn coerced(expr: Expr, kind: &Type) -> Result<Expr, Refusal> {
    let is_wider = expr.kind.common(kind).as_ref() == Some(kind);
    if is_wider || (is_text_literal(&expr) && kind.is_ordered()) {
        return parsed(expr, kind);
    }
    wrong(format!("`{}` has the type {}, and {kind} is needed here; convert it with `CAST`", expr.shown(), expr.kind))
}

/// A text in quotes takes the type of what it is compared with.
fn is_text_literal(expr: &Expr) -> bool {
    expr.kind == Type::Text && expr.constant().is_some() && expr.shown().starts_with('\'')
}

pub(super) fn common_type<'a>(mut kinds: impl Iterator<Item = &'a Type>) -> Result<Type, Refusal> {
    kinds.try_fold(Type::Null, |all, kind| match all.common(kind) {
        Some(common) => Ok(common),
        None => wrong(format!("{all} and {kind} have no common type; convert one with `CAST`")),
    })
}

/// Casts expressions to one type.
pub(super) fn unified(exprs: Vec<Expr>) -> Result<(Vec<Expr>, Type), Refusal> {
    let kind = match common_type(exprs.iter().filter(|expr| !is_text_literal(expr)).map(|expr| &expr.kind))? {
        kind if (kind == Type::Null || !kind.is_ordered()) && exprs.iter().any(is_text_literal) => {
            common_type([&kind, &Type::Text].into_iter())?
        }
        kind => kind,
    };
    Ok((exprs.into_iter().map(|expr| parsed(expr, &kind)).collect::<Result<_, _>>()?, kind))
}

/// Casts expressions to one type in which they can be compared.
pub(super) fn comparable(exprs: Vec<Expr>) -> Result<(Vec<Expr>, Type), Refusal> {
    let scale = exprs.iter().map(|expr| expr.kind.scale()).max().unwrap_or(0);
    match unified(exprs)? {
        (_, kind) if !kind.is_ordered() => unordered(&kind),
        (_, kind @ Type::Decimal { precision: _, scale: own }) if own < scale => {
            wrong(format!("{kind} cannot hold all digits of both sides; give them one scale with `CAST`"))
        }
        both => Ok(both),
    }
}

pub(super) fn unordered<T>(kind: &Type) -> Result<T, Refusal> {
    wrong(format!("values of the type {kind} cannot be compared; compare their parts"))
}

pub(super) fn compared(comparison: Comparison, left: Expr, right: Expr) -> Result<Expr, Refusal> {
    Ok(Expr::test(Op::Compare(comparison), comparable(vec![left, right])?.0))
}

/// Returns the conjunction or the disjunction. One of the same kind inside it is dissolved.
pub(super) fn connected(op: Op, parts: impl IntoIterator<Item = Expr>) -> Expr {
    let parts = parts.into_iter().flat_map(|part| if part.op == op { part.args } else { vec![part] }).collect();
    Expr::test(op, parts)
}

/// Returns a sum, a difference, a product, a remainder, or the quotient of `//`.
pub(super) fn arithmetic(function: Function, left: Expr, right: Expr) -> Result<Expr, Refusal> {
    let kind = number_type(&[&left, &right])?;
    if function == Function::Divide && !kind.is_integer() {
        return wrong("`//` takes integers; write `floor(a / b)`");
    }
    let (Type::Decimal { precision: _, scale: _ }, Some((a, a_scale)), Some((b, b_scale))) =
        (&kind, left.kind.digits().or(kind.digits()), right.kind.digits().or(kind.digits()))
    else {
        return Ok(Expr::call(function, vec![left.cast(&kind), right.cast(&kind)], kind));
    };

    let (whole, scale) = ((a - a_scale).max(b - b_scale), a_scale.max(b_scale));
    let (needed, scale) = match function {
        Function::Add | Function::Subtract => (whole + scale + 1, scale),
        Function::Multiply if a_scale + b_scale <= DIGITS_MAX => (a + b, a_scale + b_scale),
        Function::Remainder if whole + scale <= DIGITS_MAX => (whole + scale, scale),
        _ => return wrong("the result would have more than 38 digits; convert one side to DOUBLE with `CAST`"),
    };
    let is_narrow = function == Function::Multiply && a.max(b) <= NARROW_DIGITS_MAX && scale < NARROW_DIGITS_MAX;
    let kind = Type::Decimal { precision: needed.min(if is_narrow { NARROW_DIGITS_MAX } else { DIGITS_MAX }), scale };
    // The digits of a product are the product of the digits, so its factors keep their scales.
    let operand = |expr: Expr| if function == Function::Multiply { expr } else { expr.cast(&kind) };
    let args = vec![operand(left), operand(right)];
    Ok(Expr::call(function, args, kind))
}

/// `/` always divides floats.
pub(super) fn quotient(left: Expr, right: Expr) -> Result<Expr, Refusal> {
    number_type(&[&left, &right])?;
    Ok(Expr::call(Function::Divide, vec![left.cast(&Type::Double), right.cast(&Type::Double)], Type::Double))
}

pub(super) fn number_type(exprs: &[&Expr]) -> Result<Type, Refusal> {
    if let Some(expr) = exprs.iter().find(|expr| !expr.kind.is_number() && expr.kind != Type::Null) {
        let instead = match expr.kind {
            Type::Timestamp => "add an `INTERVAL`, or compute with `epoch_ms(time)`",
            _ => "convert it with `CAST`",
        };
        return wrong(format!("`{}` has the type {}, and a number is needed here; {instead}", expr.shown(), expr.kind));
    }
    match common_type(exprs.iter().map(|expr| &expr.kind))? {
        Type::Null => wrong("`NULL` has no type here; write `CAST(NULL AS BIGINT)`"),
        kind => Ok(kind),
    }
}

pub(super) fn integer(number: i64, kind: Type) -> Expr {
    Expr::literal(number::fitted(number.into(), &kind).unwrap_or_default(), kind)
}
