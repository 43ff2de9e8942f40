//! Computes an expression for a row, and has the operators that do not simply pass null on.
//!
//! A new value is written into a `room` that the caller gives. Returning it would take longer than most operators do.

use std::cell::Cell;

use super::function::joined;
use super::tree::{Expr, Op};
use crate::value::cast;
use crate::value::datum::{Datum, Fault, memory_bytes};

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

    #[inline]
    fn count(&self, value: &Datum) -> Result<(), Fault> {
        if let Datum::Text(_) | Datum::List(_) = value {
            self.bytes.set(self.bytes.get() + memory_bytes(std::slice::from_ref(value)));
            if self.bytes.get() > self.max {
                return Err(format!("the query makes more than {} MiB of texts and lists of it", self.max >> 20));
            }
        }
        Ok(())
    }
}

impl Expr {
    /// Computes an expression of constants at once, unless it fails: no row may ever reach it.
    pub(super) fn folded(self) -> Self {
        let is_constant = !self.args.is_empty() && self.args.iter().all(|arg| arg.constant().is_some());
        match is_constant.then(|| self.owned(&[], &Made::up_to(MADE_BYTES_MAX))) {
            Some(Ok(value)) => Self { op: Op::Literal(value), args: Vec::new(), ..self },
            _ => self,
        }
    }

    /// Returns whether a condition is true, and not false or null.
    #[inline]
    pub(crate) fn holds(&self, row: &[Datum], made: &Made) -> Result<bool, Fault> {
        Ok(self.truth(row, made)? == Some(true))
    }

    pub(crate) fn owned(&self, row: &[Datum], made: &Made) -> Result<Datum, Fault> {
        let mut room = Datum::Null;
        self.write(row, made, &mut room).map(|()| room)
    }

    /// Writes the value into `room`, also if it has to be copied.
    #[inline]
    pub(crate) fn write(&self, row: &[Datum], made: &Made, room: &mut Datum) -> Result<(), Fault> {
        match self.find(row, made, room)? {
            None => {}
            Some(Datum::Int(number)) => *room = Datum::Int(*number),
            Some(value) => {
                room.clone_from(value);
                made.count(room)?;
            }
        }
        Ok(())
    }

