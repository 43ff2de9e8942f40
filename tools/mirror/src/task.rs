//! Runs a [`Copier`]: carries out its requests, and gives it the answers and the time. It takes no decisions.

mod appender;
mod choice;
mod deleted_groups;
mod destination_calls;
mod differences;
mod erasure_lists;
mod erasures;
mod freezing;
pub(crate) mod gate;
mod metrics;
mod mirror_records;
mod moved_groups;
mod queue_copies;
mod queues;
mod reader;
mod registries;
mod reversal;
mod schemas;
mod source_calls;
mod ticks;

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{Mutex, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::Instant;

use self::appender::Appender;
pub use self::choice::{erasures_only_at_standby, follow_source, reserve_schema_ids, schemas_only_at_standby};
use self::deleted_groups::DeletedGroups;
use self::destination_calls::DestinationCalls;
pub use self::destination_calls::{TOPICS_PER_CALL_MAX, end_mirror, lacked_a_topic};
use self::differences::Comparer;
use self::erasures::Erasures;
pub use self::freezing::WritableTopics;
pub use self::metrics::Metrics;
use self::mirror_records::Wanted;
pub use self::moved_groups::has_moved;
use self::queues::QueueCalls;
pub use self::queues::queue_warnings;
use self::reader::Reader;
pub use self::registries::Registries;
pub use self::reversal::{Consent, Findings, Method, Orphans, Reversal, SchemaFindings, examine_schemas, reversals};
use self::schemas::SchemaCalls;
use self::source_calls::SourceCalls;
use self::ticks::Ticks;
use crate::access::Watch;
use crate::copier::{Copier, Status};
use crate::file::MirrorFile;
use crate::omissions::Surveys;
use crate::requests::{Answer, Effect, LinkId, Note, Outcome, Refusal, Request, RequestId};
use crate::settings::{Job, Mode, Settings};
use crate::source::Link;

/// Target of the copier's log events.
pub const LOG_TARGET: &str = "flowstone::mirror";

/// A copier with its connections.
pub struct Task {
    file: MirrorFile,
    settings: Settings,
    mode: Mode,
    timeout: Duration,
    erases_after_verdict: bool,
    stops_before_promotion: bool,
    on_note: Option<Box<dyn Fn(Note) + Send + Sync>>,
    status: watch::Sender<Status>,
}

/// A finished call, and the connection to the source that it has left open.
type Called = (RequestId, Answer, Option<(LinkId, Link)>);

impl Task {
    /// Creates the task. It connects once it runs.
    pub fn new(file: MirrorFile, settings: Settings, mode: Mode) -> Self {
        let timeout = Duration::from_secs(10);
        let status = watch::Sender::default();
        Self {
            file,
            settings,
            mode,
            timeout,
            erases_after_verdict: false,
            stops_before_promotion: false,
            on_note: None,
            status,
        }
    }

    /// Sets the time limit of a call to the destination; 10 s by default.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Lets [`Mode::Judge`] repeat the source's erasures once it has reached a verdict, as a running copier would. It is
    /// refused if it cannot.
    #[must_use]
    pub fn erase_after_verdict(self) -> Self {
        Self { erases_after_verdict: true, ..self }
    }

    /// Lets [`Mode::Promote`] end with [`Outcome::CaughtUp`] instead of promoting.
    #[must_use]
    pub fn stop_before_promotion(self) -> Self {
        Self { stops_before_promotion: true, ..self }
    }

    /// Gives the messages for the operator to `tell`, instead of logging them.
    #[must_use]
    pub fn on_note(self, tell: impl Fn(Note) + Send + Sync + 'static) -> Self {
        Self { on_note: Some(Box::new(tell)), ..self }
    }

    /// Returns the copier's figures, which are updated every [`Settings::tick`] while it has work.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    /// Runs the copier until its work ends. It may be dropped at any time, which closes its connections.
    pub fn run(self) -> BoxFuture<'static, Outcome> {
        Box::pin(async move { self.drive().await })
    }

    /// Runs the copier in a process that has other work. A copier that is refused logs why, and tries again.
    pub fn run_without_end(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            while let Outcome::Refused { message, .. } = self.drive().await {
                self.tell(Note::Problem(format!("the copier cannot begin, and will try again: {message}")));
                self.status.send_replace(Status::default());
                tokio::time::sleep(self.settings.follow_interval).await;
            }
        })
    }

    fn tell(&self, note: Note) {
        let mirror = &self.file.name;
        match (&self.on_note, note) {
            (Some(tell), note) => tell(note),
            (None, Note::Progress(text)) => tracing::info!(target: LOG_TARGET, mirror, "{text}"),
            (None, Note::Problem(text)) => tracing::warn!(target: LOG_TARGET, mirror, "{text}"),
        }
    }

    async fn drive(&self) -> Outcome {
        let Self { file, settings, mode, timeout, status, .. } = self;
        let mut ticks = Ticks::new(settings);
        let mut copier = Copier::new(job(file), settings.clone(), mode.clone());
        let began = Instant::now();
        let source = Arc::new(SourceCalls::new(file));
        let destination = Arc::new(DestinationCalls::new(file, *timeout));
        let (gate, mut gatekeeper) = gate::gate();
        let comparer = Arc::new(Mutex::new(Comparer::new(file, destination.clone(), *timeout)));
        let mut access = Watch::start(file, settings, mode, gate.clone(), *timeout);
        let schemas = Arc::new(SchemaCalls::new(file, settings, mode, gate.clone(), *timeout));
        let mut surveys = Surveys::start(file, settings, mode, *timeout);
        let queues = Arc::new(QueueCalls::new(file, *timeout));
        let deleted_groups = DeletedGroups::start(file, (settings, mode), destination.clone(), gate, *timeout);
        let (erasures, _passes) = Erasures::start(file, (settings, mode), destination.clone(), *timeout);
        let mut appender = Appender::new(destination.clone());
        let mut reader = Reader::start(destination.clone());
        let mut calls = JoinSet::<Called>::new();
        let mut links = HashMap::new();
        loop {
            gatekeeper.answer(&copier);
            for effect in copier.poll(began.elapsed()) {
                match effect {
                    Effect::Ask(_, Request::Append { topic, request }) => appender.send(topic, request),
                    Effect::Ask(id, Request::Read { topic, tp, offsets }) => {
                        reader.send(id, Wanted { topic, partition: tp.partition.get(), offsets });
                    }
                    Effect::Ask(id, request @ (Request::Check { link, .. } | Request::Fetch { link, .. })) => {
                        let source = source.clone();
                        let open = links.remove(&link);
                        calls.spawn(async move {
                            let (answer, open) = source.read(open, request).await;
                            (id, answer, open.map(|open| (link, open)))
                        });
                    }
                    Effect::Ask(id, Request::Groups { cluster, stable }) => {
                        let source = source.clone();
                        let queues = queues.clone();
                        let destination = destination.clone();
                        calls.spawn(
                            async move { (id, source.groups(&cluster, stable, &queues, &destination).await, None) },
                        );
                    }
                    Effect::Ask(id, request @ (Request::Topics { .. } | Request::Offsets { .. })) => {
                        let source = source.clone();
                        calls.spawn(async move { (id, source.ask(request).await, None) });
                    }
                    Effect::Ask(id, Request::Compare(question)) => {
                        let comparer = comparer.clone();
                        calls.spawn(async move {
                            (id, Answer::Compared(comparer.lock().await.compare(&question).await), None)
                        });
                    }
                    Effect::Ask(id, Request::Schemas) => {
                        let schemas = schemas.clone();
                        let destination = destination.clone();
                        calls.spawn(async move { (id, schemas.import(&destination).await, None) });
                    }
                    Effect::Ask(id, Request::Mirror) if matches!(mode, Mode::Run | Mode::Promote(_)) => {
                        let erasures = erasures.clone();
                        calls.spawn(async move { (id, erasures.list().await, None) });
                    }
                    Effect::Ask(_, Request::End(_)) if self.stops_before_promotion => return Outcome::CaughtUp,
                    Effect::Ask(id, Request::End(request)) => {
                        let erasures = erasures.clone();
                        calls.spawn(async move { (id, erasures.promote(request).await, None) });
                    }
                    Effect::Ask(id, mut request) => {
                        if let Request::Report(report) = &mut request {
                            report.problems.extend(deleted_groups.problem().into_iter().chain(erasures.problem()));
                            report.omissions = surveys.latest(&schemas.left_out());
                            report.imports_schemas = schemas.has_registry();
                        }
                        let destination = destination.clone();
                        let request = access.with_problems(request);
                        calls.spawn(async move { (id, destination.ask(request).await, None) });
                    }
                    Effect::Close(link) => drop(links.remove(&link)),
                    Effect::Note(note) => self.tell(note),
                }
            }
            if let Some(outcome) = copier.outcome().cloned() {
                if self.erases_after_verdict && matches!(outcome, Outcome::Judged(Some(_))) {
                    erasures.observe_verdict(copier.topics());
                    if let Err(why) = erasures.repeat_in_parted().await {
                        return Outcome::Refused { cause: Refusal::Unreachable, message: why.to_string() };
                    }
                }
                return outcome;
            }
            let rests_until = copier.rests_until().map(|end| began + end);
            tokio::select! {
                Some(called) = calls.join_next() => {
                    let (id, answer, link) = finished(called);
                    links.extend(link);
                    if let Answer::Mirror(Ok(destination)) = &answer {
                        source.expect(&destination.listed);
                        surveys.mirrored(&destination.listed);
                    }
                    if let Answer::Topics(Ok(listing)) = &answer {
                        surveys.listed(listing);
                    }
                    copier.answered(began.elapsed(), id, answer);
                }
                results = appender.results() => {
                    for result in results {
                        copier.answered(began.elapsed(), RequestId(result.request_id), Answer::Appended(result));
                    }
                }
                reads = reader.results() => {
                    for (id, read) in reads {
                        copier.answered(began.elapsed(), id, Answer::Read(read));
                    }
                }
                Some(question) = gatekeeper.next_question() => gatekeeper.take(question, &mut copier, began.elapsed()),
                news = surveys.news() => {
                    news.into_iter().for_each(|note| self.tell(note));
                    copier.report_soon();
                }
                note = access.note() => self.tell(note),
                () = ticks.next(rests_until) => {
                    erasures.take_begun().into_iter().for_each(|tp| copier.erased(tp));
                    erasures.observe(copier.topics());
                    status.send_replace(Status { is_access_in_step: access.is_in_step(), ..copier.status() });
                }
            }
        }
    }
}

/// Returns the result of a task that nothing aborts. Its panic continues here.
fn finished<T>(joined: Result<T, JoinError>) -> T {
    match joined.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down. This ends the copier's task without a message.
        Err(Err(cancelled)) => std::panic::resume_unwind(Box::new(cancelled)),
    }
}

fn job(file: &MirrorFile) -> Job {
    let topics = file.topics.clone();
    Job {
        name: file.name.clone(),
        prefix: file.prefix.clone(),
        wants_topic: Arc::new(move |name| topics.matches(name)),
        has_groups: !file.groups.is_empty(),
        has_registry: file.registry.is_some() || file.everything,
        everything: file.everything,
        topic_settings: file.topic.clone(),
        bytes_per_second: file.bytes_per_second,
        start: file.start,
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("name", &self.file.name).field("mode", &self.mode).finish_non_exhaustive()
    }
}
