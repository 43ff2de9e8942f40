//! The tree of an expression.

use std::cmp::Ordering;
use std::sync::Arc;

use super::function::Function;
use crate::value::datum::{Datum, memory_bytes};
use crate::value::types::Type;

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
    pub(super) fn holds(self, order: Ordering) -> bool {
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
    pub(crate) fn new(op: Op, args: Vec<Self>, kind: Type) -> Self {
        let text = args.first().and_then(|first| first.text.clone()).filter(|_| matches!(op, Op::Cast));
        Self { op, args, kind, text }.folded()
    }

    pub(crate) fn column(id: ColumnId, kind: Type) -> Self {
        Self::new(Op::Column(id), Vec::new(), kind)
    }

    pub(crate) fn literal(value: Datum, kind: Type) -> Self {
        Self::new(Op::Literal(value), Vec::new(), kind)
    }

    pub(crate) fn null(kind: Type) -> Self {
        Self::literal(Datum::Null, kind)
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
}
