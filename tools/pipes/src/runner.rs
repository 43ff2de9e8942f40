//! Checks, runs and resets a pipe of any kind.

use std::ops::RangeInclusive;
use std::time::Duration;

use flowstone_basics::backoff::Backoff;
use flowstone_client::Client;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::error::{Error, Result};
use crate::file::{Kind, PipeFile};
use crate::finding::{Finding, Level};
use crate::monitor::Monitor;
use crate::pipe::{Pipe, Reset};
use crate::reports::{self, Reporter};
use crate::status::State;
use crate::{capture, own_topic, query, sink, webhook};

const DELAYS: RangeInclusive<Duration> = Duration::from_millis(200)..=Duration::from_secs(10);
/// The failure of an attempt that has lasted this long is a new matter.
const RECOVERED_AFTER: Duration = Duration::from_secs(60);
/// Time that a pipe gets to commit after it is told to stop.
const STOP_MAX: Duration = Duration::from_secs(10);
const LAST_REPORT_MAX: Duration = Duration::from_secs(2);

/// Tries all that can be wrong with a pipe, and changes nothing.
#[inline(never)]
pub fn check<'a>(client: &'a Client, file: &'a PipeFile) -> BoxFuture<'a, Result<Vec<Finding>>> {
    Box::pin(async move { findings(&unwatched(client, file), file).await })
}

/// Runs a pipe until `stop` is true, or until it fails for a cause that does not pass. It checks the pipe first, and
/// stands by while another runner has it.
#[inline(never)]
pub fn run<'a>(
    client: &'a Client,
    file: &'a PipeFile,
    monitor: &'a Monitor,
    stop: watch::Receiver<bool>,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let pipe = Pipe::new(client, monitor.clone(), stop);
        let mut reporter = Reporter::new(&pipe, monitor);
        let overdue = async {
            pipe.stopped().await;
            sleep(STOP_MAX).await;
            pipe.warn("the last records were not confirmed in time; the next run sees to them");
        };
        let ended = tokio::select! {
            ended = keep_trying(&pipe, file, monitor) => ended,
            () = overdue => Ok(()),
            never = reporter.keep_reporting() => match never {},
        };
        pipe.update(|status| {
            status.state = if ended.is_ok() { State::Stopped } else { State::Failed };
            status.problem = ended.as_ref().err().map(Error::to_string);
            status.forget_gauges();
        });
        // Without this report, the pipe is listed as gone.
        drop(timeout(LAST_REPORT_MAX, reporter.report()).await);
        ended
    })
}

/// Makes a pipe start over, or removes it. Returns what was done, in lines for people. Fails while the pipe runs.
#[inline(never)]
pub fn reset<'a>(client: &'a Client, file: &'a PipeFile, what: &'a Reset) -> BoxFuture<'a, Result<Vec<String>>> {
    Box::pin(async move {
        if what.table.is_some() && what.remove {
            return Err(Error::stop("a removal is of the whole pipe; for one table, change the pipe's file"));
        }
        let pipe = unwatched(client, file);
        let mut done = match &file.kind {
            Kind::Capture(settings) => capture::reset(&pipe, settings, what).await?,
            Kind::Sink(settings) => sink::reset(&pipe, settings, what).await?,
            _ if what.table.is_some() => return Err(Error::stop("this pipe starts over only as a whole")),
            Kind::Webhook(_) => webhook::reset(&pipe).await?,
            Kind::Query(settings) => query::reset(&pipe, settings, what).await?,
        };
        if what.remove {
            done.extend(pipe.delete_topic(&pipe.topic()).await?);
        }
        Ok(done)
    })
}

