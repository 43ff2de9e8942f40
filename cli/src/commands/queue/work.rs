//! `flowstone queue work`: runs a command for each record of a queue, and settles the record by the exit code.

use super::command::{self, GRACE, Running, TAIL_BYTES, last_lines};
use super::interruption::is_interrupted;
use super::until::{Until, explain_idleness};
use super::variables;
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::{is_stdout_closed, remark, say};
use crate::output::{Format, counted};
use crate::signals::StopSignals;
use crate::values::moment;
use clap::Args;
use flowstone_client::Job;
use futures::stream::{FuturesUnordered, StreamExt};
use std::ffi::OsString;
use std::fmt;
use std::process::Command;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The exit code that rejects a record: `EX_DATAERR` of `sysexits.h`.
const REJECT: i32 = 65;
/// Time that the jobs get to kill their commands.
const KILL_TURN: Duration = Duration::from_millis(250);
/// Longest wait for the brokers after the commands were killed.
const CLOSE_AFTER_KILL: Duration = Duration::from_secs(2);

const EXAMPLES: &str = "\
Examples:
  flowstone queue work mail -- ./send.sh                        One record at a time, until Ctrl-C
  flowstone queue work mail --parallel 8 --job-timeout 5m -- ./send.sh
  flowstone queue work mail --idle 5s -- sh -c 'cat > \"mail-$FLOWSTONE_JOB_OFFSET\"'

The command gets these variables:
  FLOWSTONE_JOB_QUEUE, FLOWSTONE_JOB_TOPIC, FLOWSTONE_JOB_PARTITION, FLOWSTONE_JOB_OFFSET
  FLOWSTONE_JOB_TIMESTAMP     Of the record, in milliseconds since 1970
  FLOWSTONE_JOB_DELIVERIES    1 for the first attempt
  FLOWSTONE_JOB_KEY           The key's bytes; not set if they contain NUL
  FLOWSTONE_JOB_KEY_BASE64    The same for any bytes. Neither is set without a key, or for one above 32 KiB
  FLOWSTONE_JOB_HEADER_NAME   A header's last value, unless it contains NUL. For trace-id, NAME is TRACE_ID
  FLOWSTONE_JOB_HEADERS       All headers, as `consume -o json` prints them. No header is set if this exceeds 32 KiB
  FLOWSTONE_JOB_TOMBSTONE     1 if the record has no value, and otherwise not set
  FLOWSTONE_JOB_ERASURE       1 if that tombstone is an erasure; a queue delivers those with flowstone.deliver.erasures";

/// Run a command for each record of a queue
///
/// The command gets the record's value on stdin. Exit code 0 accepts the record. 65 rejects it, with the end of stderr
/// as the reason in its dead letter. Any other end releases it for a later attempt, or rejects it after the last. The lock is renewed while the
/// command runs; if it is lost, the command is stopped. Processes that the command leaves behind are killed.
///
/// Ctrl-C or SIGTERM lets the running commands finish, and takes no more records. A second signal kills them. If the
/// first signal also ends the commands, as under systemd, their records keep their attempts, unless the queue has only one.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct WorkArgs {
    /// Name of the queue
    queue: String,

    /// Number of commands that run at the same time
    #[arg(short = 'P', long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    parallel: u16,

    /// Stop a command that runs longer, and release its record. It gets SIGTERM, and SIGKILL 5s later
    #[arg(long, value_name = "SPAN", default_value = "1h", value_parser = job_timeout)]
    job_timeout: Duration,

    #[command(flatten)]
    until: Until,

    /// The program and its arguments. No shell reads them
    #[arg(required = true, last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn job_timeout(text: &str) -> Result<Duration, String> {
    Some(moment::parse_span(text)?).filter(|span| !span.is_zero()).ok_or_else(|| "write a time above 0".to_owned())
}

/// How a job has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Accepted,
    Rejected,
    Released,
    /// The lock was lost, or the settlement got no answer.
    Unsettled,
    /// The command has failed while stdout was closed, which may be the cause.
    GivenBack,
    /// The command was ended together with the worker, and the job was given back.
    Interrupted,
    /// The worker has killed the command after a second signal.
    Killed,
}

/// The stop signals that the worker has got.
#[derive(Default)]
struct Stops {
    first: watch::Sender<bool>,
    second: watch::Sender<bool>,
}

/// Number of jobs for each [`Fate`].
#[derive(Default)]
struct Tally([u64; 7]);

impl Tally {
    fn add(&mut self, fate: Fate) {
        self.0[fate as usize] += 1;
    }

