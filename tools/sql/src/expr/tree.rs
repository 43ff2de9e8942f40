//! The tree of an expression, and the operators that do not simply pass null on.

use std::borrow::Cow;
use std::cell::Cell;
use std::cmp::Ordering;
use std::sync::Arc;

use super::function::{Function, joined};
use crate::value::cast;
use crate::value::datum::{Datum, Fault, memory_bytes};
use crate::value::types::Type;

/// Most bytes of the texts and lists that are made of one row, unless a query has a lower limit. A limit for each value is
/// not enough, since a short query can have thousands of them.
pub(crate) const MADE_BYTES_MAX: usize = 128 << 20;

/// The bytes of the texts and lists that have been made of one row so far.
pub(crate) struct Made {
    bytes: Cell<usize>,
    max: usize,
}

impl Made {
    #[inline]
    pub(crate) fn up_to(max: usize) -> Self {
        Self { bytes: Cell::new(0), max }
    }

    /// Counts a value unless it is borrowed.
    #[inline]
    fn count<'a>(&self, value: Cow<'a, Datum>) -> Result<Cow<'a, Datum>, Fault> {
        if let Cow::Owned(owned @ (Datum::Text(_) | Datum::List(_))) = &value {
            self.bytes.set(self.bytes.get() + memory_bytes(std::slice::from_ref(owned)));
            if self.bytes.get() > self.max {
                return Err(format!("the query makes more than {} MiB of texts and lists of it", self.max >> 20));
            }
        }
        Ok(value)
    }
}

/// Names a column in a plan. No two columns of a query have the same.
pub(crate) type ColumnId = usize;

#[derive(Clone, Debug)]
pub(crate) struct Expr {
    pub(crate) op: Op,
    /// The binder has cast them to the types that `op` takes.
    pub(crate) args: Vec<Expr>,
    pub(crate) kind: Type,
    /// The start of the SQL, for messages.
    pub(crate) text: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Op {
    /// A [`ColumnId`], or a position in the row once the expression is [placed](Expr::placed).
    Column(usize),
    Literal(Datum),
    And,
    Or,
    /// Pairs of a condition and a result, then the result for all other cases.
    Case,
    Coalesce,
    /// Whether the first argument equals one of the others.
    In,
    IsNull,
    /// `IS NOT DISTINCT FROM`.
    IsSame,
    Compare(Comparison),
    Cast,
    TryCast,
    /// `concat`, which leaves nulls out.
    Concat,
    /// `least` or `greatest`, which leave nulls out.
    Extreme(Ordering),
    /// A field of a struct.
    Field(usize),
    /// True, or a fault if the time of a window is null.
    HasTime,
    /// Null if one of its arguments is. There are at most three.
    Call(Function),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    Unequal,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

impl Comparison {
    #[inline]
    fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Equal => order.is_eq(),
            Self::Unequal => order.is_ne(),
            Self::Less => order.is_lt(),
            Self::AtMost => order.is_le(),
            Self::Greater => order.is_gt(),
            Self::AtLeast => order.is_ge(),
        }
    }

    /// Returns the comparison that means the same with its sides exchanged.
    pub(crate) fn mirrored(self) -> Self {
        match self {
            Self::Equal | Self::Unequal => self,
            Self::Less => Self::Greater,
            Self::AtMost => Self::AtLeast,
            Self::Greater => Self::Less,
            Self::AtLeast => Self::AtMost,
        }
    }
}

/// Two expressions are equal if they compute the same in the same way, however they were written.
impl PartialEq for Expr {
    fn eq(&self, other: &Self) -> bool {
        (&self.op, &self.args, &self.kind) == (&other.op, &other.args, &other.kind)
    }
}

