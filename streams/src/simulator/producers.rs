//! The producers of the input. Punctual ones write each record at once. Others pause and upload old records later, are
//! far out of order, or have wrong clocks.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_basics::random::Random;
use flowstone_client::Partitioner;

use super::cluster::LogId;
use super::log::TransactionId;
use super::member::Around;
use super::numbers::{LABEL, SERIAL_BITS};
use super::program::{DISORDER_MAX, GRID, Program, SHORT_HISTORY, Step, TABLE};
use crate::engine::OwnedRecord;

/// By how much a clock can be wrong. An output has the time of its result only up to a minute ahead of the clock.
const SHIFTS: [i64; 7] = [1500, 3500, 3500, 8000, 40_000, -3500, -500_000];

/// How the producers behave. Each fault has one chance in its number for each record, or none if that is 0.
#[derive(Clone, Copy, Debug, Default)]
struct Habits {
    disorder: i64,
    pauses: u64,
    stragglers: u64,
    wrong_clocks: u64,
}

/// The producer of one partition.
#[derive(Default)]
struct Device {
    has_begun: bool,
    paused_until: i64,
    backlog: Vec<OwnedRecord>,
    /// Milliseconds by which all its records are behind the clock.
    behind: i64,
    /// The errors of the clock for the next records.
    shifts: Vec<i64>,
}

pub(super) struct Producers<'a> {
    program: &'a Program,
    /// The sources that get records during the run.
    sources: Vec<&'static str>,
    habits: Habits,
    devices: BTreeMap<LogId, Device>,
    /// It may stay open for some turns.
    pub(super) transaction: Option<TransactionId>,
    /// The times of the records, if a pattern needs them to differ.
    times: Option<BTreeSet<i64>>,
    last_serial: u64,
}

fn happens(random: &mut Random, chances: u64) -> bool {
    chances > 0 && random.one_in(chances)
}

impl Habits {
    fn punctual(random: &mut Random) -> Self {
        Self { disorder: random.one_of(&[0, 500, DISORDER_MAX - GRID]), ..Self::default() }
    }

    fn unruly(random: &mut Random) -> Self {
        let (pauses, stragglers) = (random.one_of(&[0, 6, 15, 15]), random.one_of(&[0, 0, 10]));
        Self { pauses, stragglers, wrong_clocks: random.one_of(&[0, 10, 30]), ..Self::punctual(random) }
    }
}

impl<'a> Producers<'a> {
    pub(super) fn new(program: &'a Program, around: &mut Around) -> Self {
        let habits =
            if program.is_punctual { Habits::punctual(&mut around.random) } else { Habits::unruly(&mut around.random) };
        let times = program.steps.iter().any(|step| matches!(step, Step::Detect { .. })).then(BTreeSet::new);
        let (sources, devices) = (program.sources(), BTreeMap::new());
        let mut it = Self { program, sources, habits, devices, transaction: None, times, last_serial: 0 };
        if program.history == SHORT_HISTORY && it.sources.pop_if(|source| *source == TABLE).is_some() {
            it.fill_table(around);
        }
        if it.sources.len() > 1 && around.random.one_in(20) {
            it.sources.pop();
        }
        it
    }

    /// Writes the changes of the table for the whole run. They are less than the history out of order.
    fn fill_table(&mut self, around: &mut Around) {
        let (transaction, mut time) = (around.cluster.begin(), around.now - DISORDER_MAX);
        for _ in 0..40 {
            time += around.random.within(0, 8) as i64 * GRID;
            let behind = around.random.within(0, (SHORT_HISTORY / GRID) as u64 - 1) as i64 * GRID;
            let (key, log) = self.choose_key(around, TABLE);
            let record = self.record(around, TABLE, key, time - behind);
            around.cluster.send(transaction, log, record);
        }
        around.cluster.end(transaction, true);
        while around.cluster.deliver_marker(&mut around.random) {}
    }

    /// Lets the producers go on with the records from `time` on, as after an outage upstream. A few skip those instead.
    pub(super) fn go_on_from(&mut self, around: &mut Around, time: i64) {
        let (pause, all_go_on) = (around.now - time, around.random.one_in(2));
        for source in &self.sources {
            for partition in 0..self.program.partitions {
                let device = self.devices.entry(around.cluster.log_of(source, partition)).or_default();
                device.behind += if all_go_on || !around.random.one_in(4) { pause } else { 0 };
            }
        }
    }

