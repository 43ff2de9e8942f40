//! What an app does, with the types of its records erased: the topics that it reads and writes, and its operators.

mod expiry;
pub(crate) mod ids;

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::Location;
use std::path::PathBuf;
use std::time::Duration;

use crate::counters::Counters;
use crate::engine::fetch::Raw;
use crate::engine::state::State;
use crate::error::{BoxError, Error, ErrorKind, Result};
#[cfg(feature = "registry")]
use crate::registry::Catalog;

pub(crate) use expiry::{Effect, Rule};
pub(crate) use ids::{InputId, OperatorId, OutputId, StepId};

const TOPIC_NAME_MAX: usize = 249;
const MEMORY_MIN: usize = 16 << 20;

#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) name: String,
    pub(crate) settings: Settings,
    /// They are here because all sessions and sinks of a process share the plan.
    pub(crate) counters: Counters,
    pub(crate) inputs: Vec<Input>,
    pub(crate) operators: Vec<OperatorPlan>,
    /// Topics that `to` writes.
    pub(crate) outputs: Vec<String>,
    /// Names of the steps, for errors.
    pub(crate) steps: Vec<String>,
    /// The program's own name for the steps that are added next. Errors of such a program give no advice for Rust.
    pub(crate) label: Option<String>,
    /// Empty if the program gives none.
    pub(crate) fingerprint: String,
    pub(crate) run: Run,
    /// The first step that waits for the end of its input.
    pub(crate) needs_end: Option<StepId>,
    /// Sets of inputs whose equal keys must meet in one task.
    pub(crate) meetings: Vec<Vec<InputId>>,
    pub(crate) copies: Vec<WholeCopy>,
    /// By the topic of a shuffle or a changelog.
    pub(crate) carried: BTreeMap<String, Carried>,
    /// The left and the right side of each join of streams, by the name of its store.
    pub(crate) sides: BTreeMap<String, [Side; 2]>,
    /// The tables whose keys expire, by the steps of their stores.
    pub(crate) expiries: BTreeMap<StepId, Rule>,
    /// Name and topic of each sink.
    pub(crate) sinks: Vec<(String, String)>,
    /// The topics that have schemas.
    #[cfg(feature = "registry")]
    pub(crate) catalog: Catalog,
    /// Whether a step makes async calls.
    pub(crate) has_calls: bool,
    /// Whether a step keeps copies of a table's rows, and so must tell erasures from other changes.
    pub(crate) follows_erasures: bool,
    /// What is wrong with the program. It is reported at the start, so that no step has to return an error.
    pub(crate) mistakes: Vec<String>,
}

/// How an app runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Run {
    /// Its state and its results go into topics.
    #[default]
    Stored,
    /// It only reads, and gives its results to the program.
    Following,
    /// As `Following`, up to an end. The time of an input stands still until that, and then jumps past all records.
    Once,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "these are the field's terms")]
pub(crate) enum Delivery {
    ExactlyOnce,
    AtLeastOnce,
    AtMostOnce,
}

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) delivery: Delivery,
    pub(crate) commit_every: Duration,
    /// The time between the commits of a worker that has a backlog.
    pub(crate) backlog_commit_every: Duration,
    pub(crate) quiet_after: Option<Duration>,
    /// `None` stands for the retention of the sources.
    pub(crate) correct_for: Option<Duration>,
    pub(crate) jump_max: Duration,
    pub(crate) lookup_history: Duration,
    pub(crate) session_timeout: Duration,
    pub(crate) call_timeout: Duration,
    pub(crate) standbys: u16,
    pub(crate) workers: Option<usize>,
    pub(crate) memory_bytes: usize,
    pub(crate) state_dir: Option<PathBuf>,
    pub(crate) spill_bytes_max: u64,
    pub(crate) dead_letters: Option<String>,
    /// Whether panics of steps, and state that is too large, give dead letters.
    pub(crate) is_guarded: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            delivery: Delivery::ExactlyOnce,
            commit_every: Duration::from_millis(100),
            backlog_commit_every: Duration::from_millis(500),
            quiet_after: Some(Duration::from_secs(10)),
            correct_for: None,
            jump_max: Duration::from_secs(3600),
            lookup_history: Duration::from_secs(3600),
            session_timeout: Duration::from_secs(10),
            call_timeout: Duration::from_secs(30),
            standbys: 0,
            workers: None,
            memory_bytes: 256 << 20,
            state_dir: None,
            spill_bytes_max: u64::MAX,
            dead_letters: None,
            is_guarded: false,
        }
    }
}

