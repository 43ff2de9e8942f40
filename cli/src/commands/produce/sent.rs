//! Tracks the records that `flowstone produce` has sent, and their acknowledgements.

use super::Sink;
use crate::failure::{Exit, Failure, Outcome, chain, exit_of};
use crate::output::stdio::say;
use crate::output::{self, template};
use flowstone_client::{Ack, ErrorCode, RecordMetadata};
use futures::FutureExt;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

/// Why `flowstone produce` stopped reading its input.
#[derive(Debug)]
pub(super) enum End {
    Input,
    Interrupted,
    Unreadable(String),
    /// A record failed with an error that would affect every further record too.
    Fatal,
}

/// A record that was sent and is not acknowledged yet.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) ack: Ack,
    pub(super) line: u64,
    /// Size of the record's value in bytes.
    pub(super) bytes: usize,
    /// Partition that the input line names, if the producer chooses the partition instead.
    pub(super) ignored_partition: Option<i32>,
}

/// Tracks the records that `flowstone produce` has sent: which are pending, acknowledged or failed.
#[derive(Debug)]
pub(super) struct Sent {
    /// Line number of the input line that was read last.
    pub(super) line: u64,
    /// Records without an acknowledgement, in the order in which they were sent. The producer's buffer limits their
    /// number.
    pub(super) pending: VecDeque<Pending>,
    pub(super) acknowledged: u64,
    bytes: u64,
    failures: Vec<Failed>,
    /// Number of records sent with a trailing `\r`, probably left over from Windows line endings.
    pub(super) carriage_returns: u64,
    /// Number of input lines from which a trailing `\r` was removed, because the first line suggested Windows line
    /// endings.
    pub(super) carriage_returns_removed: u64,
    /// Whether a record failed with an error that would make all later records fail too.
    pub(super) has_fatal_error: bool,
    /// Warnings that were printed. Each is printed for the first line that causes it.
    warned: Vec<&'static str>,
    has_broker_warned: bool,
    /// Whether acknowledgements are printed. Becomes false when stdout is closed.
    printing: bool,
    printed: Vec<u8>,
}

/// A group of records that failed with the same error code.
#[derive(Debug)]
struct Failed {
    code: ErrorCode,
    exit: Exit,
    line: u64,
    records: u64,
    message: String,
}

impl Sent {
    pub(super) fn new(printing: bool) -> Self {
        Sent {
            line: 0,
            pending: VecDeque::new(),
            acknowledged: 0,
            bytes: 0,
            failures: Vec::new(),
            carriage_returns: 0,
            carriage_returns_removed: 0,
            has_fatal_error: false,
            warned: Vec::new(),
            has_broker_warned: false,
            printing,
            printed: Vec::new(),
        }
    }

    /// Processes the acknowledgements that have already arrived, in send order, without blocking.
    pub(super) fn look(&mut self) {
        while self.pending.front().is_some_and(|pending| pending.ack.is_done()) {
            if let Some(Pending { mut ack, line, bytes, ignored_partition }) = self.pending.pop_front()
                && let Some(result) = (&mut ack).now_or_never()
            {
                self.pass_on_warning(&ack);
                self.settled(line, bytes, ignored_partition, result);
            }
        }
        self.print();
    }

    /// Waits for the acknowledgements of all records that were sent.
    pub(super) async fn settle(&mut self, sink: &Sink<'_>) {
        // Ignore the error, because the acknowledgements of the records report it.
        let _ = sink.flush().await;
        while let Some(pending) = self.pending.front_mut() {
            let result = (&mut pending.ack).await;
            let Some(Pending { ack, line, bytes, ignored_partition }) = self.pending.pop_front() else { break };
            self.pass_on_warning(&ack);
            self.settled(line, bytes, ignored_partition, result);
        }
        self.print();
    }

    /// Prints the first warning of a broker.
    fn pass_on_warning(&mut self, ack: &Ack) {
        if let Some(warning) = ack.warning().filter(|_| !self.has_broker_warned) {
            self.has_broker_warned = true;
            say(format_args!("warning: {warning}"));
        }
    }

    fn settled(
        &mut self,
        line: u64,
        bytes: usize,
        ignored_partition: Option<i32>,
        result: flowstone_client::Result<RecordMetadata>,
    ) {
        match result {
            Ok(at) => {
                if ignored_partition.is_some_and(|partition| partition != at.partition) {
                    self.warn_once(line, "was stored in another partition than its field `partition` names; --keep-partitions uses that field, and the original's `flowstone.key.partitioner` places keys as there");
                }
                self.acknowledged += 1;
                self.bytes += bytes as u64;
                if self.printing {
                    // Topic names contain no characters that JSON escapes.
                    self.printed.extend_from_slice(b"{\"topic\":\"");
                    self.printed.extend_from_slice(at.topic.as_bytes());
                    self.printed.extend_from_slice(b"\",\"partition\":");
                    template::number(&mut self.printed, i64::from(at.partition));
                    self.printed.extend_from_slice(b",\"offset\":");
                    template::number(&mut self.printed, at.offset);
                    self.printed.extend_from_slice(b",\"timestamp\":");
                    template::number(&mut self.printed, at.timestamp);
                    self.printed.extend_from_slice(b"}\n");
                }
            }
            Err(error) => self.failed(line, &error),
        }
    }

