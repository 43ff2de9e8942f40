//! Binds calls of functions.

use std::cmp::Ordering;

use sqlparser::ast::{
    self, CeilFloorKind, DateTimeField, Expr as Sql, FunctionArg, FunctionArgExpr, Spanned, TrimWhereField,
};

use super::expressions::constant_text;
use super::scope::{Binder, Scope};
use super::typing::{self, coerced, comparable, compared, unified, wrong};
use crate::error::{Refusal, refuse};
use crate::expr::function::Function;
use crate::expr::pattern::{Pattern, Replacement};
use crate::expr::tree::{Comparison, Expr, Op};
use crate::plan::Mode;
use crate::syntax::{USE_DUCKDB, dotted, refuse_clauses};
use crate::value::datum::Datum;
use crate::value::time::{self, MILLISECOND, Unit};
use crate::value::types::{DIGITS_MAX, Type};

/// Each function with its arguments. The manual has the same list.
pub(crate) const FUNCTIONS: &[&str] = &[
    "abs(number)",
    "ceil(number)",
    "coalesce(value, ...)",
    "concat(value, ...)",
    "contains(text, part)",
    "date_part('unit', time)",
    "date_trunc('unit', time)",
    "ends_with(text, part)",
    "epoch_ms(time or milliseconds)",
    "epoch_us(time)",
    "floor(number)",
    "greatest(value, ...)",
    "least(value, ...)",
    "length(text or list)",
    "lower(text)",
    "ltrim(text[, characters])",
    "make_timestamp(microseconds)",
    "now()",
    "nullif(value, other)",
    "regexp_extract(text, 'pattern'[, group])",
    "regexp_extract_all(text, 'pattern'[, group])",
    "regexp_matches(text, 'pattern'[, 'i'])",
    "regexp_replace(text, 'pattern', 'replacement'[, 'gi'])",
    "replace(text, old, new)",
    "round(number[, digits])",
    "rtrim(text[, characters])",
    "split_part(text, separator, number)",
    "starts_with(text, part)",
    "strftime(time, 'format')",
    "string_split(text, separator)",
    "strpos(text, part)",
    "substring(text, start[, length])",
    "trim(text[, characters])",
    "upper(text)",
];

impl Binder<'_> {
    /// Binds a call in any of its spellings, and refuses each other expression.
    pub(super) fn call(&mut self, sql: &Sql, scope: &mut Scope<'_>) -> Result<Expr, Refusal> {
        const WHOLE: &CeilFloorKind = &CeilFloorKind::DateTimeField(DateTimeField::NoDateTime);
        let (name, args): (&str, Vec<&Sql>) = match sql {
            Sql::Function(function) => return self.named_call(function, scope),
            Sql::Ceil { expr, field } if field == WHOLE => ("ceil", vec![expr]),
            Sql::Floor { expr, field } if field == WHOLE => ("floor", vec![expr]),
            Sql::Position { expr, r#in } => ("strpos", vec![r#in, expr]),
            Sql::Substring { expr, substring_from: Some(from), substring_for, special: _, shorthand: _ } => {
                ("substring", [&**expr, &**from].into_iter().chain(substring_for.as_deref()).collect())
            }
            Sql::Trim { trim_where, trim_what, expr, trim_characters } => {
                let name = match trim_where {
                    Some(TrimWhereField::Leading) => "ltrim",
                    Some(TrimWhereField::Trailing) => "rtrim",
                    Some(TrimWhereField::Both) | None => "trim",
                };
                (
                    name,
                    [&**expr].into_iter().chain(trim_what.as_deref()).chain(trim_characters.iter().flatten()).collect(),
                )
            }
            Sql::Extract { field, syntax: _, expr } => {
                let unit = unit(field.to_string().trim_matches('\''))?;
                return part(unit, self.expr(expr, scope)?);
            }
            _ => return wrong(format!("this kind of expression is not supported; {USE_DUCKDB}")),
        };
        function(name, self.exprs(args, scope)?)
    }

    fn named_call(&mut self, call: &ast::Function, scope: &mut Scope<'_>) -> Result<Expr, Refusal> {
        let ast::Function { name, uses_odbc_syntax, parameters, args, within_group, filter, null_treatment, over } =
            call;
        let (span, name) = (name.span(), dotted(name)?.to_ascii_lowercase());
        let ast::FunctionArguments::List(ast::FunctionArgumentList { duplicate_treatment, args, clauses }) = args
        else {
            return refuse(span, format!("`{name}` is not supported in this form; {USE_DUCKDB}"));
        };
        let is_distinct = *duplicate_treatment == Some(ast::DuplicateTreatment::Distinct);
        let has_more = *uses_odbc_syntax || *parameters != ast::FunctionArguments::None || null_treatment.is_some();
        refuse_clauses(
            span,
            &[
                (
                    over.is_some(),
                    "`OVER`",
                    &format!("group by the windows of `tumble`, `hop` or `session`, or, {USE_DUCKDB}"),
                ),
                (is_distinct, "`DISTINCT` in an aggregate", "put `SELECT DISTINCT` in a subquery, and aggregate that"),
                (has_more || !clauses.is_empty() || !within_group.is_empty(), "this clause of a call", "leave it out"),
            ],
        )?;

        let is_star = name == "count" && matches!(args[..], [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)]);
        let args = plain_arguments(if is_star { &[] } else { args })?;
        match name.as_str() {
            "count" | "sum" | "avg" | "min" | "max" => self.aggregate(&name, &args, filter.as_deref(), span, scope),
            _ if filter.is_some() => refuse(span, "only `count`, `sum`, `avg`, `min` and `max` take `FILTER`"),
            "now" if self.mode != Mode::Once => {
                refuse(span, "`now()` would differ after each restart; use `_time`, which is the record's timestamp")
            }
            "now" if args.is_empty() => Ok(Expr::literal(Datum::Int(self.now), Type::Timestamp)),
            "unnest" => refuse(span, "`unnest` belongs in `FROM`, as in `FROM posts, unnest(tags) AS t(tag)`"),
            _ if name.starts_with("regexp_") => {
                self.count_pattern()?;
                function(&name, self.exprs(args, scope)?)
            }
            _ => function(&name, self.exprs(args, scope)?),
        }
    }
}

