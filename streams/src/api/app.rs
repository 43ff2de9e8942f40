//! An app: its settings, its sources and sinks, and its start.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flowstone_client::Client;

use super::followers::{Followers, Treatment, refuse};
use super::lineage::{Lineage, TimeUse};
use super::{Everywhere, Record, Results, Sink, Stream, Table};
use crate::engine::{Code, Moment, Notice, Standing, result_id};
use crate::error::{BoxError, Result};
use crate::key::{self, Key};
use crate::locked;
use crate::operators::table::{Apply, TableStore};
use crate::plan::{Delivery, Plan, Run, Settings, WholeCopy};
#[cfg(feature = "registry")]
use crate::registry::Role;
use crate::runtime::{self, Reading, Running, SinkRunner};
use crate::testing::{Test, TestOnce};
use crate::topic::{Topic, Value};

/// A stream processing program. Processes that run an app of the same name share its work.
///
/// The app's consumer group has its name. Its internal topics and transactional ids begin with the name and a dot.
#[must_use = "an app does nothing until `run` or `start` is called"]
pub struct App {
    plan: Arc<Mutex<Plan>>,
    code: Arc<Mutex<Code>>,
    sinks: Mutex<Vec<SinkRunner>>,
}

impl App {
    /// Creates an app without steps. The name may have letters, digits, `-`, `_`, and dots between them.
    pub fn new(name: &str) -> Self {
        let plan = Arc::new(Mutex::new(Plan { name: name.to_owned(), ..Plan::default() }));
        Self { plan, code: Arc::default(), sinks: Mutex::default() }
    }

    fn set(self, change: impl FnOnce(&mut Settings)) -> Self {
        change(&mut locked(&self.plan).settings);
        self
    }

    /// Sets how many other processes keep a current copy of each task's state, so that they can take over at once; none
    /// by default.
    pub fn standbys(self, count: u16) -> Self {
        self.set(|settings| settings.standbys = count)
    }

    /// Sets the time between two commits. By default it is 100 ms, and 500 ms while a worker has a backlog. A worker that
    /// has read everything waits a tenth of it.
    ///
    /// Each partition that a commit writes gets a marker. With hundreds of them, set a second.
    pub fn commit_every(self, time: Duration) -> Self {
        let time = time.min(Duration::from_secs(3600));
        self.set(|settings| (settings.commit_every, settings.backlog_commit_every) = (time, time))
    }

    /// Leaves transactions out, and commits positions after the results. What a fault interrupts is done again, so state
    /// may count it twice.
    pub fn at_least_once(self) -> Self {
        self.set(|settings| settings.delivery = Delivery::AtLeastOnce)
    }

    /// Leaves transactions out, and commits positions before the work. What a fault interrupts is never done.
    pub fn at_most_once(self) -> Self {
        self.set(|settings| settings.delivery = Delivery::AtMostOnce)
    }

    /// Sets after which silence a partition counts as quiet; 10 s by default. Results are then given as if its time
    /// followed the clock, by this much behind, and are corrected if an older record follows. With `None`, they wait for
    /// its records.
    pub fn quiet_after(self, time: Option<Duration>) -> Self {
        self.set(|settings| settings.quiet_after = time)
    }

    /// Sets for how long results stay open to corrections by a quiet partition. Their state is kept that long. After it, a
    /// record that is older than this is late. By default it is the longest retention of the sources.
    pub fn correct_for(self, time: Duration) -> Self {
        self.set(|settings| settings.correct_for = Some(time))
    }

    /// Sets how far one record may move its partition's time; an hour by default. A larger jump counts only once the
    /// partition's next record confirms it. So one wrong clock does not make all later records late.
    pub fn jump_max(self, time: Duration) -> Self {
        self.set(|settings| settings.jump_max = time)
    }

    /// Sets how far a stream and the table of its [`lookup`](Stream::lookup) may be apart; an hour by default. The table
    /// keeps old values for that long, and the lookup keeps the stream's records.
    pub fn lookup_history(self, time: Duration) -> Self {
        self.set(|settings| settings.lookup_history = time)
    }