impl Expr {
    /// Computes an expression of constants at once, unless it fails: no row may ever reach it.
    pub(crate) fn new(op: Op, args: Vec<Self>, kind: Type) -> Self {
        let text = args.first().and_then(|first| first.text.clone()).filter(|_| matches!(op, Op::Cast));
        let expr = Self { op, args, kind, text };
        let is_constant = !expr.args.is_empty() && expr.args.iter().all(|arg| arg.constant().is_some());
        match is_constant.then(|| expr.eval(&[], &Made::up_to(MADE_BYTES_MAX)).map(Cow::into_owned)) {
            Some(Ok(value)) => Self { op: Op::Literal(value), args: Vec::new(), ..expr },
            _ => expr,
        }
    }

    pub(crate) fn column(id: ColumnId, kind: Type) -> Self {
        Self::new(Op::Column(id), Vec::new(), kind)
    }

    pub(crate) fn literal(value: Datum, kind: Type) -> Self {
        Self::new(Op::Literal(value), Vec::new(), kind)
    }

    pub(crate) fn call(function: Function, args: Vec<Self>, kind: Type) -> Self {
        Self::new(Op::Call(function), args, kind)
    }

    pub(crate) fn test(op: Op, args: Vec<Self>) -> Self {
        Self::new(op, args, Type::Boolean)
    }

    pub(crate) fn negated(self) -> Self {
        Self::call(Function::Not, vec![self], Type::Boolean)
    }

    pub(crate) fn cast(self, to: &Type) -> Self {
        if self.kind == *to { self } else { Self::new(Op::Cast, vec![self], to.clone()) }
    }

    pub(crate) fn constant(&self) -> Option<&Datum> {
        if let Op::Literal(value) = &self.op { Some(value) } else { None }
    }

    pub(crate) fn as_column(&self) -> Option<usize> {
        if let Op::Column(column) = self.op { Some(column) } else { None }
    }

    /// Returns the columns that the expression reads.
    pub(crate) fn columns(&self) -> Vec<usize> {
        self.as_column().into_iter().chain(self.args.iter().flat_map(Self::columns)).collect()
    }

    /// Returns the number of nodes, and more for long constants and large types.
    pub(crate) fn size(&self) -> usize {
        let own = self.constant().map_or(0, |value| memory_bytes(std::slice::from_ref(value)));
        1 + own / 64 + self.kind.size() + self.args.iter().map(Self::size).sum::<usize>()
    }

    /// Returns the expression for rows that have these columns.
    pub(crate) fn placed(&self, layout: &[ColumnId]) -> Self {
        let op = match self.op {
            Op::Column(id) => Op::Column(layout.iter().position(|it| *it == id).expect("the row has the column")),
            ref other => other.clone(),
        };
        let args = self.args.iter().map(|arg| arg.placed(layout)).collect();
        Self { op, args, kind: self.kind.clone(), text: self.text.clone() }
    }

    pub(crate) fn shown(&self) -> &str {
        self.text.as_deref().unwrap_or("an expression")
    }

    #[inline]
    pub(crate) fn eval<'a>(&'a self, row: &'a [Datum], made: &Made) -> Result<Cow<'a, Datum>, Fault> {
        match &self.op {
            Op::Column(position) => Ok(Cow::Borrowed(&row[*position])),
            Op::Literal(value) => Ok(Cow::Borrowed(value)),
            _ => self.compute(row, made).and_then(|value| made.count(value)),
        }
    }

    /// As [`eval`](Self::eval), and copies a value of the row.
    #[inline]
    pub(crate) fn owned(&self, row: &[Datum], made: &Made) -> Result<Datum, Fault> {
        match self.eval(row, made)? {
            Cow::Borrowed(value) => made.count(Cow::Owned(value.clone())).map(Cow::into_owned),
            Cow::Owned(value) => Ok(value),
        }
    }