pub(super) fn plain_arguments<'a>(args: &'a [FunctionArg]) -> Result<Vec<&'a Sql>, Refusal> {
    let plain = |arg: &'a FunctionArg| match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Ok(expr),
        other => refuse(other.span(), "an argument is an expression, without a name"),
    };
    args.iter().map(plain).collect()
}

fn function(name: &str, mut args: Vec<Expr>) -> Result<Expr, Refusal> {
    use Type::{BigInt, Boolean, Text, Timestamp};
    let texts = || Type::List(Box::new(Text));
    let name = match name {
        "ceiling" => "ceil",
        "len" => "length",
        "substr" => "substring",
        other => other,
    };
    match (name, args.len()) {
        ("coalesce", 1..) => unified(args).map(|(args, kind)| Expr::new(Op::Coalesce, args, kind)),
        ("least" | "greatest", 1..) => {
            let (args, kind) = comparable(args)?;
            Ok(Expr::new(Op::Extreme(if name == "least" { Ordering::Less } else { Ordering::Greater }), args, kind))
        }
        ("nullif", 2) => {
            let (other, value) = (args.remove(1), args.remove(0));
            let (is_equal, kind) = (compared(Comparison::Equal, value.clone(), other)?, value.kind.clone());
            Ok(Expr::new(Op::Case, vec![is_equal, Expr::null(kind.clone()), value], kind))
        }
        ("abs" | "ceil" | "floor" | "round", 1) | ("round", 2) => of_number(name, args),

        ("concat", 1..) => match args.iter().find(|arg| !arg.kind.is_ordered()) {
            Some(arg) => wrong(format!("`concat` cannot take {}; convert its parts", arg.kind)),
            None => Ok(Expr::new(Op::Concat, args.into_iter().map(|arg| arg.cast(&Text)).collect(), Text)),
        },
        ("length", 1) if matches!(args[0].kind, Type::List(_)) => Ok(Expr::call(Function::Length, args, BigInt)),
        ("length", 1) => typed(Function::Length, args, &[Text], BigInt),
        ("lower", 1) => typed(Function::Lower, args, &[Text], Text),
        ("upper", 1) => typed(Function::Upper, args, &[Text], Text),
        ("substring", 2 | 3) => typed(Function::Substring, args, &[Text, BigInt, BigInt], Text),
        ("trim" | "ltrim" | "rtrim", 1 | 2) => {
            typed(Function::Trim { start: name != "rtrim", end: name != "ltrim" }, args, &[Text, Text], Text)
        }
        ("replace", 3) => typed(Function::Replace, args, &[Text, Text, Text], Text),
        ("contains", 2) => typed(Function::Contains, args, &[Text, Text], Boolean),
        ("starts_with", 2) => typed(Function::StartsWith, args, &[Text, Text], Boolean),
        ("ends_with", 2) => typed(Function::EndsWith, args, &[Text, Text], Boolean),
        ("strpos", 2) => typed(Function::Position, args, &[Text, Text], BigInt),
        ("string_split", 2) => {
            constant_text(&args[1])?;
            typed(Function::Split, args, &[Text, Text], texts())
        }
        ("split_part", 3) => typed(Function::SplitPart, args, &[Text, Text, BigInt], Text),
        ("regexp_matches", 2 | 3) => {
            typed(Function::Matches(pattern(&args[1], flags(args.get(2), "i")?)?), args, &[Text], Boolean)
        }
        ("regexp_extract" | "regexp_extract_all", 2 | 3) => {
            let pattern = pattern(&args[1], "")?;
            let group = args.get(2).map_or(Ok(0), |group| small_number(group, pattern.groups().min(9)))?;
            match name {
                "regexp_extract" => typed(Function::Extract(pattern, group), args, &[Text], Text),
                _ => typed(Function::ExtractAll(pattern, group), args, &[Text], texts()),
            }
        }
        ("regexp_replace", 3 | 4) => {
            let flags = flags(args.get(3), "gi")?;
            let pattern = pattern(&args[1], flags)?;
            let replacement =
                Replacement::new(constant_text(&args[2])?, &pattern, flags.contains('g')).or_else(wrong)?;
            typed(Function::Rewrite(pattern, replacement), args, &[Text], Text)
        }

        ("epoch_ms", 1) if args[0].kind == Timestamp => {
            typed(Function::ToEpoch(MILLISECOND), args, &[Timestamp], BigInt)
        }
        ("epoch_ms", 1) if args[0].kind.is_number() => {
            typed(Function::FromEpoch(MILLISECOND), args, &[BigInt], Timestamp)
        }
        ("epoch_us", 1) => typed(Function::ToEpoch(1), args, &[Timestamp], BigInt),
        ("make_timestamp", 1) => typed(Function::FromEpoch(1), args, &[BigInt], Timestamp),
        ("date_part", 2) => part(unit(constant_text(&args[0])?)?, args.remove(1)),
        ("date_trunc", 2) => {
            typed(Function::Truncate(unit(constant_text(&args.remove(0))?)?), args, &[Timestamp], Timestamp)
        }
        ("strftime", 2) => match constant_text(&args[1])?.to_owned() {
            format if time::formatted(0, &format).is_some() => {
                typed(Function::Format(format.into()), args, &[Timestamp], Text)
            }
            _ => wrong("a format may have %Y, %m, %d, %H, %M, %S, %g, %f and %%"),
        },
        _ => {
            let names = FUNCTIONS.iter().filter_map(|call| call.split('(').next());
            match names.clone().position(|known| known == name) {
                Some(index) => wrong(format!("the arguments do not fit; write `{}`", FUNCTIONS[index])),
                None => wrong(format!(
                    "there is no function `{name}`; there are count, sum, avg, min, max, {}",
                    names.collect::<Vec<_>>().join(", ")
                )),
            }
        }
    }
}