    /// Sets the folder for this process's copy of the state. By default it is the first of `flowstone-state/APP/1`,
    /// `flowstone-state/APP/2` and so on, in the working directory, that no other process uses.
    pub fn state_dir(self, path: impl AsRef<Path>) -> Self {
        self.set(|settings| settings.state_dir = Some(path.as_ref().to_owned()))
    }

    /// Sets how much the temporary folder of [`read_once`](Self::read_once) or [`follow`](Self::follow) may hold, in
    /// bytes. Beyond that the app stops. By default there is no limit.
    pub fn spill_max(self, bytes: u64) -> Self {
        self.set(|settings| settings.spill_bytes_max = bytes)
    }

    /// Sets the memory for state, changes and buffers, in bytes; 256 MiB by default, and at least 16 MiB.
    pub fn memory(self, bytes: usize) -> Self {
        self.set(|settings| settings.memory_bytes = bytes)
    }

    /// Sets the number of threads that run tasks. By default it is that of the cores, and at most that of the partitions.
    pub fn workers(self, count: usize) -> Self {
        self.set(|settings| settings.workers = Some(count))
    }

    /// Sets after which silence a process counts as dead, and its tasks move; 10 s by default. It is also the timeout of
    /// the transactions.
    pub fn session_timeout(self, time: Duration) -> Self {
        self.set(|settings| settings.session_timeout = time)
    }

    /// Sets how long a call of [`map_async`](Stream::map_async) may take before the app stops; 30 s by default.
    pub fn call_timeout(self, time: Duration) -> Self {
        self.set(|settings| settings.call_timeout = time)
    }

    /// Sends a record that cannot be decoded, or that a step refuses, to this topic as it was. Its headers get the reason.
    /// Without this, the app stops and names the record.
    pub fn dead_letters(self, topic: &str) -> Self {
        self.set(|settings| settings.dead_letters = Some(topic.to_owned()))
    }

    /// Also sends a record to the [dead letters](Self::dead_letters) if a step or a codec panics on it, or if it would make
    /// its key's state too large. That step then keeps and passes on nothing of it. Without this, the app stops.
    ///
    /// It costs speed: each record copies and encodes its key's state, and values are not added up before a shuffle.
    pub fn guard_steps(self) -> Self {
        self.set(|settings| settings.is_guarded = true)
    }

    /// Takes schemas from another registry than the cluster's. The app only reads there, so its own schemas for outputs
    /// must be registered before.
    #[cfg(feature = "registry")]
    pub fn registry(self, registry: flowstone_registry::Remote) -> Self {
        locked(&self.plan).catalog.remote = Some(registry);
        self
    }

    /// Makes errors, dead letters and the log call the steps that are added from now on by this text, and not by their
    /// file and line. It is for a program that makes its steps from a text of its user. Advice for Rust is left out then.
    pub fn call_steps(&self, text: &str) {
        locked(&self.plan).label = Some(text.to_owned());
    }

    /// Sets a text that says what the app's state means. Once the app has run, a start with another text fails with
    /// [`ErrorKind::Changed`](crate::ErrorKind::Changed), until the app is reset. By default the text is empty.
    ///
    /// Without it, a start sees only the names, kinds and types of the stores, and not what the steps compute.
    pub fn fingerprint(&self, text: &str) {
        text.clone_into(&mut locked(&self.plan).fingerprint);
    }