/// A topic that tasks read: a source or a shuffle.
pub(crate) struct Input {
    pub(crate) topic: String,
    /// The step that decodes its records.
    pub(crate) step: StepId,
    pub(crate) time: TimeSource,
    /// Whether a step depends on this input's time.
    pub(crate) is_timed: bool,
    /// Whether results wait for this input's time. A time that cannot be right then makes a bad record.
    pub(crate) holds_results: bool,
    /// Whether a lookup waits until this input is caught up.
    pub(crate) is_awaited: bool,
    /// Whether it feeds the table of a lookup, and the stream of none. Its records are taken before all others.
    pub(crate) goes_first: bool,
    /// The lookup that alone reads this shuffle. Its records then wait here for the table, and need no pages.
    pub(crate) waits_for: Option<OperatorId>,
    pub(crate) is_table: bool,
}

/// Where the time of an input comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TimeSource {
    RecordTimestamp,
    /// A step `event_time` sets it.
    Event,
    /// The worker's clock.
    Processing,
    /// The input is a shuffle. Its time is the earliest that its writers have sent.
    Writers(Vec<Clock>),
}

/// The time of an input, as a later step sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Clock {
    pub(crate) input: InputId,
    /// How far the results of the steps in between usually lie behind the input's time, in milliseconds.
    pub(crate) delay: i64,
    /// How far they can lie behind, with their corrections. Each of `lookups` adds the app's history to that.
    pub(crate) firm_delay: i64,
    /// The lookups in between.
    pub(crate) lookups: Vec<OperatorId>,
    /// Whether the records have passed `event_time` or `processing_time`.
    pub(crate) is_assigned: bool,
}

/// A step that remembers something. Each task that reads one of its `feeds` has an instance of it.
pub(crate) struct OperatorPlan {
    pub(crate) step: StepId,
    pub(crate) feeds: Vec<InputId>,
    /// Empty if the operator does not depend on time.
    pub(crate) clocks: Vec<Clock>,
    /// Whether its results wait for that time. If not, it only forgets by it.
    pub(crate) waits_for_time: bool,
    /// For a lookup: the clocks of its table.
    pub(crate) awaits: Vec<Clock>,
    /// For the store of a table: the lookups that ask it for earlier values.
    pub(crate) lookups: Vec<OperatorId>,
    pub(crate) store: Option<StorePlan>,
}

/// Decodes a key's stored value for a query.
pub(crate) type Query = Box<dyn Fn(&[u8]) -> Result<Option<Box<dyn Any>>, BoxError> + Send + Sync>;

/// Returns a key's windows, as a `Vec<Windowed<A>>` in the order of their ends. Without a time, they are those whose
/// result is still to come. With one, they are all that are kept and end after it.
pub(crate) type WindowQuery = Box<dyn Fn(&State, &[u8], Option<i64>) -> Result<Box<dyn Any>> + Send + Sync>;

pub(crate) struct StorePlan {
    pub(crate) name: String,
    /// What the store holds, with all settings that give its entries their meaning.
    pub(crate) kind: String,
    pub(crate) key_name: String,
    pub(crate) key_type: TypeId,
    pub(crate) query: Option<Query>,
    pub(crate) windows: Option<WindowQuery>,
}