/// Returns a call whose arguments have these types. Further ones are constants, which `function` has taken.
fn typed(function: Function, args: Vec<Expr>, kinds: &[Type], result: Type) -> Result<Expr, Refusal> {
    let args = args.into_iter().zip(kinds).map(|(arg, kind)| coerced(arg, kind));
    Ok(Expr::call(function, args.collect::<Result<_, _>>()?, result))
}

fn part(unit: Unit, time: Expr) -> Result<Expr, Refusal> {
    // DuckDB would give the result another type.
    if time.constant() == Some(&Datum::Null) {
        return wrong("this time is always null; write `CAST(NULL AS BIGINT)`");
    }
    typed(Function::Part(unit), vec![time], &[Type::Timestamp], Type::BigInt)
}

fn of_number(name: &str, mut args: Vec<Expr>) -> Result<Expr, Refusal> {
    let digits = args.get(1).map_or(Ok(0), |digits| small_number(digits, DIGITS_MAX.into()))? as u8;
    let number = args.remove(0);
    let kind = typing::number_type(&[&number])?;
    let function = match name {
        "abs" => return Ok(Expr::call(Function::Abs, vec![number], kind)),
        "round" => Function::Round(digits),
        "floor" => Function::Floor,
        _ => Function::Ceil,
    };
    Ok(match kind {
        Type::Decimal { precision, scale } => {
            Expr::call(function, vec![number], Type::Decimal { precision, scale: scale.min(digits) })
        }
        _ if kind.is_integer() && name == "round" => number,
        _ => Expr::call(function, vec![number.cast(&Type::Double)], Type::Double),
    })
}

pub(super) fn small_number(expr: &Expr, max: usize) -> Result<usize, Refusal> {
    match expr.constant() {
        Some(&Datum::Int(number)) if expr.kind.is_integer() && (0..=max as i64).contains(&number) => {
            Ok(number as usize)
        }
        _ => wrong(format!("`{}` must be a constant from 0 to {max}", expr.shown())),
    }
}

fn unit(name: &str) -> Result<Unit, Refusal> {
    let units = "year, quarter, month, week, day, hour, minute, second, millisecond and microsecond";
    Unit::named(name).map_or_else(|| wrong(format!("`{name}` is no unit; there are {units}")), Ok)
}

fn flags<'a>(expr: Option<&'a Expr>, known: &str) -> Result<&'a str, Refusal> {
    match expr.map_or(Ok(""), constant_text)? {
        flags if flags.chars().all(|flag| known.contains(flag)) => Ok(flags),
        _ => wrong(format!("the options may only have the letters of '{known}'")),
    }
}

fn pattern(expr: &Expr, flags: &str) -> Result<Pattern, Refusal> {
    Pattern::regex(constant_text(expr)?, flags.contains('i'))
        .or_else(|why| wrong(format!("the pattern is invalid: {why}")))
}