    /// Reads the committed records of a topic, from its start, with a function that decodes them. It is for a program
    /// that learns their form at run time.
    ///
    /// `read` also gets tombstones and corrections. It returns `None` to skip a record, and an error for a bad one. The
    /// values have no headers.
    #[track_caller]
    pub fn records<V: Value, E: Into<BoxError>>(
        &self,
        topic: Topic<Vec<u8>, Vec<u8>>,
        read: impl Fn(Record<'_>) -> Result<Option<V>, E> + Send + Sync + 'static,
    ) -> Stream<(), V> {
        let mut plan = locked(&self.plan);
        let step = plan.step("records");
        let input = plan.source(topic.name(), step);
        #[cfg(feature = "registry")]
        plan.catalog.watch(topic.name(), topic.names_schemas);
        let mut stream = Stream::new(Lineage::of(self.plan.clone(), self.code.clone(), topic.name(), input));
        (stream.lineage.source, stream.lineage.is_moved) = (Some(input), true);
        let out = stream.outlet.clone();
        locked(&self.code).decoders_of(input).push(Box::new(move |scope, raw| {
            scope.step = step;
            let value = match read(Record::of(scope, raw)) {
                Ok(Some(value)) => value,
                Ok(None) => return Ok(()),
                Err(error) => return scope.reject_for(error.into()),
            };
            let before = scope.own_headers.replace(scope.no_headers.clone());
            let pushed = out.push(scope, (), value);
            scope.own_headers = before;
            pushed
        }));
        stream
    }

    /// Reads the committed records of a topic, from its start. It skips tombstones.
    ///
    /// A [correction](crate::RecordInfo::is_correction) in the topic is a bad record if a later step would count it as one
    /// more record, as aggregations, windows, joins, patterns and processors would.
    #[track_caller]
    pub fn stream<K: Key, V: Value>(&self, topic: Topic<K, V>) -> Stream<K, V> {
        self.read(topic, |value| value)
    }

    /// As [`stream`](Self::stream). A tombstone gives `None`.
    #[track_caller]
    pub fn stream_with_tombstones<K: Key, V: Value>(&self, topic: Topic<K, V>) -> Stream<K, Option<V>> {
        self.read(topic, Some)
    }

    /// Reads a topic. `keep` gets `None` for a tombstone, and returns `None` to skip it.
    #[track_caller]
    fn read<K: Key, V: Value, U: Value>(
        &self,
        topic: Topic<K, V>,
        keep: impl Fn(Option<V>) -> Option<U> + Send + Sync + 'static,
    ) -> Stream<K, U> {
        let mut plan = locked(&self.plan);
        let step = plan.step("stream");
        let input = plan.source(topic.name(), step);
        let mut stream = Stream::new(Lineage::of(self.plan.clone(), self.code.clone(), topic.name(), input));
        (stream.lineage.source, stream.lineage.is_moved) = (Some(input), key::is_absent::<K>());
        let followers = Arc::new(Followers::default());
        stream.lineage.followers.push(followers.clone());
        #[cfg(feature = "registry")]
        let wire = {
            let role = Role::Source(input, locked(&self.code).decoders_of(input).len());
            stream.lineage.is_moved |= topic.schemas().key.is_some();
            plan.catalog.add(topic.name(), topic.schemas(), role)
        };
        let (out, codec) = (stream.outlet.clone(), topic.codec);
        locked(&self.code).decoders_of(input).push(Box::new(move |scope, raw| {
            scope.step = step;
            let value = raw.value.map(|bytes| codec.of_record(bytes)).transpose().map(&keep);
            match followers.treatment(scope) {
                Treatment::Plain => {}
                Treatment::Refuse(step) => return refuse(scope, step),
                Treatment::PassOn => {
                    let earlier = scope.corrected().flatten();
                    #[cfg(feature = "registry")]
                    let earlier = match super::registered::plain_earlier(scope, wire.as_deref(), earlier) {
                        Ok(earlier) => earlier,
                        Err(reason) => return scope.reject(reason),
                    };
                    let earlier = earlier.as_deref().map(|bytes| codec.of_record(bytes)).transpose().map(&keep);
                    let (key, earlier, value) =
                        match key::of_record::<K>(raw.key).and_then(|key| Ok((key, earlier?, value?))) {
                            Ok(decoded) => decoded,
                            Err(reason) => return scope.reject(reason),
                        };
                    let id = result_id(&scope.layout.plan.inputs[input].topic, &[], &[raw.offset]);
                    // A tombstone only withdraws.
                    let value = raw.value.and(value);
                    for (standing, value) in [(Standing::Withdrawal(id), earlier), (Standing::Correction(id), value)] {
                        let Some(value) = value else { continue };
                        scope.at(Moment { standing, ..scope.moment }, |scope| out.push(scope, key.clone(), value))?;
                    }
                    return Ok(());
                }
            }
            let Some(value) = value.transpose() else {
                scope.note(Notice::Tombstone, |scope| {
                    format!("{} is a tombstone, and is skipped; `stream_with_tombstones` passes it on", scope.place())
                });
                return Ok(());
            };
            match key::of_record(raw.key).and_then(|key| Ok((key, value?))) {
                Ok((key, value)) => out.push(scope, key, value),
                Err(reason) => scope.reject(reason),
            }
        }));
        stream
    }

    /// Reads a topic as a table: a record replaces its key's value, and a tombstone deletes it. The store has the topic's
    /// name.
    #[track_caller]
    pub fn table<K: Key, V: Value>(&self, topic: Topic<K, V>) -> Table<K, V> {
        let step = locked(&self.plan).step("table");
        let input = locked(&self.plan).source(topic.name(), step);
        let (lineage, codec) = (Lineage::of(self.plan.clone(), self.code.clone(), topic.name(), input), topic.codec);
        let apply: Apply<V> = Arc::new(move |value, bytes| bytes.map(codec.decode).transpose().map(|new| *value = new));
        let (table, id) = Table::stored(&lineage, ("table", step, TimeUse::Ignores), codec, apply);
        let (mut plan, touched) = (locked(&self.plan), table.touched.clone());
        if key::is_absent::<K>() {
            plan.mistakes.push(format!("the table `{}` needs a key other than `()`", topic.name()));
        }
        plan.inputs[input].is_table = true;
        #[cfg(feature = "registry")]
        {
            let role = Role::Source(input, locked(&self.code).decoders_of(input).len());
            plan.catalog.add(topic.name(), topic.schemas(), role);
        }
        let upcoming = table.upcoming[0].clone();
        locked(&self.code).decoders_of(input).push(Box::new(move |scope, raw| {
            scope.step = step;
            let value = raw.value.map(|bytes| codec.of_record(bytes)).transpose();
            let (key, value) = match key::of_record::<K>(raw.key).and_then(|key| Ok((key, value?))) {
                Ok(decoded) => decoded,
                Err(reason) => return scope.reject(reason),
            };
            if upcoming.is_used() {
                upcoming.push(scope, key.clone(), ())?;
            }
            let changed = touched.is_used().then(|| key.clone());
            scope.with(id, |store: &mut TableStore<K, V>, scope| {
                if store.keeps_change(scope, &key)? {
                    return store.change(scope, &key, raw.value.map(<[u8]>::to_vec));
                }
                store.replace(key, value)
            })?;
            changed.map_or(Ok(()), |key| touched.push(scope, key, ()))
        }));
        drop(plan);
        let table = table.on_source(input, codec);
        #[cfg(feature = "registry")]
        if topic.schemas().key.is_some() {
            return table.behind_shuffle(step);
        }
        table
    }

    /// Reads a topic into a table that each process has whole, for [`lookup_by`](Stream::lookup_by). It is read to its end
    /// before the first task starts. Such tables together may take a quarter of the app's [memory](Self::memory).
    pub fn everywhere<K: Key, V: Value + Sync>(&self, topic: Topic<K, V>) -> Everywhere<K, V> {
        let (table, apply) = Everywhere::new(topic.codec);
        let mut plan = locked(&self.plan);
        #[cfg(feature = "registry")]
        {
            let role = Role::Copy(plan.copies.len());
            plan.catalog.add(topic.name(), topic.schemas(), role);
        }
        plan.copies.push(WholeCopy { topic: topic.name().to_owned(), apply: Box::new(apply) });
        table
    }

    /// Passes the committed records of a topic to a sink. The sink has a consumer group of its own, `APP.NAME`, so a slow
    /// one holds up nothing else.
    pub fn sink<K: Key, V: Value + Sync, S: Sink<K, V>>(&self, name: &str, topic: Topic<K, V>, sink: S) {
        locked(&self.plan).sinks.push((name.to_owned(), topic.name().to_owned()));
        #[cfg(feature = "registry")]
        locked(&self.plan).catalog.add(topic.name(), topic.schemas(), Role::Sink(name.to_owned()));
        locked(&self.sinks).push(runtime::sink_runner(name, topic, sink));
    }

    /// Runs the app until it fails. To end it on a signal, use [`run_until`](Self::run_until).
    ///
    /// # Errors
    /// The first error that the app cannot pass over. Brokers that are away for a while are none.
    pub async fn run(self, client: &Client) -> Result<()> {
        self.run_until(client, std::future::pending::<()>()).await
    }

    /// Runs the app until `stop` is ready, then ends it as [`Running::stop`] does.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn run_until(self, client: &Client, stop: impl Future) -> Result<()> {
        let mut stop = std::pin::pin!(stop);
        let running = tokio::select! {
            started = self.start(client) => started?,
            _ = &mut stop => return Ok(()),
        };
        tokio::select! {
            error = running.failed() => Err(error),
            _ = stop => running.stop().await,
        }
    }

