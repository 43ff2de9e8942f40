//! `flowstone queue take`: prints a queue's records, and accepts those that were written out.

use super::until::{Until, explain_idleness};
use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::record_form::Form;
use crate::output::status;
use crate::output::stdio::{stdout_closed, waiting_for};
use crate::output::template::Template;
use crate::signals::StopSignals;
use clap::Args;
use flowstone_client::{Job, Worker};
use rustix::io::Errno;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Maximum number of records that are locked and not written out.
const JOBS_MAX: usize = 256;
/// The locks are renewed for this long while the reader of stdout takes nothing.
const RENEW_FOR: Duration = Duration::from_secs(24 * 3600);

/// Print the records of a queue, and accept each once it is written to stdout
///
/// Records that could not be written are given back, and keep their attempts. A pipe holds some records that its reader
/// has not read yet; those are accepted too. So limit the records with -n and not with `head`, and use `queue work` if
/// a record must stay in the queue until its work is done.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone queue take mail -n 10                    Ten records; waits until they have come
  flowstone queue take mail --idle 2s > mail.txt     All records that can be delivered now
  flowstone queue take mail -o json                  With key, headers and the number of deliveries, until Ctrl-C")]
pub(crate) struct TakeArgs {
    /// Name of the queue
    queue: String,

    #[command(flatten)]
    until: Until,

    /// What to print of a record, as for `consume`: %t topic, %p partition, %o offset, %k key, %v value, %h headers, %T
    /// timestamp in ms, %% a per cent sign, and \n \t \xNN. No line end is added
    #[arg(short, long, value_name = "TEMPLATE")]
    format: Option<Template>,
}

/// Why no further record is taken.
enum End {
    Count,
    Idle,
    Signal,
}

pub(super) async fn run(args: &TakeArgs, common: &Common) -> Outcome {
    let form = Form::choose("queue take", args.format.clone(), common.output)?;
    let client = connect(common).await?;
    let mut worker = args.until.queue(&client, &args.queue, JOBS_MAX).renew_for(RENEW_FOR).start().await?;
    let mut signals = StopSignals::new()?;
    let end = print_all(args, &form, &mut worker, &mut signals).await;
    let unconfirmed = |error| Failure::from(error).context("printed records may be delivered again");
    let closed = worker.close(common.timeout).await.map_err(unconfirmed);
    match end {
        Ok(End::Count) => closed,
        Ok(End::Idle) => closed.and(explain_idleness(&client, &args.queue).await),
        Ok(End::Signal) if args.until.has_end() => closed.and(Err(Failure::failed("interrupted before the end"))),
        Ok(End::Signal) | Err(Failure::OutputClosed) => closed,
        Err(failure) => Err(failure),
    }
}

async fn print_all(args: &TakeArgs, form: &Form, worker: &mut Worker, signals: &mut StopSignals) -> Outcome<End> {
    let mut closed = std::pin::pin!(stdout_closed());
    let mut is_first = true;
    loop {
        let next = async {
            match std::mem::take(&mut is_first) {
                true => {
                    waiting_for(|| format!("waiting for records of {}", args.queue), worker.next_jobs(JOBS_MAX)).await
                }
                false => worker.next_jobs(JOBS_MAX).await,
            }
        };
        let jobs = tokio::select! {
            biased;
            () = signals.next() => return Ok(End::Signal),
            () = &mut closed => return Err(Failure::OutputClosed),
            jobs = next => match jobs {
                Some(jobs) => jobs?,
                None => return Ok(End::Count),
            },
            () = args.until.idle(Instant::now()) => return Ok(End::Idle),
        };
        let mut text = Vec::new();
        let ends: Vec<usize> = jobs.iter().map(|job| render(form, job, &mut text)).collect();
        status::clear();
        // A write waits for the reader of stdout, and must not keep a signal from ending the command.
        let written = Arc::new(AtomicUsize::new(0));
        let mut writing = tokio::task::spawn_blocking({
            let (written, ends) = (Arc::clone(&written), ends.clone());
            move || write_out(&text, &ends, &written)
        });
        let end = tokio::select! {
            biased;
            result = &mut writing => result.unwrap_or_else(|error| Err(error.into())).map(|()| None),
            () = signals.next() => {
                // Let a reader that is not stuck have whole records.
                let _ = tokio::time::timeout(Duration::from_secs(1), writing).await;
                Ok(Some(End::Signal))
            }
        };
        let written = written.load(Ordering::Relaxed);
        for (job, end) in jobs.into_iter().zip(ends) {
            // Closing the worker reports a settlement that has failed.
            drop(if end <= written { job.accept() } else { job.give_back() });
        }
        if let Some(end) = end.map_err(Failure::from_stdout)? {
            return Ok(end);
        }
    }
}

/// Appends a job's record to `text`, and returns the new length.
fn render(form: &Form, job: &Job, text: &mut Vec<u8>) -> usize {
    let record = job.record();
    form.render(record.value_bytes(), || record.into(), text);
    if matches!(form, Form::Json) {
        text.truncate(text.len() - "}\n".len());
        // Writing to memory cannot fail.
        let _ = writeln!(text, ",\"deliveries\":{}}}", job.deliveries());
    }
    text.len()
}

/// Writes the records of `text`, which end at `ends`, to stdout without a buffer. Keeps `written` at the number of bytes
/// that stdout has taken.
fn write_out(text: &[u8], ends: &[usize], written: &AtomicUsize) -> io::Result<()> {
    let mut at = 0;
    // One call for each record, because a call that blocks does not report what it has written so far.
    for &end in ends {
        while at < end {
            match rustix::io::write(io::stdout(), &text[at..end]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => at += count,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        written.store(at, Ordering::Relaxed);
    }
    Ok(())
}
