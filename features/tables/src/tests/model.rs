//! Runs the real procedures side by side, in an order that depends only on a seed.
//!
//! Three writers compete for the same partitions. Beside them run merges, sweeps, erasures, and another engine that
//! rolls back and expires. Each is paused and killed at any step, and loses requests and answers. A row is two bytes:
//! its partition and its offset.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use flowstone_basics::random::Random;
use futures::future::LocalBoxFuture;

use super::memory::{Memory, finish, point};
use crate::injected_bugs::{Bug, INJECTED};
use crate::metadata::{MAIN, Snapshot};
use crate::update::Update;
use crate::version::PROGRESS;
use crate::{
    Advance, Attempt, Bounds, Catalog, Change, DataFile, Edit, ErrorKind, Expiry, Period, Position, Result, Table,
    Version,
};

const TURNS: usize = 150;
const ACTORS: usize = 8;
type Row = [u8; 2];

struct World {
    faulty: Memory,
    table: Table,
    random: RefCell<Random>,
    now_ms: Cell<i64>,
    /// Records that the topic has erased, and whether the table's erasure has ended.
    erased: RefCell<BTreeMap<Row, bool>>,
}

impl World {
    fn bits(&self) -> u64 {
        self.random.borrow_mut().bits()
    }

    fn start(&self, actor: usize) -> LocalBoxFuture<'_, Result<()>> {
        match actor {
            0..3 => Box::pin(self.append()),
            3 | 4 => Box::pin(self.merge()),
            5 => Box::pin(async { self.table.sweep().await.map(drop) }),
            6 => Box::pin(self.erase()),
            _ => Box::pin(self.other_engine()),
        }
    }

    async fn commit(&self, edit: Edit, rows: Vec<Row>, removed: Vec<DataFile>, expiry: Expiry) -> Result<Version> {
        let mut change = Change { removed, ..Change::new(edit, expiry, self.bits()) };
        if !rows.is_empty() {
            let (version, count) = (self.table.load().await?, rows.len() as i64);
            change
                .added
                .push(self.table.write(&version, rows.concat().into(), count, Bounds::default(), self.bits()).await?);
        }
        loop {
            self.now_ms.set(self.now_ms.get() + 1000);
            match self.table.attempt(&change, self.now_ms.get(), self.bits()).await {
                Ok(Attempt::Committed(version)) => return Ok(*version),
                Ok(Attempt::Refused(refusal)) => return Err(ErrorKind::Unavailable.because(refusal)),
                Err(error) if !error.is_passing() => return Err(error),
                Ok(Attempt::Overtaken) | Err(_) => {}
            }
        }
    }

    async fn append(&self) -> Result<()> {
        let (version, partition) = (self.table.load().await?, (self.bits() % 2) as i32);
        let from = version.progress.position(partition);
        let to = Position::at(from.offset + 1 + (self.bits() % 3) as i64);
        let rows = (from.offset..to.offset).map(|offset| [partition as u8, offset as u8]);
        let rows = rows.filter(|row| !self.erased.borrow().contains_key(row)).collect();
        let advances = vec![Advance { partition, from, to }];
        let edit = Edit::Append { generation: version.generation, advances, bad_records: 0 };
        self.commit(edit, rows, Vec::new(), Expiry::After(Duration::ZERO)).await.map(drop)
    }

    async fn merge(&self) -> Result<()> {
        let version = self.table.load().await?;
        let files = self.table.contents(&version).await?.files;
        let Some(inputs) = files.last_chunk::<2>() else { return Ok(()) };
        let rows = rows_of(&self.table, &version, inputs).await?;
        self.commit(Edit::Merge, rows, inputs.to_vec(), Expiry::After(Duration::ZERO)).await.map(drop)
    }

    /// Erases records that writers may have read, but not yet committed.
    async fn erase(&self) -> Result<()> {
        let progress = self.table.load().await?.progress;
        let next = [0, 1].map(|partition: u8| [partition, progress.position(partition.into()).offset as u8]);
        self.erased.borrow_mut().extend(next.map(|row| (row, false)));
        let version = self.commit(Edit::Fence, Vec::new(), Vec::new(), Expiry::Nothing).await?;
        let rows = rows_of(&self.table, &version, &self.table.contents(&version).await?.files).await?;
        self.erased.borrow_mut().extend(next.map(|row| (row, !rows.contains(&row))));
        self.commit(Edit::Fence, Vec::new(), Vec::new(), Expiry::All).await.map(drop)
    }

    async fn other_engine(&self) -> Result<()> {
        let table = self.table.load().await?.metadata;
        let updates = match table.ancestors(table.current_snapshot_id)[..] {
            [_, parent, ..] if self.bits().is_multiple_of(2) && parent.summary.contains_key(PROGRESS) => {
                vec![point(MAIN, "branch", parent.snapshot_id)]
            }
            // Directly after a rollback, this would remove the only trace of that.
            [current, ..] if current.sequence_number == table.last_sequence_number => {
                let snapshot_id = (self.bits() >> 1) as i64;
                let snapshot = Snapshot {
                    snapshot_id,
                    parent_snapshot_id: Some(current.snapshot_id),
                    sequence_number: current.sequence_number + 1,
                    summary: BTreeMap::new(),
                    ..current.clone()
                };
                let snapshot_ids = table.snapshots.iter().map(|snapshot| snapshot.snapshot_id).collect();
                vec![
                    Update::AddSnapshot { snapshot },
                    point(MAIN, "branch", snapshot_id),
                    Update::RemoveSnapshots { snapshot_ids },
                ]
            }
            _ => return Ok(()),
        };
        self.faulty.folder().propose(&table, &updates).await
    }

    /// Checks that all snapshots have their files, and that each record below the positions is one row.
    async fn check(&self, table: &Table) -> Result<usize> {
        let version = table.load().await?;
        for path in table.used_by(&version.metadata, version.metadata.snapshots.iter().collect()).await? {
            table.read(&version, &path).await?;
        }
        let mut rows = rows_of(table, &version, &table.contents(&version).await?.files).await?;
        let erased = self.erased.borrow();
        rows.retain(|row| erased.get(row) != Some(&false));
        rows.sort_unstable();
        let of = |partition: u8| {
            (0..version.progress.position(partition.into()).offset).map(move |at| [partition, at as u8])
        };
        let wanted: BTreeSet<Row> = (0..2).flat_map(of).filter(|row| !erased.contains_key(row)).collect();
        match rows.iter().eq(&wanted) {
            true => Ok(rows.len()),
            false => Err(ErrorKind::Stopped.because(format!("the table has {rows:?}, and not {wanted:?}"))),
        }
    }
}