    /// Checks the app, creates its internal topics and joins its group. The app then runs in the background.
    ///
    /// # Errors
    /// The program is wrong, does not fit the cluster, or lacks a permission; the state folder cannot be used; the cluster
    /// does not answer.
    pub async fn start(self, client: &Client) -> Result<Running> {
        let sinks = std::mem::take(&mut *locked(&self.sinks));
        let (plan, code) = self.into_plan()?;
        runtime::start(client.clone(), plan, code, sinks).await
    }

    /// Reads the committed records that the topics have now, and returns the results. That needs only the permission
    /// `read`, and creates nothing in the cluster.
    ///
    /// No record is late. Windows and joins close after the last one, and a lookup finds its table complete. So each
    /// result is final. State that outgrows the [memory](Self::memory) goes into a temporary folder, which lies in the
    /// [state folder](Self::state_dir) if one is set. With [dead letters](Self::dead_letters), bad records are skipped
    /// and [counted](Reading::counts).
    ///
    /// # Errors
    /// The program is wrong, or writes to a topic; a topic does not exist or may not be read; the cluster does not answer.
    pub async fn read_once<K: Key, V: Value>(self, client: &Client, results: Results<K, V>) -> Result<Reading<K, V>> {
        let (plan, code) = self.with_results(Run::Once, &results)?;
        runtime::read(client, plan, code).await.map(Reading::new)
    }

