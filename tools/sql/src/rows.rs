//! The results of a query that runs once or follows, for whoever shows them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flowstone_client::Client;
use flowstone_registry::Remote;
use flowstone_streams::{App, Reading, Results};
use tokio::time::Instant;

use crate::error::{Error, ErrorKind};
use crate::json::write;
use crate::order::Sorter;
use crate::plan::{Mode, Plan};
use crate::steps::{Builder, Total};
use crate::value::cast;
use crate::value::datum::Datum;
use crate::value::packing::{Key, Tuple, key_of, values_of};

/// How long windows and joins wait for records that are out of order, unless a query says otherwise.
pub const GRACE: Duration = Duration::from_secs(60);
/// Most sorted rows in a batch.
const BATCH_ROWS_MAX: usize = 4096;
/// The least memory that the engine takes.
const ENGINE_BYTES_MIN: usize = 16 << 20;
/// The most that it gets without state. With more, it would only fetch further ahead, and hold results back for longer.
const STATELESS_BYTES_MAX: usize = 32 << 20;

/// What a query may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The time from the start to the last row. By default there is no limit.
    pub time: Option<Duration>,
    /// The memory for state and sorting; 256 MiB by default. State beyond it goes to a temporary folder.
    pub memory_bytes: usize,
    /// The size of that folder. By default there is no limit.
    pub disk_bytes: Option<u64>,
    /// The texts and lists that expressions make of one record; 128 MiB by default. If it is set, all rows that a record
    /// finds in a join may have twice as many bytes, and the record's own lists and structs about as many.
    pub record_bytes: Option<usize>,
    /// The threads that compute. By default there is one for each core.
    pub threads: Option<usize>,
    /// With [`Mode::Follow`], how long records may be out of order; [`GRACE`] by default.
    pub grace: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { time: None, memory_bytes: 256 << 20, disk_bytes: None, record_bytes: None, threads: None, grace: GRACE }
    }
}

/// A running query. Dropping it stops the query.
pub struct Rows {
    plan: Arc<Plan>,
    reading: Reading<Key, Tuple>,
    ending: Ending,
    /// The rows that are left once the engine's have ended.
    last: Option<std::vec::IntoIter<Tuple>>,
    deadline: Option<(Instant, Duration)>,
}

/// What follows the engine in a query that runs once.
pub(crate) struct Ending {
    pub(crate) sorter: Sorter,
    totals: Vec<Total>,
    is_stopped: Arc<AtomicBool>,
}

/// A result.
#[derive(Clone)]
pub struct Row {
    plan: Arc<Plan>,
    key: Key,
    values: Vec<Datum>,
    is_withdrawn: bool,
}

/// Adds the steps of a query whose results are read in this process.
pub(crate) fn results(
    app: &App,
    plan: &Plan,
    limits: Limits,
    sorted_bytes_max: usize,
) -> (Results<Key, Tuple>, Ending) {
    let mut flow = Builder::build(app, plan, limits.grace, limits.record_bytes);
    let ending = Ending {
        sorter: Sorter::new(plan.order.clone(), sorted_bytes_max),
        totals: flow.totals(&plan.outputs),
        is_stopped: flow.is_stopped.clone(),
    };
    if flow.is_table() {
        return (flow.table(&plan.outputs).results(), ending);
    }
    let (has_key, count) = (plan.key.is_some(), plan.columns.len());
    let rows = flow.stream(&plan.outputs);
    (rows.key_by(move |row| if has_key { key_of(&row.0[count..]) } else { Key::default() }).results(), ending)
}

impl Ending {
    /// Returns the results that follow the engine's last row.
    pub(crate) fn last_rows(&mut self) -> Result<Vec<Tuple>, Error> {
        let mut rows = Vec::new();
        for total in self.totals.drain(..) {
            let missing = total.missing_rows().map_err(|fault| Error::new(ErrorKind::BadRecord, fault))?;
            rows.extend(self.sorter.add(missing)?);
        }
        rows.extend(self.sorter.end());
        Ok(rows)
    }
}

impl Rows {
    pub(crate) async fn start(
        plan: Arc<Plan>,
        registry: Option<Remote>,
        client: &Client,
        limits: Limits,
    ) -> Result<Self, Error> {
        let deadline = limits.time.and_then(|time| Some((Instant::now().checked_add(time)?, time)));
        let sorted_bytes = if plan.order.directions.is_empty() { 0 } else { limits.memory_bytes / 2 };
        let useful_bytes = if plan.has_state() { usize::MAX } else { STATELESS_BYTES_MAX };
        let mut app =
            App::new("query").memory((limits.memory_bytes - sorted_bytes).clamp(ENGINE_BYTES_MIN, useful_bytes));
        if let Some(bytes) = limits.disk_bytes {
            app = app.spill_max(bytes);
        }
        if let Some(count) = limits.threads {
            app = app.workers(count);
        }
        if let Some(registry) = registry {
            app = app.registry(registry);
        }
        let (results, ending) = results(&app, &plan, limits, sorted_bytes);
        let reading = match plan.mode {
            Mode::Once => before(deadline, app.read_once(client, results)).await?,
            Mode::Follow | Mode::Pipe => before(deadline, app.follow(client, results)).await?,
        };
        Ok(Self { plan, reading, ending, last: None, deadline })
    }