    /// Ends all pauses.
    pub(super) fn upload_all(&mut self, around: &mut Around) {
        self.devices.values_mut().for_each(|device| device.paused_until = 0);
        self.upload(around);
    }

    fn choose_key(&self, around: &mut Around, source: &str) -> ([u8; 4], LogId) {
        let key = (around.random.index(self.program.keys as usize) as u32).to_be_bytes();
        (key, around.cluster.log_of(source, Partitioner::partition_for_key(&key, self.program.partitions)))
    }

    fn record(&mut self, around: &mut Around, source: &str, key: [u8; 4], time: i64) -> OwnedRecord {
        let mut time = (time / GRID * GRID).max(0);
        while self.times.as_mut().is_some_and(|times| source != TABLE && !times.insert(time)) {
            time += 1;
        }
        self.last_serial += 1;
        let value = (((time as u64) << SERIAL_BITS) | self.last_serial).to_be_bytes();
        let is_table = source == TABLE || matches!(self.program.steps[..], [Step::Tables(_)]);
        let label = (LABEL.as_bytes().to_vec(), Some(self.last_serial.to_be_bytes().to_vec()));
        OwnedRecord {
            offset: 0,
            timestamp: if self.program.has_event_time && source != TABLE { around.now } else { time },
            key: Some(key.to_vec()),
            value: (!is_table || !around.random.one_in(4)).then(|| value.to_vec()),
            headers: around.random.one_in(2).then_some(label).into_iter().collect(),
        }
    }

    /// Returns the time that the device of a partition gives its next record.
    fn next_time(&mut self, Around { random, now, .. }: &mut Around, log: LogId) -> i64 {
        let (habits, device) = (self.habits, self.devices.entry(log).or_default());
        let chances = if std::mem::replace(&mut device.has_begun, true) { habits.wrong_clocks } else { 3 };
        if habits.wrong_clocks > 0 && device.shifts.is_empty() && random.one_in(chances) {
            let shift = random.one_of(&SHIFTS);
            for _ in 0..random.one_of(&[1, 1, 1, 2, 3]) {
                device.shifts.push(if random.one_in(2) { shift } else { random.one_of(&SHIFTS) });
            }
        }
        let disorder = if happens(random, habits.stragglers) { 4 * DISORDER_MAX } else { habits.disorder };
        *now - device.behind + device.shifts.pop().unwrap_or(0) - random.within(0, disorder as u64) as i64
    }

    /// Makes the producer of one partition pause, or those of its whole source.
    fn pause(&mut self, around: &mut Around, source: &str, log: LogId) {
        let (until, first) =
            (around.now + around.random.one_of(&[1000, 3000, 10_000]), around.cluster.log_of(source, 0));
        let logs = if around.random.one_in(3) { first..first + self.program.partitions as usize } else { log..log + 1 };
        around.trace(format_args!("the producers of the logs {logs:?} pause until {until}"));
        logs.for_each(|log| self.devices.entry(log).or_default().paused_until = until);
    }

    /// Makes a few records, and writes those of the producers that do not pause. Their transaction may stay open, and
    /// may be aborted.
    pub(super) fn produce(&mut self, around: &mut Around) {
        for _ in 0..around.random.within(1, 3) {
            let source = around.random.one_of(&self.sources);
            let (key, log) = self.choose_key(around, source);
            let time = self.next_time(around, log);
            let record = self.record(around, source, key, time);
            self.devices.entry(log).or_default().backlog.push(record);
            if happens(&mut around.random, self.habits.pauses) {
                self.pause(around, source, log);
            }
        }
        self.upload(around);
        if let Some(transaction) = self.transaction.take_if(|_| !around.random.one_in(4)) {
            around.cluster.end(transaction, !around.random.one_in(10));
        }
    }

    fn upload(&mut self, around: &mut Around) {
        let transaction = *self.transaction.get_or_insert_with(|| around.cluster.begin());
        let now = around.now;
        for (log, device) in self.devices.iter_mut().filter(|(_, device)| device.paused_until <= now) {
            for record in device.backlog.drain(..) {
                around.trace_record(*log, &record);
                around.cluster.send(transaction, *log, record);
            }
        }
    }
}
