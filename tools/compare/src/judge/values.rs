//! Compares the values of one item. A copy may be behind its original; one that is ahead is different.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use crate::facts::{Job, Jobs, Log, Value};
use crate::report::Found::{self, Behind, Different, Unknown};
use crate::report::{SIDES, counted};

/// Judges an item that only `side` has.
pub(super) fn alone(value: &Value, side: &str) -> Option<Found> {
    match value {
        Value::Optional(_) => None,
        Value::Text(text) => Some(Different(format!("only in {side}: {text}"))),
        Value::Offset(offset, _) => Some(Different(format!("only in {side}: offset {offset}"))),
        Value::Erased(keys) => erased_only(keys, &BTreeSet::new(), side),
        Value::Present | Value::Password(_) | Value::Log(_) | Value::Jobs(_) => {
            Some(Different(format!("only in {side}")))
        }
    }
}

/// Judges an item that both sides have.
pub(super) fn both(a: &Value, b: &Value) -> Vec<Found> {
    let found = match (a, b) {
        (Value::Present, Value::Present) => [None, None],
        (Value::Text(a) | Value::Optional(a), Value::Text(b) | Value::Optional(b)) => {
            [(a != b).then(|| Different(format!("`{a}` in A, `{b}` in B"))), None]
        }
        (Value::Password(a), Value::Password(b)) => {
            [(a != b).then(|| Different("it was changed, or set in each cluster by itself".to_owned())), None]
        }
        (Value::Offset(a, text_a), Value::Offset(b, text_b)) => {
            let texts = (a == b && text_a != text_b).then(|| Different(format!("offset {a} has other metadata")));
            [position("the offset", *a, *b), texts]
        }
        (Value::Log(a), Value::Log(b)) => [starts(a.start, b.start), ends(a, b)],
        (Value::Jobs(a), Value::Jobs(b)) => jobs(a, b),
        (Value::Erased(a), Value::Erased(b)) => [erased_only(a, b, SIDES[0]), erased_only(b, a, SIDES[1])],
        _ => unreachable!("one item has values of two types: {a:?} and {b:?}"),
    };
    found.into_iter().flatten().collect()
}

fn position(what: &str, a: i64, b: i64) -> Option<Found> {
    match b.cmp(&a) {
        Ordering::Less => Some(Behind(a.abs_diff(b), format!("{what} is {a} in A, {b} in B"))),
        Ordering::Equal => None,
        Ordering::Greater => Some(Different(format!("B is ahead: {what} is {a} in A, {b} in B"))),
    }
}

fn starts(a: i64, b: i64) -> Option<Found> {
    match b.cmp(&a) {
        Ordering::Less => Some(Behind(a.abs_diff(b), format!("only A has deleted the offsets {b} to {}", a - 1))),
        Ordering::Equal => None,
        Ordering::Greater => Some(Different(format!("B lacks the first offsets, {a} to {}", b - 1))),
    }
}

fn ends(a: &Log, b: &Log) -> Option<Found> {
    position("the end", a.end, b.end).or_else(|| {
        let (side, log) = SIDES.into_iter().zip([a, b]).find(|(_, log)| log.stable < log.end)?;
        Some(Unknown(format!("in {side}, an open transaction hides the records from offset {} on", log.stable)))
    })
}

fn erased_only(keys: &BTreeSet<(u32, i64)>, others: &BTreeSet<(u32, i64)>, side: &str) -> Option<Found> {
    let first = keys.difference(others).map(|(_, end)| end).min()?;
    let count = counted(keys.difference(others).count() as u64, "erasure");
    Some(Different(format!("only in {side}: {count}, the first of a key's records below offset {first}")))
}

fn jobs(a: &Jobs, b: &Jobs) -> [Option<Found>; 2] {
    // Records that one side has deleted are a matter of the kind "records".
    let start = a.start.max(b.start);
    if a.is_rough || b.is_rough {
        let lowest = |jobs: &Jobs| jobs.open.range(start..).next().map_or(jobs.next.max(start), |(offset, _)| *offset);
        let rest = "Kafka's protocol does not show the jobs after the lowest unfinished one";
        return [position("the lowest unfinished offset", lowest(a), lowest(b)), Some(Unknown(rest.to_owned()))];
    }
    let text = |(count, first): (u64, i64), side: &str| {
        let offsets = counted(count, "offset");
        let in_a = described(job(a, first));
        let in_b = described(job(b, first));
        format!("{side} is further at {offsets}; offset {first} is {in_a} in A, and {in_b} in B")
    };
    let retried = || (a.returned != b.returned).then(|| Different("other dead letters were retried".to_owned()));
    [
        further(a, b, start).map(|found| Behind(found.0, text(found, SIDES[0]))),
        further(b, a, start)
            .map(|found| Different(text(found, SIDES[1])))
            .or_else(|| delays(a, b, start))
            .or_else(retried),
    ]
}

/// Returns the state of the job at `offset`; `None` if it is finished.
fn job(jobs: &Jobs, offset: i64) -> Option<Job> {
    jobs.open.get(&offset).copied().or((offset >= jobs.next).then(Job::default))
}

/// Returns a value that grows during a job's life.
fn stage(job: Option<Job>) -> (u32, bool) {
    job.map_or((u32::MAX, true), |job| (job.attempts, job.is_dying))
}

/// Returns the number of offsets at which `one` is further than `other`, and the first of them.
fn further(one: &Jobs, other: &Jobs, start: i64) -> Option<(u64, i64)> {
    let open = BTreeSet::from_iter(one.open.range(start..).chain(other.open.range(start..)).map(|(offset, _)| *offset));
    let listed = open.iter().copied().filter(|offset| stage(job(one, *offset)) > stage(job(other, *offset)));
    let from = other.next.max(start);
    let mut unread = from..one.next.max(from);
    let finished = unread.end.abs_diff(from) - open.range(unread.clone()).count() as u64;
    let first = listed.clone().chain(unread.find(|offset| !open.contains(offset))).min()?;
    Some((listed.count() as u64 + finished, first))
}

fn delays(a: &Jobs, b: &Jobs, start: i64) -> Option<Found> {
    a.open.range(start..).find_map(|(offset, of_a)| {
        let of_b = b.open.get(offset).filter(|of_b| *of_b != of_a && stage(Some(**of_b)) == stage(Some(*of_a)))?;
        let in_a = described(Some(*of_a));
        let in_b = described(Some(*of_b));
        Some(Different(format!("offset {offset} is {in_a} in A, and {in_b} in B")))
    })
}

fn described(job: Option<Job>) -> String {
    match job {
        None => "finished".to_owned(),
        Some(Job { is_dying: true, .. }) => "becoming a dead letter".to_owned(),
        Some(Job { attempts: 0, .. }) => "untried".to_owned(),
        Some(Job { attempts, waits_until_ms, .. }) => {
            let state = waits_until_ms.map_or("open".to_owned(), |ms| format!("delayed until {ms} (ms since 1970)"));
            format!("{state} after {}", counted(attempts.into(), "attempt"))
        }
    }
}