    /// Returns the next rows, at least one, or `None` at the end. It is safe to cancel.
    ///
    /// # Errors
    /// A bad record, a limit, or a fault of the cluster. The rows before it may not be all.
    pub async fn next(&mut self) -> Result<Option<Vec<Row>>, Error> {
        loop {
            let values: Vec<Tuple> = match &mut self.last {
                Some(last) if last.len() == 0 => return Ok(None),
                Some(last) => last.take(BATCH_ROWS_MAX).collect(),
                None if self.ending.sorter.is_full() => return Ok(None),
                None => match before(self.deadline, self.reading.next()).await? {
                    Some(changes) if self.plan.mode != Mode::Once && !changes.is_empty() => {
                        return Ok(Some(
                            changes.into_iter().map(|(key, row)| Row::new(&self.plan, key, row)).collect(),
                        ));
                    }
                    Some(rows) => self.ending.sorter.add(rows.into_iter().filter_map(|(_, row)| row).collect())?,
                    None => {
                        self.last = Some(self.ending.last_rows()?.into_iter());
                        continue;
                    }
                },
            };
            if !values.is_empty() {
                return Ok(Some(
                    values.into_iter().map(|row| Row::new(&self.plan, Key::default(), Some(row))).collect(),
                ));
            }
        }
    }

    /// Returns how many records have come later than the grace, and were dropped.
    pub fn late_records(&self) -> u64 {
        self.reading.counts().late
    }

    /// Stops the query, and waits until its temporary folder is gone. Call it before the process exits.
    pub async fn stop(self) {
        self.ending.is_stopped.store(true, Ordering::Relaxed);
        self.reading.stop().await;
    }
}

async fn before<T>(
    deadline: Option<(Instant, Duration)>,
    work: impl Future<Output = Result<T, flowstone_streams::Error>>,
) -> Result<T, Error> {
    let Some((deadline, time)) = deadline else { return Ok(work.await?) };
    // A timeout alone would never end work that is always ready.
    if Instant::now() < deadline
        && let Ok(result) = tokio::time::timeout_at(deadline, work).await
    {
        return Ok(result?);
    }
    Err(Error::new(
        ErrorKind::Limit,
        format!("the query has not ended within its limit of {time:?}; let it read less, or give it more time"),
    ))
}

impl Row {
    pub(crate) fn new(plan: &Arc<Plan>, key: Key, row: Option<Tuple>) -> Self {
        let is_withdrawn = row.is_none();
        let mut values = row.map_or_else(
            || {
                let (names, values) = (plan.key.as_deref().unwrap_or_default(), values_of(&key));
                let value = |name: &str| names.iter().position(|part| part.name == name).map(|at| values[at].clone());
                plan.columns.iter().map(|column| value(&column.name).unwrap_or_default()).collect()
            },
            |row| row.0,
        );
        values.truncate(plan.columns.len());
        Self { plan: plan.clone(), key, values, is_withdrawn }
    }

    /// Returns whether the earlier row with this key is gone. Only the columns of the key have values then.
    pub fn is_withdrawn(&self) -> bool {
        self.is_withdrawn
    }

    /// Appends an object with the columns. Numbers are exact, times are RFC 3339, and NaN and infinities are strings.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        write::object(&self.values, &self.plan.columns, out);
    }

    /// Appends an array with the same values.
    pub fn write_json_array(&self, out: &mut Vec<u8>) {
        write::array(&self.values, self.plan.columns.iter().map(|column| &column.kind), out);
    }

    /// Returns how many bytes the row has as JSON at least. Escapes and names of fields can make it many times its memory.
    pub fn json_bytes_min(&self) -> usize {
        self.values.iter().zip(&self.plan.columns).map(|(value, column)| write::bytes_min(value, &column.kind)).sum()
    }

    /// Appends an object with the [key](crate::Query::key). A row replaces the earlier one that has the same key.
    pub fn write_key_json(&self, out: &mut Vec<u8>) {
        match &self.plan.key {
            Some(columns) => write::object(&values_of(&self.key), columns, out),
            None => out.extend_from_slice(b"{}"),
        }
    }

    /// Returns a column's value as text, or `None` for null. Lists and structs are JSON. It may have control characters.
    ///
    /// # Panics
    /// If there is no such column.
    pub fn text(&self, column: usize) -> Option<String> {
        match (&self.values[column], &self.plan.columns[column].kind) {
            (Datum::Null, _) => None,
            (list @ Datum::List(_), kind) => {
                let mut json = Vec::new();
                write::value(list, kind, &mut json);
                Some(String::from_utf8_lossy(&json).into_owned())
            }
            (value, kind) => Some(cast::text(value, kind).into_owned()),
        }
    }
}
