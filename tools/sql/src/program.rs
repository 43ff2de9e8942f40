//! The steps without state between two steps with state, as one function of a row.
//!
//! The function gives all of a row's results or a fault, so a bad record leaves no part of itself behind.

use smallvec::SmallVec;

use crate::expr::eval::Made;
use crate::expr::tree::{Expr, Op};
use crate::value::datum::{Datum, Fault, memory_bytes};
use crate::value::packing::Tuple;
use crate::value::types::Type;

/// Most texts and lists that a program may copy from a row without a limit of bytes.
const FREE_COPIES: usize = 4;

/// A step whose expression is [placed](Expr::placed).
#[derive(Clone)]
pub(crate) enum Instruction {
    Filter(Expr),
    Compute(Expr),
    Unnest(Expr),
    /// Makes the columns from this position on null, unless the condition of a left join holds.
    Unmatch(usize, Expr),
}

pub(crate) struct Program {
    instructions: Vec<Instruction>,
    /// Each with whether it may take its column out of the row, because nothing reads that later.
    outputs: Vec<(Expr, bool)>,
    /// Most bytes of the texts and lists that are made of one row. The rows of `unnest` may have half as many.
    made_bytes_max: usize,
}

/// The results of one row. There is seldom more than one, which then needs no list.
pub(crate) type Results = SmallVec<[Tuple; 1]>;

impl Program {
    pub(crate) fn new(instructions: Vec<Instruction>, outputs: Vec<Expr>, made_bytes_max: usize) -> Self {
        let is_once = !instructions.iter().any(|it| matches!(it, Instruction::Unnest(_)));
        let mut read_later = std::collections::BTreeSet::new();
        let with_take = |expr: Expr| {
            let may_take = is_once && expr.as_column().is_some_and(|position| !read_later.contains(&position));
            read_later.extend(expr.columns());
            (expr, may_take)
        };
        let mut outputs: Vec<_> = outputs.into_iter().rev().map(with_take).collect();
        outputs.reverse();
        let mut program = Self { instructions, outputs, made_bytes_max };
        if !program.can_fail() {
            // Its few copies are no larger than the row, and a table has no step that would report the limit.
            program.made_bytes_max = usize::MAX;
        }
        program
    }

    pub(crate) fn can_drop(&self) -> bool {
        self.instructions.iter().any(|it| matches!(it, Instruction::Filter(_) | Instruction::Unnest(_)))
    }

    pub(crate) fn can_fail(&self) -> bool {
        fn can_fail(expr: &Expr) -> bool {
            matches!(expr.op, Op::Call(_) | Op::Cast | Op::TryCast | Op::Concat | Op::HasTime)
                || expr.args.iter().any(can_fail)
        }
        let mut copied = Vec::from_iter(self.outputs.iter().filter(|(_, may_take)| !may_take).map(|(expr, _)| expr));
        for instruction in &self.instructions {
            match instruction {
                Instruction::Compute(expr) => copied.push(expr),
                Instruction::Filter(expr) | Instruction::Unmatch(_, expr) if !can_fail(expr) => {}
                _ => return true,
            }
        }
        let large = copied.iter().filter(|expr| expr.kind == Type::Text || !expr.kind.is_ordered());
        large.count() > FREE_COPIES || copied.into_iter().any(can_fail)
    }

    #[inline]
    pub(crate) fn run(&self, Tuple(mut row): Tuple) -> Result<Results, Fault> {
        let mut results = Results::new();
        self.run_from(0, &mut row, &mut results, &mut 0, &Made::up_to(self.made_bytes_max)).map(|()| results)
    }

    /// Runs a program without `unnest`.
    pub(crate) fn run_once(&self, row: Tuple) -> Result<Option<Tuple>, Fault> {
        Ok(self.run(row)?.pop())
    }

    /// `bytes` counts the memory that `unnest` adds to the results.
    fn run_from(
        &self,
        start: usize,
        row: &mut Vec<Datum>,
        results: &mut Results,
        bytes: &mut usize,
        made: &Made,
    ) -> Result<(), Fault> {
        for (index, instruction) in self.instructions.iter().enumerate().skip(start) {
            match instruction {
                Instruction::Filter(condition) if !condition.holds(row, made)? => return Ok(()),
                Instruction::Unmatch(right, condition) if !condition.holds(row, made)? => {
                    row[*right..].fill(Datum::Null)
                }
                Instruction::Filter(_) | Instruction::Unmatch(_, _) => {}
                Instruction::Compute(expr) => {
                    let value = expr.owned(row, made)?;
                    row.push(value);
                }
                Instruction::Unnest(list) => {
                    let Datum::List(items) = list.owned(row, made)? else { return Ok(()) };
                    let length = row.len();
                    for item in items {
                        *bytes += size_of::<Datum>();
                        if *bytes > self.made_bytes_max / 2 {
                            return Err(format!(
                                "`unnest` makes more than {} MiB of rows of it",
                                (self.made_bytes_max / 2) >> 20
                            ));
                        }
                        row.truncate(length);
                        row.push(item);
                        self.run_from(index + 1, row, results, bytes, made)?;
                    }
                    return Ok(());
                }
            }
        }

        let mut values = Vec::with_capacity(self.outputs.len());
        for (expr, may_take) in &self.outputs {
            match expr.op {
                Op::Column(position) if *may_take => values.push(std::mem::take(&mut row[position])),
                _ => expr.write(row, made, values.push_mut(Datum::Null))?,
            }
        }
        if !results.is_empty() {
            *bytes += memory_bytes(&values);
        }
        results.push(Tuple(values));
        Ok(())
    }
}
