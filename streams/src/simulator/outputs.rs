//! Reads what an app has written, as a consumer would: with all corrections applied.

use std::collections::BTreeMap;

use super::Fault;
use super::cluster::Cluster;
use super::numbers::LABEL;
use super::program::{Program, Step, late_topic, results_topic};
use super::tables::Rows;
use super::tally::Tally;
use crate::engine::{CORRECTION, OwnedRecord};

/// A result's key, time, value and label.
pub(super) type Row = (u32, i64, u64, Option<u64>);

/// The results by topic.
pub(super) type Results = BTreeMap<String, Vec<Row>>;

/// What of a topic's records follows from the input.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    Whole,
    /// The result of a join has the headers of the record that has arrived second.
    WithoutLabels,
    /// The keys and values.
    Changes,
    /// The last value of each key.
    Table,
}

struct Output {
    topic: String,
    /// The index of the step that writes it.
    index: usize,
    shape: Shape,
}

fn number(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(bytes.try_into().unwrap())
}

fn header(record: &OwnedRecord, name: &[u8]) -> Option<u64> {
    record.headers.iter().find(|(theirs, _)| theirs == name).map(|(_, value)| number(value.as_deref().unwrap()))
}

/// Returns a record's key, value and label.
pub(super) fn decode(record: &OwnedRecord) -> (u32, Option<u64>, Option<u64>) {
    let key = u32::from_be_bytes(record.key.as_deref().unwrap().try_into().unwrap());
    (key, record.value.as_deref().map(number), header(record, LABEL.as_bytes()))
}

/// Returns the last value of each key that is not deleted.
pub(super) fn table<'a>(records: impl Iterator<Item = &'a OwnedRecord>) -> Rows {
    let mut newest = BTreeMap::new();
    newest.extend(records.map(decode).map(|(key, value, _)| (key, value)));
    newest.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

pub(super) fn table_rows(table: Rows) -> Vec<Row> {
    table.into_iter().map(|(key, value)| (key, 0, value, None)).collect()
}

/// Returns the topics that a program writes, in the order of its steps.
fn outputs(program: &Program) -> Vec<Output> {
    let (mut outputs, mut shape) = (Vec::new(), Shape::Whole);
    for (index, step) in program.steps.iter().enumerate() {
        if step.is_timed() && !matches!(step, Step::Process(_)) {
            outputs.push(Output { topic: late_topic(index), index, shape });
        }
        shape = match step {
            Step::Join { .. } => Shape::WithoutLabels,
            Step::Label | Step::Sliding { .. } | Step::Session { .. } | Step::Detect { .. } => Shape::Whole,
            Step::Changes => Shape::Changes,
            Step::Total(_) | Step::Balance | Step::Latest | Step::Tables(_) => Shape::Table,
            _ => shape,
        };
        outputs.push(Output { topic: results_topic(index), index, shape });
    }
    outputs
}

/// Applies a stream's records to a multiset: a correction's header leaves it, and a record's value joins it.
fn multiset<'a>(records: impl Iterator<Item = &'a OwnedRecord>) -> Result<Vec<Row>, String> {
    let mut rows: BTreeMap<(u32, u64), Vec<Row>> = BTreeMap::new();
    for record in records {
        let ((key, value, label), earlier) = (decode(record), header(record, CORRECTION));
        if let Some(earlier) = earlier {
            let found = rows.get_mut(&(key, earlier)).and_then(Vec::pop);
            found.ok_or_else(|| format!("withdraws a value that it does not have: {earlier} of key {key}"))?;
        }
        match value {
            Some(value) => rows.entry((key, value)).or_default().push((key, record.timestamp, value, label)),
            None if earlier.is_none() => return Err(format!("has a tombstone that withdraws nothing: key {key}")),
            None => {}
        }
    }
    Ok(rows.into_values().flatten().collect())
}

/// Returns the last results of all steps.
pub(super) fn read(program: &Program, cluster: &Cluster) -> Result<Results, Fault> {
    let mut results = Results::new();
    for Output { topic, index, shape } in outputs(program) {
        let records = cluster.committed(&topic, 0);
        let rows = if shape == Shape::Table { Ok(table_rows(table(records))) } else { multiset(records) };
        let rows = rows.map_err(|fault| format!("`{topic}` of {} {fault}", program.steps[index].name()))?;
        results.insert(topic, rows);
    }
    Ok(results)
}

/// Compares all results. `other` names those that are wanted.
pub(super) fn compare(program: &Program, found: &Results, wanted: &Results, other: &str) -> Result<(), Fault> {
    for Output { topic, index, shape } in outputs(program) {
        let mut surplus: BTreeMap<Row, i64> = BTreeMap::new();
        for (results, sign) in [(found, 1), (wanted, -1)] {
            for &(key, time, value, label) in &results[&topic] {
                let time = if shape == Shape::Changes { 0 } else { time };
                *surplus.entry((key, time, value, label.filter(|_| shape == Shape::Whole))).or_default() += sign;
            }
        }
        let rows = |sign| surplus.iter().filter(|it| it.1.signum() == sign).map(|it| *it.0).take(5).collect::<Vec<_>>();
        let (missing, extra, step) = (rows(-1), rows(1), program.steps[index].name());
        if !missing.is_empty() || !extra.is_empty() {
            let rows = format!("it lacks (key, time, value, label) {missing:?}, and has {extra:?}");
            return Err(format!("`{topic}` of {step} differs from {other}: {rows}").into());
        }
    }
    Ok(())
}

/// Counts the results, corrections and withdrawals that each kind of step has given, and has got.
pub(super) fn count(program: &Program, cluster: &Cluster, tally: &mut Tally) {
    let mut corrected_before = 0;
    for (index, step) in program.steps.iter().enumerate() {
        let (topic, name) = (results_topic(index), step.name());
        let records = || cluster.committed(&topic, 0);
        let corrected = || records().filter(|record| header(record, CORRECTION).is_some());
        tally.add(&format!("{name}: results"), records().count());
        tally.add(&format!("{name}: gives corrections"), corrected().filter(|it| it.value.is_some()).count());
        tally.add(&format!("{name}: gives withdrawals"), corrected().filter(|it| it.value.is_none()).count());
        tally.add(
            &format!("{name}: gets corrected values"),
            std::mem::replace(&mut corrected_before, corrected().count()),
        );
    }
}
