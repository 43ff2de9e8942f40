//! Reduces the changes of one table to few statements, which leave the same rows as the changes would one by one.
//!
//! A change drops the earlier ones of its key that it overwrites. If some stay, it goes into a later round. The changes of
//! a round have distinct keys, so each kind of them is one statement. Keys are compared as text. If the database finds
//! two spellings of one key, the transaction fails, and the writer halves it.

use std::collections::BTreeMap;

use foldhash::HashMap;

use super::changes::{Change, Line};
use super::script::{Rows, Script};
use super::table::Table;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    Delete,
    Upsert,
    Update,
}

/// The places of some columns, and a line with their values.
type Values<'a> = (&'a [usize], &'a [u8]);

struct Step<'a> {
    action: Action,
    values: Values<'a>,
    round: usize,
    /// The step of the same key in the round before.
    previous: Option<usize>,
    is_overwritten: bool,
}

pub(super) struct Plan<'a> {
    table: &'a Table,
    /// The text of the batch.
    text: &'a [u8],
    /// Number of changes that were added.
    changes: usize,
    steps: Vec<Step<'a>>,
    last_steps: HashMap<&'a [u8], usize>,
    /// The rows that a table without a key gains and loses.
    gained: Vec<Values<'a>>,
    lost: HashMap<Values<'a>, usize>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(table: &'a Table, text: &'a [u8]) -> Self {
        let (last_steps, lost) = (HashMap::default(), HashMap::default());
        Self { table, text, changes: 0, steps: Vec::new(), last_steps, gained: Vec::new(), lost }
    }

    /// Adds to `script` only if the change cannot be reordered.
    pub(super) fn add(&mut self, change: &'a Change, script: &mut Script) {
        let (table, text) = (self.table, self.text);
        let values = |line: &'a Line| -> Values<'a> { (&line.shape, &text[line.text.clone()]) };
        self.changes += 1;
        match change {
            Change::Put { key, row, is_partial, old_key } => {
                if let Some(old_key) = old_key {
                    self.delete(&text[old_key.clone()]);
                }
                self.step(&text[key.clone()], if *is_partial { Action::Update } else { Action::Upsert }, values(row));
            }
            Change::Delete { key } => self.delete(&text[key.clone()]),
            Change::Swap { old, new } => {
                if let Some(old) = old {
                    *self.lost.entry(values(old)).or_default() += 1;
                }
                self.gained.extend(new.as_ref().map(values));
            }
            Change::Purge(line) => {
                std::mem::replace(self, Self::new(table, text)).write(script);
                let mut rows = Rows::default();
                rows.push(values(line).1);
                script.purge(table, &line.shape, rows);
            }
            Change::Empty => {
                *self = Self::new(table, text);
                // TRUNCATE needs a privilege of its own, and would make all readers wait.
                script.run(&format!("DELETE FROM {}", table.name));
            }
            Change::Reject(_) | Change::Nothing => {}
        }
    }

    pub(super) fn finish(self, script: &mut Script) {
        let table = self.table;
        self.write(script);
        script.check_definition(table);
    }

    fn delete(&mut self, key: &'a [u8]) {
        self.step(key, Action::Delete, (&self.table.key, key));
    }

    fn step(&mut self, key: &'a [u8], action: Action, values: Values<'a>) {
        let overwrites = |earlier: &Step<'_>| match (action, earlier.action) {
            (Action::Delete, _) => true,
            // A deletion also resets the columns that the record lacks, and an update needs the row to be there.
            (_, Action::Delete) | (Action::Update, Action::Upsert) => false,
            _ => earlier.values.0 == values.0 || earlier.values.0.iter().all(|at| values.0.binary_search(at).is_ok()),
        };
        let mut previous = self.last_steps.insert(key, self.steps.len());
        while let Some(at) = previous.filter(|at| overwrites(&self.steps[*at])) {
            self.steps[at].is_overwritten = true;
            previous = self.steps[at].previous;
        }
        let round = previous.map_or(0, |at| self.steps[at].round + 1);
        self.steps.push(Step { action, values, round, previous, is_overwritten: false });
    }

    fn write(mut self, script: &mut Script) {
        let table = self.table;
        let mut groups: BTreeMap<(usize, Action, &[usize]), Rows> = BTreeMap::new();
        for step in self.steps.iter().filter(|step| !step.is_overwritten) {
            groups.entry((step.round, step.action, step.values.0)).or_default().push(step.values.1);
        }
        // One change is in its order. Deletions alone need none, and one upsert itself refuses a key that comes twice.
        let needs_order = groups.len() > 1 || groups.keys().any(|(_, action, _)| *action == Action::Update);
        if needs_order && self.changes > 1 && self.last_steps.len() > 1 {
            let mut keys = Rows::default();
            self.last_steps.keys().for_each(|key| keys.push(key));
            script.check_distinct(table, keys);
        }
        for ((_, action, shape), rows) in groups {
            match action {
                Action::Delete => script.delete(table, rows),
                Action::Upsert => script.upsert(table, shape, rows),
                Action::Update => script.update(table, shape, rows),
            }
        }

        // Rows without a key have no order. One that is both gained and lost needs no statement.
        let (mut gained, mut lost) = (BTreeMap::<_, Rows>::new(), BTreeMap::<_, Rows>::new());
        for values in &self.gained {
            match self.lost.get_mut(values) {
                Some(count @ 1..) => *count -= 1,
                _ => gained.entry(values.0).or_default().push(values.1),
            }
        }
        for ((shape, line), count) in self.lost {
            (0..count).for_each(|_| lost.entry(shape).or_default().push(line));
        }
        lost.into_iter().for_each(|(shape, rows)| script.delete_equal(table, shape, rows));
        gained.into_iter().for_each(|(shape, rows)| script.insert(table, shape, rows));
    }
}