/// Returns what [`reset`] would do, as a sentence for the person who is to confirm it.
pub fn describe_reset(file: &PipeFile, what: &Reset) -> String {
    let tables = what.table.as_ref().map_or("every table".to_owned(), |table| format!("the table {table}"));
    match (&file.kind, what.remove) {
        (Kind::Capture(_), true) => "The slot and the publication are dropped. The tables' topics stay.".to_owned(),
        (Kind::Query(_), _) => "The query's state and positions are deleted. What it has written stays.".to_owned(),
        (_, true) => "The pipe forgets its position. What it has written stays.".to_owned(),
        (Kind::Capture(_), false) => format!("The next run copies {tables} again, after a TRUNCATE event."),
        (Kind::Sink(_), false) => format!("The next run writes {tables} again, from the oldest records."),
        (Kind::Webhook(_), false) => "The next run sends all records again.".to_owned(),
    }
}

/// Returns the pipe for a command that nobody stops or watches.
fn unwatched(client: &Client, file: &PipeFile) -> Pipe {
    Pipe::new(client, Monitor::new(file, |_| {}), watch::channel(false).1)
}

async fn findings(pipe: &Pipe, file: &PipeFile) -> Result<Vec<Finding>> {
    let mut findings = Vec::from_iter(own_topic::check(&pipe.client, &pipe.topic()).await?);
    findings.extend(match &file.kind {
        Kind::Capture(settings) => capture::check(pipe, settings).await?,
        Kind::Sink(settings) => sink::check(pipe, settings).await?,
        Kind::Webhook(settings) => webhook::check(pipe, settings).await?,
        Kind::Query(settings) => query::check(pipe, settings).await?,
    });
    Ok(findings)
}

async fn keep_trying(pipe: &Pipe, file: &PipeFile, monitor: &Monitor) -> Result<()> {
    let (mut backoff, mut has_begun) = (Backoff::default(), false);
    loop {
        let began = Instant::now();
        let problem = match attempt(pipe, file, &mut has_begun).await {
            Err(Error::Passing(problem)) => problem,
            ended => return ended,
        };
        let is_news = monitor.with(|shared| {
            shared.obstacles.clear();
            shared.status.forget_gauges();
            shared.status.state = State::Retrying;
            shared.status.problem.replace(problem.clone()).as_ref() != Some(&problem)
        });
        if is_news {
            pipe.warn(&format!("{problem} (the pipe keeps trying)"));
        }
        if began.elapsed() >= RECOVERED_AFTER {
            backoff.succeeded();
        }
        if timeout(backoff.failed(DELAYS), pipe.stopped()).await.is_ok() {
            return Ok(());
        }
    }
}

async fn attempt(pipe: &Pipe, file: &PipeFile, has_begun: &mut bool) -> Result<()> {
    // A source that has changed may lose changes. The other pipes wait for what they lack, once they have begun.
    if !*has_begun || matches!(file.kind, Kind::Capture(_)) {
        tokio::select! {
            prepared = prepare(pipe, file, !*has_begun) => prepared?,
            () = pipe.stopped() => return Ok(()),
        }
        *has_begun = true;
    }
    match &file.kind {
        Kind::Capture(settings) => capture::run(pipe, settings).await,
        Kind::Sink(settings) => sink::run(pipe, settings).await,
        Kind::Webhook(settings) => webhook::run(pipe, settings).await,
        Kind::Query(settings) => query::run(pipe, settings).await,
    }
}

/// Fails if the check refuses the pipe. Otherwise creates its own topic.
async fn prepare(pipe: &Pipe, file: &PipeFile, is_first: bool) -> Result<()> {
    let findings = findings(pipe, file).await?;
    let of = |level| findings.iter().filter(move |finding| finding.level == level).map(Finding::to_string);
    let refusals = Vec::from_iter(of(Level::Refused));
    if !refusals.is_empty() {
        return Err(Error::stop(refusals.join("\n")));
    }
    if is_first {
        of(Level::Warning).for_each(|warning| pipe.warn(&warning));
        // A report without them would let `apply --prune` delete the topics of a pipe that fails as it starts.
        let topics = reports::last_report(&pipe.client, pipe.name.clone()).await.map(|report| report.topics);
        pipe.update(|status| status.topics = topics.unwrap_or_default());
    }
    pipe.create_topic(own_topic::definition(&pipe.topic())).await
}