    pub(super) fn failed(&mut self, line: u64, error: &flowstone_client::Error) {
        self.has_fatal_error |= !is_of_one_record(error.code());
        self.count_failure(line, error.code(), exit_of(error), || chain(error));
    }

    /// Counts the line that was read last as refused. It has `bytes` bytes, and was too long to be sent.
    pub(super) fn skipped(&mut self, bytes: usize) {
        self.count_failure(self.line, ErrorCode::MessageTooLarge, Exit::Failed, || {
            format!(
                "it has {bytes} bytes, far more than the topic's `max.message.bytes`; raise that, or check that the \
                 input has one record per line"
            )
        });
    }

    fn count_failure(&mut self, line: u64, code: ErrorCode, exit: Exit, message: impl FnOnce() -> String) {
        match self.failures.iter_mut().find(|failed| failed.code == code) {
            Some(failed) => failed.records += 1,
            None => self.failures.push(Failed { code, exit, line, records: 1, message: message() }),
        }
    }

    /// Prints a warning about a line, unless the same warning was printed for an earlier line.
    pub(super) fn warn_once(&mut self, line: u64, warning: &'static str) {
        if !self.warned.contains(&warning) {
            self.warned.push(warning);
            say(format_args!("warning: line {line} {warning} (not repeated for further lines)"));
        }
    }

    /// Returns whether all records that were sent are acknowledged.
    pub(super) fn is_whole(&self) -> bool {
        self.pending.is_empty() && self.failures.is_empty()
    }

    fn print(&mut self) {
        if !self.printed.is_empty() {
            let mut out = io::stdout().lock();
            // If stdout is closed, the command continues to write records without printing acknowledgements.
            self.printing = out.write_all(&self.printed).and_then(|()| out.flush()).is_ok();
            self.printed.clear();
        }
    }

    /// Prints how many records were produced, and any warning about `\r` at line ends. `is_file` says whether the input
    /// was a regular file.
    pub(super) fn say_stored(&self, topic: &str, is_file: bool, took: Duration) {
        let seconds = took.as_secs_f64();
        say(format_args!(
            "produced {} {} ({}) to {topic} in {seconds:.2} s",
            self.acknowledged,
            records(self.acknowledged),
            output::bytes(self.bytes),
        ));
        if self.carriage_returns_removed > 0 {
            say(format_args!(
                "warning: \\r was removed from the end of {} {}, because the first line ends in \\r\\n; --raw keeps it",
                self.carriage_returns_removed,
                if self.carriage_returns_removed == 1 { "line" } else { "lines" },
            ));
        } else if self.carriage_returns > 0 {
            say(format_args!(
                "warning: {} {} in \\r, which was kept because the first line does not; {}--raw keeps it without this \
                 warning",
                self.carriage_returns,
                if self.carriage_returns == 1 { "record ends" } else { "records end" },
                if is_file { String::new() } else { format!("`flowstone produce {topic} FILE` removes it, ") },
            ));
        }
    }

    /// Returns the command's outcome: a failure if some records of the input are not stored.
    pub(super) fn outcome(self, end: End) -> Outcome {
        let unknown = self.pending.len() as u64;
        let failed = unknown + self.failures.iter().map(|failed| failed.records).sum::<u64>();
        let mut exit = self.failures.first().map_or(Exit::Failed, |failed| failed.exit);
        let mut said = Vec::new();
        match end {
            End::Interrupted => said.push("interrupted".to_owned()),
            End::Unreadable(error) => {
                exit = Exit::Failed;
                said.push(error);
            }
            End::Fatal => said.push(format!("stopped at line {}", self.line)),
            End::Input => {}
        }
        if failed > 0 {
            said.push(format!("{failed} {} not acknowledged", if failed == 1 { "record was" } else { "records were" }));
        }
        for failed in &self.failures {
            let more = match failed.records {
                1 => String::new(),
                count => format!(" and {} more", count - 1),
            };
            said.push(format!("line {}{more}: {}", failed.line, failed.message));
        }
        if said.is_empty() { Ok(()) } else { Err(Failure::new(exit, said.join("; "))) }
    }
}

fn records(count: u64) -> &'static str {
    if count == 1 { "record" } else { "records" }
}

/// Returns whether an error affects only one record, so that the next record may succeed.
fn is_of_one_record(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::MessageTooLarge
            | ErrorCode::BatchTooLarge
            | ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::CorruptBatch
    )
}