    fn has(&self, fate: Fate) -> bool {
        self.0[fate as usize] > 0
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [accepted, rejected, released, unsettled, _, interrupted, _] = self.0;
        write!(f, "{accepted} accepted, {rejected} rejected, {released} released")?;
        if interrupted > 0 {
            write!(f, ", {interrupted} given back")?;
        }
        if unsettled > 0 { write!(f, ", {unsettled} not settled") } else { Ok(()) }
    }
}

/// Why no further record is taken.
enum End {
    Count,
    Idle,
    Signal,
    OutputClosed,
    Failed(Failure),
}

pub(super) async fn run(args: &WorkArgs, common: &Common) -> Outcome {
    if common.output != Format::Table {
        return Err(Failure::usage("`queue work` prints only what its command prints; leave -o out"));
    }
    if !command::is_executable(&args.command[0]) {
        let program = args.command[0].display();
        return Err(Failure::usage(format!(
            "cannot start `{program}`: there is no such program, or it is not executable; write ./NAME for a file in \
             this folder, or `sh -c 'COMMAND'` for a line of the shell"
        )));
    }
    let client = connect(common).await?;
    let queue = args.until.queue(&client, &args.queue, args.parallel.into());
    let mut worker = queue.renew_for(args.job_timeout + 2 * GRACE).start().await?;
    let mut signals = StopSignals::new()?;
    // Users may take the common flag `--timeout` for the limit of a job.
    let (records, limit) = (counted(args.parallel.into(), "record"), moment::span(args.job_timeout.as_millis() as i64));
    remark(format_args!(
        "working on queue {}: {records} at a time, each for at most {limit} (--job-timeout)",
        args.queue
    ));

    let stops = Stops::default();
    let (mut running, mut tally, mut idle_since) = (FuturesUnordered::new(), Tally::default(), Instant::now());
    let end = loop {
        tokio::select! {
            biased;
            () = signals.next() => break End::Signal,
            job = worker.next_job() => match job {
                Some(Ok(job)) => match start(args, &job) {
                    Ok(command) => running.push(see_through(job, command, args, &stops)),
                    Err(failure) => {
                        // The worker stops first, so that it does not get the record again.
                        worker.stop();
                        drop(job.give_back());
                        break End::Failed(failure);
                    }
                },
                Some(Err(error)) => break End::Failed(error.into()),
                None => break End::Count,
            },
            Some(fate) = running.next() => {
                tally.add(fate);
                idle_since = Instant::now();
                if fate == Fate::GivenBack {
                    break End::OutputClosed;
                }
            }
            () = args.until.idle(idle_since), if running.is_empty() => break End::Idle,
        }
    };
    worker.stop();

    let is_busy = !running.is_empty();
    let second_signal = async {
        if !matches!(end, End::Signal) {
            signals.next().await;
        }
        stops.first.send_replace(true);
        if is_busy {
            say(format_args!("waiting for the running commands; a second signal kills them"));
        }
        signals.again().await;
        stops.second.send_replace(true);
        tokio::time::sleep(KILL_TURN).await;
    };
    let finished = async {
        while let Some(fate) = running.next().await {
            tally.add(fate);
        }
    };
    tokio::select! {
        biased;
        () = second_signal => {}
        () = finished => {}
    }
    let killed = running.len() as u64 + tally.0[Fate::Killed as usize];
    drop(running);
    let closed = worker.close(if killed > 0 { CLOSE_AFTER_KILL } else { common.timeout }).await;
    say(format_args!("{tally}"));
    let trouble = match end {
        End::Failed(failure) => return Err(failure),
        _ if killed > 0 => {
            let jobs = counted(killed, "job");
            format!("killed {jobs}; that counts as a failed attempt, unless it was the last of several")
        }
        _ if tally.has(Fate::GivenBack) => {
            "stdout is closed, and a command has failed; its record keeps its attempts. Redirect stdout to a file"
                .to_owned()
        }
        _ if tally.has(Fate::Unsettled) => "not all results were stored, so those records may come again".to_owned(),
        End::Idle => return explain_idleness(&client, &args.queue).await.and(closed.map_err(Failure::from)),
        End::Count | End::Signal | End::OutputClosed => return Ok(closed?),
    };
    Err(Failure::failed(trouble))
}

fn place(job: &Job) -> String {
    let record = job.record();
    format!("{}/{} at offset {}", record.topic, record.partition, record.offset)
}