    /// As [`read_once`](Self::read_once), but goes on with the records that follow. Time, lateness and corrections are
    /// those of [`start`](Self::start).
    ///
    /// # Errors
    /// As [`read_once`](Self::read_once).
    pub async fn follow<K: Key, V: Value>(self, client: &Client, results: Results<K, V>) -> Result<Reading<K, V>> {
        let (plan, code) = self.with_results(Run::Following, &results)?;
        runtime::read(client, plan, code).await.map(Reading::new)
    }

    fn with_results<K: Key, V: Value>(self, run: Run, results: &Results<K, V>) -> Result<(Plan, Code)> {
        locked(&self.plan).run = run;
        match results.lineage().is_of(&self.plan) {
            true => results.collect(run),
            false => locked(&self.plan).mistakes.push("the results belong to another app".to_owned()),
        }
        self.into_plan()
    }

    /// Returns [`read_once`](Self::read_once) without a broker, with this many partitions in each topic.
    ///
    /// # Panics
    /// If the program is wrong.
    #[track_caller]
    pub fn test_once<K: Key, V: Value>(self, partitions: i32, results: Results<K, V>) -> TestOnce<K, V> {
        let (plan, code) = self.with_results(Run::Once, &results).unwrap_or_else(|error| panic!("{error}"));
        TestOnce::new(plan, code, partitions)
    }

    /// Returns the same app without a broker, with one partition in each topic.
    ///
    /// # Panics
    /// If the program is wrong.
    #[track_caller]
    pub fn test(self) -> Test {
        self.test_with(1)
    }

    /// Returns the same app without a broker, with this many partitions in each topic.
    ///
    /// # Panics
    /// If the program is wrong.
    #[track_caller]
    pub fn test_with(self, partitions: i32) -> Test {
        let (plan, code) = self.into_plan().unwrap_or_else(|error| panic!("{error}"));
        Test::new(plan, code, partitions)
    }

    /// Returns the checked plan and its code, without the sinks.
    pub(crate) fn into_plan(self) -> Result<(Plan, Code)> {
        #[cfg(feature = "registry")]
        super::registered::wrap_decoders(&locked(&self.plan), &mut locked(&self.code));
        let (plan, code) = (std::mem::take(&mut *locked(&self.plan)), std::mem::take(&mut *locked(&self.code)));
        Ok((plan.finish()?, code))
    }
}