/// The types of the records in an internal topic, which a later version of the app is compared with.
pub(crate) struct Carried {
    pub(crate) key: String,
    /// `None` for a store, unless it keeps records for a lookup.
    pub(crate) value: Option<String>,
    /// For a shuffle: the test for a record that has these types.
    pub(crate) reads: Option<fn(Raw<'_>) -> bool>,
}

/// The stream on one side of a join, which a later version of the app is compared with.
pub(crate) struct Side {
    pub(crate) name: String,
    pub(crate) feeds: Vec<InputId>,
    /// The type of its values.
    pub(crate) value: String,
}

/// Applies a record to a copy, and returns by how many bytes the copy has grown. The error says why it is refused.
pub(crate) type Applier = Box<dyn Fn(Raw<'_>) -> Result<isize, String> + Send + Sync>;

/// A table that each process has whole.
pub(crate) struct WholeCopy {
    pub(crate) topic: String,
    pub(crate) apply: Applier,
}

impl Input {
    pub(crate) fn is_shuffle(&self) -> bool {
        matches!(self.time, TimeSource::Writers(_))
    }

    /// Returns whether a task has read all that it knows of this input, before it takes a record for a lookup.
    pub(crate) fn is_ahead(&self) -> bool {
        self.goes_first && !self.is_shuffle()
    }
}

impl Plan {
    /// Adds a step that is named by the label, or else by its place in the caller's program.
    #[track_caller]
    pub(crate) fn step(&mut self, what: &str) -> StepId {
        let at = Location::caller();
        self.steps.push(self.label.clone().unwrap_or_else(|| format!("`{what}` at {}:{}", at.file(), at.line())));
        self.steps.len() - 1
    }

    /// Returns the input for a topic of the user. Several steps may read one topic.
    pub(crate) fn source(&mut self, topic: &str, step: StepId) -> InputId {
        let known = self.inputs.iter().position(|input| input.topic == topic);
        known.unwrap_or_else(|| self.input(topic.to_owned(), step, TimeSource::RecordTimestamp))
    }

    pub(crate) fn input(&mut self, topic: String, step: StepId, time: TimeSource) -> InputId {
        let (is_timed, holds_results, is_awaited, goes_first, waits_for, is_table) = Default::default();
        self.inputs.push(Input {
            topic,
            step,
            time,
            is_timed,
            holds_results,
            is_awaited,
            goes_first,
            waits_for,
            is_table,
        });
        self.inputs.len() - 1
    }

    pub(crate) fn output(&mut self, topic: &str) -> OutputId {
        self.outputs.iter().position(|known| known == topic).unwrap_or_else(|| {
            self.outputs.push(topic.to_owned());
            self.outputs.len() - 1
        })
    }

    pub(crate) fn stores(&self) -> impl Iterator<Item = (OperatorId, &StorePlan)> {
        self.operators.iter().enumerate().filter_map(|(id, operator)| Some((id, operator.store.as_ref()?)))
    }

    /// Returns the topics of the user that the app reads.
    pub(crate) fn topics_read(&self) -> impl Iterator<Item = &str> {
        let sources = self.inputs.iter().filter(|input| !input.is_shuffle()).map(|input| &*input.topic);
        let others = self.copies.iter().map(|copy| &*copy.topic).chain(self.sinks.iter().map(|(_, topic)| &**topic));
        sources.chain(others).collect::<BTreeSet<_>>().into_iter()
    }

    /// Returns the topics of the user that the app writes.
    pub(crate) fn topics_written(&self) -> impl Iterator<Item = &str> {
        self.outputs.iter().chain(&self.settings.dead_letters).map(String::as_str)
    }

    pub(crate) fn changelog_topic(&self, store: &StorePlan) -> String {
        format!("{}.{}.changelog", self.name, store.name)
    }

    /// Finds the inputs whose time matters, and checks the program.
    pub(crate) fn finish(mut self) -> Result<Self> {
        self.find_timed_inputs();
        self.check_names();
        self.check_settings();
        self.check_run();
        match self.mistakes.first() {
            Some(mistake) => Err(Error::new(ErrorKind::Definition, format!("app `{}`: {mistake}", self.name))),
            None => Ok(self),
        }
    }

    /// Returns the clocks that `of` has for the operators, and those from which the shuffles among them get their time.
    fn clocks_behind(&self, of: impl Fn(&OperatorPlan) -> &[Clock]) -> Vec<Clock> {
        let (mut left, mut found): (Vec<_>, Vec<Clock>) = (self.operators.iter().flat_map(of).collect(), Vec::new());
        while let Some(clock) = left.pop() {
            if let TimeSource::Writers(writers) = &self.inputs[clock.input].time
                && found.iter().all(|known| known.input != clock.input)
            {
                left.extend(writers);
            }
            found.push(clock.clone());
        }
        found
    }

    fn find_timed_inputs(&mut self) {
        for clock in self.clocks_behind(|operator| &operator.clocks) {
            self.inputs[clock.input].is_timed = true;
        }
        for clock in self.clocks_behind(|operator| if operator.waits_for_time { &operator.clocks } else { &[] }) {
            let input = &mut self.inputs[clock.input];
            input.holds_results = true;
            if matches!(input.time, TimeSource::Event | TimeSource::Processing) && !clock.is_assigned {
                self.mistakes.push(format!(
                    "one branch of `{}` sets its time, and another uses its records' timestamps; a source has one \
                     time, so call `event_time` or `processing_time` before it branches",
                    input.topic
                ));
            }
        }
        for clock in self.clocks_behind(|operator| &operator.awaits) {
            (self.inputs[clock.input].is_timed, self.inputs[clock.input].is_awaited) = (true, true);
        }
        let lookups = || self.operators.iter().filter(|operator| !operator.awaits.is_empty());
        for (id, input) in self.inputs.iter_mut().enumerate() {
            input.goes_first = lookups().flat_map(|it| &it.awaits).any(|clock| clock.input == id)
                && lookups().flat_map(|it| &it.clocks).all(|clock| clock.input != id);
            if input.is_awaited || self.run != Run::Stored {
                // The table may need these records. Or they would fill a queue in memory, which stops the table's reader.
                input.waits_for = None;
            }
            if self.run == Run::Once {
                // The time tells each task of the end. Until that, no table is complete, even if its source is read.
                (input.is_timed, input.goes_first) = (true, false);
            }
        }
    }

    fn check_names(&mut self) {
        let mut mistakes = Vec::new();
        if !is_app_name(&self.name) || self.name.starts_with("__") {
            let rule = "its name may have only letters, digits, `-`, `_`, and dots between them, because its topics begin with it";
            mistakes.push(rule.to_owned());
        }
        let stores = self.stores().map(|(_, store)| ("steps", &store.name, self.changelog_topic(store)));
        let sinks = self.sinks.iter().map(|(name, _)| ("sinks", name, sink_group(&self.name, name)));
        let shuffles = self.inputs.iter().filter(|input| input.is_shuffle());
        let shuffles = shuffles.map(|input| ("shuffles", &input.topic, input.topic.clone()));
        let mut seen = BTreeSet::new();
        for (what, name, whole) in stores.chain(sinks).chain(shuffles) {
            if name.is_empty() || whole.len() > TOPIC_NAME_MAX || !name.chars().all(|c| is_plain(c) || c == '.') {
                mistakes.push(format!(
                    "`{name}` cannot be a part of a topic's name: use letters, digits, `.`, `-` and `_`, and at most \
                     {TOPIC_NAME_MAX} with the app's name"
                ));
            } else if !seen.insert(whole) {
                let hint = if what == "shuffles" { "call `named` before one of them" } else { "rename one" };
                mistakes.push(format!("two {what} are named `{name}`; {hint}"));
            }
        }
        if self.inputs.is_empty() && self.sinks.is_empty() {
            mistakes.push("it reads no topic; call `stream`, `table` or `sink`".to_owned());
        }
        self.mistakes.extend(mistakes);
    }

    fn check_run(&mut self) {
        if let Some(step) = self.needs_end.filter(|_| self.run != Run::Once) {
            self.mistakes.push(format!("{} waits for an end, which only `read_once` has", self.steps[step]));
        }
        let uses_topics = !(self.outputs.is_empty() && self.sinks.is_empty() && self.copies.is_empty());
        if self.run != Run::Stored && uses_topics {
            self.mistakes.push("with `read_once` and `follow`, it cannot use `to`, `sink` or `everywhere`".to_owned());
        }
        if self.run == Run::Once && !self.expiries.is_empty() {
            self.mistakes.push("with `read_once`, no table can expire: all its keys would, at the end".to_owned());
        }
    }

    fn check_settings(&mut self) {
        let Settings { commit_every, workers, memory_bytes, dead_letters, standbys, .. } = &self.settings;
        let is_read = |topic: &String| self.topics_read().any(|read| read == topic);
        let rules = [
            (commit_every.is_zero(), "`commit_every` must be longer than zero"),
            (workers.is_some_and(|workers| !(1..=1024).contains(&workers)), "`workers` must be 1 to 1024"),
            (self.settings.is_guarded && dead_letters.is_none(), "`guard_steps` needs a topic; call `dead_letters`"),
            (*standbys > 16, "`standbys` must be at most 16"),
            (*memory_bytes < MEMORY_MIN, "`memory` must be at least 16 MiB; it is given in bytes"),
            (
                dead_letters.as_ref().is_some_and(is_read),
                "it reads its own dead letters, which would go round for ever",
            ),
        ];
        self.mistakes.extend(rules.into_iter().filter(|(is_broken, _)| *is_broken).map(|(_, rule)| rule.to_owned()));
    }
}

fn is_plain(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '-' || character == '_'
}

/// Returns whether an app can have this name. Dots are allowed, so that it can begin with the prefix of a space.
pub(crate) fn is_app_name(name: &str) -> bool {
    name.split('.').all(|part| !part.is_empty() && part.chars().all(is_plain))
}

/// Returns the topic with the positions and times of an app's tasks.
pub(crate) fn tasks_topic(app: &str) -> String {
    format!("{app}.tasks")
}

/// Returns the topic with an app's description.
pub(crate) fn manifest_topic(app: &str) -> String {
    format!("{app}.manifest")
}

/// Returns the consumer group of a sink.
pub(crate) fn sink_group(app: &str, sink: &str) -> String {
    format!("{app}.{sink}")
}