    #[inline(always)]
    fn eval<'a>(&'a self, row: &'a [Datum], made: &Made, room: &'a mut Datum) -> Result<&'a Datum, Fault> {
        Ok(self.find(row, made, room)?.unwrap_or(room))
    }

    /// Returns a value that the row or the expression has already, or `None` once it has written one into `room`.
    #[inline(always)]
    fn find<'a>(&'a self, row: &'a [Datum], made: &Made, room: &mut Datum) -> Result<Option<&'a Datum>, Fault> {
        match &self.op {
            Op::Column(position) => Ok(Some(&row[*position])),
            Op::Literal(value) => Ok(Some(value)),
            _ => self.compute(row, made, room),
        }
    }

    /// As [`find`](Self::find), for an operator.
    #[inline(never)]
    fn compute<'a>(&'a self, row: &'a [Datum], made: &Made, room: &mut Datum) -> Result<Option<&'a Datum>, Fault> {
        let args = &self.args[..];
        let blame = |fault: Fault| format!("`{}` fails: {fault}", self.shown());
        *room = match &self.op {
            Op::Column(_) | Op::Literal(_) => return self.find(row, made, room),
            Op::And | Op::Or | Op::In | Op::IsNull | Op::IsSame | Op::Compare(_) | Op::HasTime => {
                self.truth(row, made)?.map_or(Datum::Null, Datum::Bool)
            }
            Op::Case => {
                for [condition, result] in args.as_chunks().0 {
                    if condition.holds(row, made)? {
                        return result.find(row, made, room);
                    }
                }
                return args[args.len() - 1].find(row, made, room);
            }
            Op::Coalesce => {
                for arg in args {
                    let found = arg.find(row, made, room)?;
                    if !found.unwrap_or(room).is_null() {
                        return Ok(found);
                    }
                }
                Datum::Null
            }
            Op::Cast => cast::cast(args[0].eval(row, made, room)?, &args[0].kind, &self.kind).map_err(blame)?,
            Op::TryCast => {
                cast::converted(args[0].eval(row, made, room)?, &args[0].kind, &self.kind).unwrap_or_default()
            }
            Op::Concat => {
                let mut text = String::new();
                for arg in args {
                    if let Datum::Text(part) = arg.eval(row, made, room)? {
                        joined(&mut text, part).map_err(blame)?;
                    }
                }
                Datum::Text(text)
            }
            Op::Extreme(wanted) => {
                let mut best = args[0].find(row, made, room)?;
                for arg in &args[1..] {
                    let mut other = Datum::Null;
                    let found = arg.find(row, made, &mut other)?;
                    let (value, known) = (found.unwrap_or(&other), best.unwrap_or(room));
                    if known.is_null() || (!value.is_null() && value.compare(known) == *wanted) {
                        (best, *room) = (found, other);
                    }
                }
                return Ok(best);
            }
            Op::Field(index) => match (args[0].find(row, made, room)?, &mut *room) {
                (Some(Datum::List(fields)), _) => return Ok(Some(&fields[*index])),
                (None, Datum::List(fields)) => fields.swap_remove(*index),
                _ => Datum::Null,
            },
            Op::Call(function) => {
                let mut rooms = [const { Datum::Null }; 3];
                let mut values = [&Datum::Null; 3];
                for ((value, room), arg) in values.iter_mut().zip(&mut rooms).zip(args) {
                    *value = arg.eval(row, made, room)?;
                }
                match &values[..args.len()] {
                    values if values.iter().any(|value| value.is_null()) => Datum::Null,
                    values => function.apply(values, &args[0].kind, &self.kind).map_err(blame)?,
                }
            }
        };
        made.count(room).map(|()| None)
    }

    /// Computes a condition. `None` is null.
    fn truth(&self, row: &[Datum], made: &Made) -> Result<Option<bool>, Fault> {
        let (args, mut first, mut second) = (&self.args[..], Datum::Null, Datum::Null);
        Ok(match &self.op {
            Op::And | Op::Or => {
                let decisive = matches!(self.op, Op::Or);
                let mut result = Some(!decisive);
                for arg in args {
                    match arg.truth(row, made)? {
                        Some(value) if value == decisive => return Ok(Some(decisive)),
                        Some(_) => {}
                        None => result = None,
                    }
                }
                result
            }
            Op::In => {
                let (wanted, mut result) = (args[0].eval(row, made, &mut first)?, Some(false));
                for arg in &args[1..] {
                    let value = arg.eval(row, made, &mut second)?;
                    if wanted.is_null() || value.is_null() {
                        result = None;
                    } else if wanted.compare(value).is_eq() {
                        return Ok(Some(true));
                    }
                }
                result
            }
            Op::IsNull => Some(args[0].eval(row, made, &mut first)?.is_null()),
            Op::IsSame => {
                Some(args[0].eval(row, made, &mut first)?.compare(args[1].eval(row, made, &mut second)?).is_eq())
            }
            Op::Compare(comparison) => {
                match (args[0].eval(row, made, &mut first)?, args[1].eval(row, made, &mut second)?) {
                    (Datum::Null, _) | (_, Datum::Null) => None,
                    (left, right) => Some(comparison.holds(left.compare(right))),
                }
            }
            Op::HasTime => {
                if args[0].eval(row, made, &mut first)?.is_null() {
                    let time = args[0].shown();
                    return Err(format!("`{time}` is null, so the row is in no window; filter such rows out"));
                }
                Some(true)
            }
            _ => match self.eval(row, made, &mut first)? {
                Datum::Bool(is_true) => Some(*is_true),
                _ => None,
            },
        })
    }
}