async fn rows_of(table: &Table, version: &Version, files: &[DataFile]) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for file in files {
        rows.extend_from_slice(table.read(version, &file.path).await?.as_chunks().0);
    }
    Ok(rows)
}

/// Returns the number of rows at the end.
fn run(seed: u64) -> Result<usize> {
    // With so many idle partitions, the progress is in the manifest lists.
    let memory = if seed % 4 == 3 { Memory::with_table_of(&[0; 56], Some(Period::Hour)) } else { Memory::with_table() };
    let mut random = Random::for_purpose(seed, 0);
    let faulty = Memory { faults: Some(Arc::new(Mutex::new(Random::for_purpose(seed, 1)))), ..memory.clone() };
    let (table, sound) = (faulty.table(), memory.table());
    let world = World {
        faulty,
        table,
        random: Random::for_purpose(seed, 2).into(),
        now_ms: 0.into(),
        erased: RefCell::default(),
    };
    let mut actors: Vec<_> = (0..ACTORS).map(|actor| (world.start(actor), 0)).collect();
    for turn in 0..TURNS {
        let actor = random.index(ACTORS);
        let (work, paused_until) = &mut actors[actor];
        if turn < *paused_until {
            continue;
        }
        let mut context = Context::from_waker(Waker::noop());
        match (0..random.within(1, 50)).map(|_| work.as_mut().poll(&mut context)).find(Poll::is_ready) {
            Some(Poll::Ready(Err(error))) if !error.is_passing() => return Err(error),
            Some(_) => *work = world.start(actor),
            None if random.one_in(20) => *work = world.start(actor),
            None if random.one_in(8) => *paused_until = turn + 40,
            None => {}
        }
        if turn % 10 == 0 {
            finish(world.check(&sound))?;
        }
    }
    finish(world.check(&sound))
}

fn run_all(seeds: u64) {
    let rows: usize = (0..seeds).map(|seed| run(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"))).sum();
    assert!(rows as u64 > 3 * seeds, "only {rows} rows were committed");
}

#[test]
fn each_record_is_one_row_under_pauses_kills_and_lost_answers() {
    run_all(20);
}

#[test]
#[ignore = "long: 2 000 seeds"]
fn each_record_is_one_row_with_many_seeds() {
    run_all(2000);
}

#[test]
fn model_finds_each_injected_bug() {
    for bug in [
        Bug::PositionsUnchecked,
        Bug::PositionsOnlyInSummary,
        Bug::PositionsOnlyInProperty,
        Bug::GenerationUnchecked,
        Bug::InputsUnchecked,
        Bug::CommitIgnoresLimit,
        Bug::SweepIgnoresLimit,
        Bug::SweepIgnoresOldSnapshots,
    ] {
        INJECTED.set(Some(bug));
        let is_found = (0..200).any(|seed| run(seed).is_err());
        INJECTED.set(None);
        assert!(is_found, "{bug:?} was not found");
    }
}
