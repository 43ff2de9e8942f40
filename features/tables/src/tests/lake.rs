//! One table in memory with one writer, for single cases.

use std::time::Duration;

use flowstone_basics::random::Random;

use super::memory::{Memory, finish};
use crate::metadata::Metadata;
use crate::update::Update;
use crate::{
    Advance, Attempt, Bounds, Catalog, Change, DataFile, Edit, Expiry, Files, Position, Refusal, Table, Version,
};

pub(super) const MINUTE_MS: i64 = 60_000;

pub(super) struct Lake {
    pub(super) memory: Memory,
    pub(super) table: Table,
    pub(super) random: Random,
    pub(super) now_ms: i64,
}

impl Lake {
    pub(super) fn new() -> Self {
        Self::of(Memory::with_table())
    }

    pub(super) fn of(memory: Memory) -> Self {
        Self { table: memory.table(), memory, random: Random::from_seed(1), now_ms: 0 }
    }

    pub(super) fn version(&self) -> Version {
        finish(self.table.load()).unwrap()
    }

    /// Returns a change that adds one record of a partition, and keeps snapshots for five minutes.
    pub(super) fn append(&mut self, partition: i32) -> Change {
        let version = self.version();
        let from = version.progress.position(partition);
        let advances = vec![Advance { partition, from, to: Position::at(from.offset + 1) }];
        let edit = Edit::Append { generation: version.generation, advances, bad_records: 0 };
        let file = finish(self.table.write(&version, "row".into(), 1, Bounds::default(), self.random.bits()));
        Change {
            added: vec![file.unwrap()],
            ..Change::new(edit, Expiry::After(Duration::from_secs(300)), self.random.bits())
        }
    }

    pub(super) fn commit(&mut self, change: &Change) -> Result<Metadata, Refusal> {
        self.now_ms += MINUTE_MS;
        match finish(self.table.attempt(change, self.now_ms, self.random.bits())).unwrap() {
            Attempt::Committed(version) => Ok(version.metadata),
            Attempt::Refused(refusal) => Err(refusal),
            Attempt::Overtaken => panic!("there is no other writer"),
        }
    }

    pub(super) fn fill(&mut self, commits: usize) -> Metadata {
        for _ in 0..commits {
            let change = self.append(0);
            self.commit(&change).unwrap();
        }
        self.version().metadata
    }

    pub(super) fn alter(&self, updates: &[Update]) {
        finish(self.memory.folder().propose(&self.version().metadata, updates)).unwrap();
    }

    /// Changes the table as its owner can with another engine.
    pub(super) fn edit(&self, edit: impl FnOnce(&mut Metadata)) {
        let mut table = self.version().metadata;
        edit(&mut table);
        finish(self.memory.folder().propose(&table, &[])).unwrap();
    }

    pub(super) fn files(&self) -> Vec<DataFile> {
        finish(self.table.contents(&self.version())).unwrap().files
    }

    pub(super) fn count(&self, prefix: &str) -> usize {
        finish(self.memory.list(prefix)).unwrap().len()
    }
}
