//! `ORDER BY`, `LIMIT` and `OFFSET`, which follow the engine. Sorting keeps its rows in memory.

use std::cmp::Ordering;

use crate::error::{Error, ErrorKind};
use crate::plan::{Direction, Order};
use crate::value::datum::{Datum, memory_bytes};
use crate::value::packing::Tuple;

/// How many rows beyond the limit are gathered before the worst are dropped.
const SLACK: usize = 1024;

pub(crate) struct Sorter {
    /// Its offset and its limit count down.
    order: Order,
    /// Their last values are those by which they are sorted.
    held: Vec<Tuple>,
    bytes: usize,
    bytes_max: usize,
}

impl Sorter {
    pub(crate) fn new(order: Order, bytes_max: usize) -> Self {
        Self { order, held: Vec::new(), bytes: 0, bytes_max }
    }

    /// Returns whether no further row can be a result.
    pub(crate) fn is_full(&self) -> bool {
        self.order.limit == Some(0)
    }

    /// Takes rows, and returns those that are results already.
    pub(crate) fn add(&mut self, rows: Vec<Tuple>) -> Result<Vec<Tuple>, Error> {
        if self.order.directions.is_empty() {
            return Ok(self.within_limit(rows));
        }
        self.bytes += bytes_of(&rows);
        self.held.extend(rows);
        let wanted = self.order.limit.map(|limit| limit + self.order.offset);
        let is_due = |wanted: &usize| self.held.len() > 2 * wanted + SLACK || self.bytes > self.bytes_max;
        if let Some(wanted) = wanted.filter(|wanted| *wanted < self.held.len()).filter(is_due) {
            self.held.select_nth_unstable_by(wanted, |a, b| compare(&self.order.directions, a, b));
            self.held.truncate(wanted);
            self.bytes = bytes_of(&self.held);
        }
        if self.bytes > self.bytes_max {
            let message = format!(
                "`ORDER BY` needs more than {} MiB, which is half of the query's memory; add a `LIMIT`, select fewer rows \
                 or columns, or give the query more memory",
                self.bytes_max >> 20
            );
            return Err(Error::new(ErrorKind::Limit, message));
        }
        Ok(Vec::new())
    }

    /// Returns the results that have waited for the last row.
    pub(crate) fn end(&mut self) -> Vec<Tuple> {
        let mut rows = std::mem::take(&mut self.held);
        rows.sort_unstable_by(|a, b| compare(&self.order.directions, a, b));
        self.within_limit(rows)
    }

    fn within_limit(&mut self, mut rows: Vec<Tuple>) -> Vec<Tuple> {
        self.order.offset -= rows.drain(..self.order.offset.min(rows.len())).len();
        if let Some(limit) = &mut self.order.limit {
            rows.truncate(*limit);
            *limit -= rows.len();
        }
        rows
    }
}

fn bytes_of(rows: &[Tuple]) -> usize {
    2 * size_of_val(rows) + rows.iter().map(|row| memory_bytes(&row.0)).sum::<usize>()
}

fn compare(directions: &[Direction], Tuple(a): &Tuple, Tuple(b): &Tuple) -> Ordering {
    let first = a.len() - directions.len();
    let order = |(direction, (a, b)): (&Direction, (&Datum, &Datum))| {
        let is_reversed = if a.is_null() || b.is_null() { direction.has_nulls_first } else { direction.is_descending };
        if is_reversed { b.compare(a) } else { a.compare(b) }
    };
    let mut orders = directions.iter().zip(a[first..].iter().zip(&b[first..])).map(order);
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}