    fn compute<'a>(&'a self, row: &'a [Datum], made: &Made) -> Result<Cow<'a, Datum>, Fault> {
        let args = &self.args[..];
        let blame = |fault: Fault| format!("`{}` fails: {fault}", self.shown());
        Ok(Cow::Owned(match &self.op {
            Op::Column(_) | Op::Literal(_) => return self.eval(row, made),
            Op::And | Op::Or => {
                let decisive = matches!(self.op, Op::Or);
                let mut result = Datum::Bool(!decisive);
                for arg in args {
                    match *arg.eval(row, made)? {
                        Datum::Bool(value) if value == decisive => return Ok(Cow::Owned(Datum::Bool(decisive))),
                        Datum::Bool(_) => {}
                        _ => result = Datum::Null,
                    }
                }
                result
            }
            Op::Case => {
                for [condition, result] in args.as_chunks().0 {
                    if condition.eval(row, made)?.is_true() {
                        return result.eval(row, made);
                    }
                }
                return args[args.len() - 1].eval(row, made);
            }
            Op::Coalesce => {
                let mut values = args.iter().map(|arg| arg.eval(row, made));
                let first = values.find(|value| !value.as_ref().is_ok_and(|value| value.is_null()));
                return first.unwrap_or(Ok(Cow::Owned(Datum::Null)));
            }
            Op::In => {
                let (wanted, mut result) = (args[0].eval(row, made)?, Datum::Bool(false));
                for arg in &args[1..] {
                    let value = arg.eval(row, made)?;
                    if wanted.is_null() || value.is_null() {
                        result = Datum::Null;
                    } else if wanted.compare(&value).is_eq() {
                        return Ok(Cow::Owned(Datum::Bool(true)));
                    }
                }
                result
            }
            Op::IsNull => Datum::Bool(args[0].eval(row, made)?.is_null()),
            Op::IsSame => Datum::Bool(args[0].eval(row, made)?.compare(&*args[1].eval(row, made)?).is_eq()),
            Op::Compare(comparison) => match (&*args[0].eval(row, made)?, &*args[1].eval(row, made)?) {
                (Datum::Null, _) | (_, Datum::Null) => Datum::Null,
                (left, right) => Datum::Bool(comparison.holds(left.compare(right))),
            },
            Op::Cast => cast::cast(&*args[0].eval(row, made)?, &args[0].kind, &self.kind).map_err(blame)?,
            Op::TryCast => cast::converted(&*args[0].eval(row, made)?, &args[0].kind, &self.kind).unwrap_or_default(),
            Op::Concat => {
                let mut text = String::new();
                for arg in args {
                    if let Datum::Text(part) = &*arg.eval(row, made)? {
                        joined(&mut text, part).map_err(blame)?;
                    }
                }
                Datum::Text(text)
            }
            Op::Extreme(wanted) => {
                let mut best: Cow<'_, Datum> = Cow::Owned(Datum::Null);
                for arg in args {
                    let value = arg.eval(row, made)?;
                    if best.is_null() || (!value.is_null() && value.compare(&best) == *wanted) {
                        best = value;
                    }
                }
                return Ok(best);
            }
            Op::Field(index) => match args[0].eval(row, made)? {
                Cow::Borrowed(Datum::List(fields)) => return Ok(Cow::Borrowed(&fields[*index])),
                Cow::Owned(Datum::List(mut fields)) => fields.swap_remove(*index),
                _ => Datum::Null,
            },
            Op::HasTime if args[0].eval(row, made)?.is_null() => {
                let time = args[0].shown();
                return Err(format!("`{time}` is null, so the row is in no window; filter such rows out"));
            }
            Op::HasTime => Datum::Bool(true),
            Op::Call(function) => {
                let mut values = [const { Cow::Owned(Datum::Null) }; 3];
                for (value, arg) in values.iter_mut().zip(args) {
                    *value = arg.eval(row, made)?;
                }
                let values = values.each_ref().map(|value| &**value);
                match &values[..args.len()] {
                    values if values.iter().any(|value| value.is_null()) => Datum::Null,
                    values => function.apply(values, &args[0].kind, &self.kind).map_err(blame)?,
                }
            }
        }))
    }
}