/// Starts the command for a job. The record's bytes reach it only through stdin and variables.
fn start(args: &WorkArgs, job: &Job) -> Outcome<Running> {
    let mut command = Command::new(&args.command[0]);
    for part in variables::set(command.args(&args.command[1..]), &args.queue, job) {
        say(format_args!("warning: {}: the command does not get {part}", place(job)));
    }
    Running::start(command, job.record().value_bytes().unwrap_or_default()).map_err(|error| {
        let program = args.command[0].display();
        let hint = match error.kind() {
            std::io::ErrorKind::NotFound => "check its first line, which must name an interpreter after #!",
            _ if error.raw_os_error() == Some(rustix::io::Errno::NOEXEC.raw_os_error()) => {
                "begin a script with #!/bin/sh"
            }
            _ => "mend that, or lower --parallel",
        };
        Failure::failed(format!("cannot start `{program}`: {error}; {hint}. The record keeps its attempts"))
    })
}

/// Returns whether the queue has one attempt, so that a command which has begun must not run again.
fn is_only_attempt(job: &Job) -> bool {
    job.deliveries() == 1 && job.is_last_attempt()
}

/// Waits for a job's command, and settles the job. Dropping the future kills the command, and releases the job.
async fn see_through(job: Job, mut command: Running, args: &WorkArgs, stops: &Stops) -> Fate {
    let place = place(&job);
    let killed = async { drop(stops.second.subscribe().wait_for(|kills| *kills).await) };
    let ended = tokio::select! {
        biased;
        () = tokio::time::sleep(args.job_timeout) => Some(Err("the command ran longer than --job-timeout".to_owned())),
        status = command.wait() => Some(status.map_err(|error| format!("cannot wait for the command: {error}"))),
        () = job.lock_lost() => None,
        () = killed => {
            drop(command);
            drop(if job.is_last_attempt() && !is_only_attempt(&job) { job.give_back() } else { job.interrupt() });
            return Fate::Killed;
        }
    };
    if ended.is_none() {
        say(format_args!(
            "warning: {place}: the lock is lost, so the command is stopped; another worker may get the record"
        ));
    }
    if !matches!(ended, Some(Ok(_))) {
        command.stop().await;
    }
    let stderr = command.finish();
    let attempt = job.deliveries();
    let may_repeat = !is_only_attempt(&job);
    let (fate, confirmation, told) = match ended {
        None => return Fate::Unsettled,
        Some(Ok(status)) if status.success() => (Fate::Accepted, job.accept(), None),
        Some(Ok(status)) if status.code() == Some(REJECT) => {
            let said = last_lines(&stderr, TAIL_BYTES);
            let reason = if said.is_empty() { format!("exit code {REJECT}") } else { said };
            (Fate::Rejected, job.reject(reason), Some(format!("rejected: exit code {REJECT}")))
        }
        Some(Ok(status)) if is_interrupted(status, job.is_last_attempt(), &stops.first).await && may_repeat => {
            let told = "given back: the command has ended with the worker, so this attempt does not count";
            (Fate::Interrupted, job.give_back(), Some(told.to_owned()))
        }
        Some(Ok(_)) if is_stdout_closed() => {
            drop(job.give_back());
            return Fate::GivenBack;
        }
        Some(ended) => {
            // Another command may be at fault, as when it has taken all memory.
            let has_company = args.parallel > 1 && !job.is_alone();
            let is_cut_off = has_company && ended.as_ref().is_ok_and(|status| status.code().is_none());
            let why =
                ended.map(|status| status.code().map_or_else(|| status.to_string(), |it| format!("exit code {it}")));
            let (Ok(why) | Err(why)) = why;
            if job.is_last_attempt() && !(is_cut_off && may_repeat) {
                // A release would give the record up too, but without a reason.
                let why = format!("attempt {attempt}, the last: {why}");
                let said = last_lines(&stderr, TAIL_BYTES.saturating_sub(why.len() + ": ".len()));
                let reason = if said.is_empty() { why.clone() } else { format!("{why}: {said}") };
                (Fate::Rejected, job.reject(reason), Some(format!("rejected after {why}")))
            } else {
                let released = if is_cut_off { job.interrupt() } else { job.release() };
                (Fate::Released, released, Some(format!("released after attempt {attempt}: {why}")))
            }
        }
    };
    if let Err(error) = confirmation.await {
        say(format_args!("warning: {place}: the result is not confirmed, so the record may come again: {error}"));
        return Fate::Unsettled;
    }
    told.iter().for_each(|told| say(format_args!("{place} {told}")));
    fate
}
