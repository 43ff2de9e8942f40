//! `flowstone verify --with COMMAND`: another program writes and reads the records, for example with a Kafka client.
//!
//! Instructions go to the program's standard input and results come from its standard output, one per line.
//! `tests/README.md` describes the lines.

use super::ending::{stuck, told};
use super::reading::observe;
use super::{Log, Stop, VerifyArgs, Workbench, stopped};
use crate::failure::{Failure, Outcome};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use flowstone_checker::{Isolation, Offset, ReaderId, SenderId, SenderKind, ValueId};
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Maximum number of records that one external program may have in flight.
const IN_FLIGHT_MAX: usize = 256;
/// Maximum number of output lines buffered for each external program.
const LINES_MAX: usize = 1024;

/// Starts the external program `command` once per producer, and spawns a task to drive each process. After `stop` is
/// signalled, a task ends once its process has reported the result of every send and has read those records back.
pub(super) fn start(
    bench: &Arc<Workbench>,
    args: &VerifyArgs,
    command: &str,
    stop: &Stop,
) -> Outcome<JoinSet<Outcome>> {
    let interval = Duration::from_secs(args.producers.into()).checked_div(args.rate).unwrap_or_default();
    let mut tasks = JoinSet::new();
    for _ in 0..args.producers {
        tasks.spawn(ExternalClient::new(bench, Program::start(command)?).run(interval, args.heal, stop.clone()));
    }
    Ok(tasks)
}

/// Child process of the external client program that `flowstone verify --with` runs. Threads write to its stdin and
/// read from its stdout. Dropping this value kills the process and its children.
struct Program {
    child: Child,
    orders: mpsc::UnboundedSender<String>,
    lines: mpsc::Receiver<String>,
}

impl Program {
    fn start(command: &str) -> Outcome<Self> {
        let mut shell = Command::new("sh");
        // In a separate process group, the program survives the Ctrl-C that ends the workload.
        shell.args(["-c", command]).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut child = shell.spawn().map_err(|error| Failure::failed(format!("cannot start `{command}`: {error}")))?;
        let (mut input, output) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let (orders, mut ordered) = mpsc::unbounded_channel::<String>();
        let (printed, lines) = mpsc::channel(LINES_MAX);
        std::thread::spawn(move || {
            std::iter::from_fn(|| ordered.blocking_recv()).try_for_each(|order| input.write_all(order.as_bytes()))
        });
        std::thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).try_for_each(|line| printed.blocking_send(line))
        });
        Ok(Self { child, orders, lines })
    }

    fn order(&self, line: String) {
        // If the program has ended, the end of its output reports that.
        let _ = self.orders.send(line + "\n");
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        use rustix::process::{Pid, Signal, kill_process_group};
        // These calls fail only if the program has ended already.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}

/// Drives one external program, which both writes to and reads from all partitions.
struct ExternalClient {
    bench: Arc<Workbench>,
    program: Program,
    sender: SenderId,
    reader: ReaderId,
    /// Number of `send` instructions (one per record to produce) written to the external program so far. Also the id of
    /// the next instruction.
    sent: usize,
    /// Record values whose send result the external program has not reported yet. The key is the id in the `send`
    /// instruction that the program received.
    in_flight: HashMap<usize, ValueId>,
    /// For each partition, the highest offset that the external client program has written.
    written: Vec<i64>,
    /// For each partition, the last offset that the external client program has read.
    read: Vec<i64>,
}

impl ExternalClient {
    fn new(bench: &Arc<Workbench>, program: Program) -> Self {
        let mut history = bench.history();
        let (sender, reader) = (history.sender(SenderKind::IDEMPOTENT), history.reader(Isolation::ReadCommitted));
        for log in &bench.logs {
            history.assigned(reader, log.id, Offset::new(log.base));
            program.order(format!("read {} {} {}", bench.topic, log.partition, log.base));
        }
        let (written, read) = (vec![-1; bench.logs.len()], vec![-1; bench.logs.len()]);
        Self { bench: bench.clone(), program, sender, reader, sent: 0, in_flight: HashMap::new(), written, read }
    }

    async fn run(mut self, interval: Duration, heal: Duration, mut stop: Stop) -> Outcome {
        let mut due = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = stopped(&mut stop) => break,
                line = self.program.lines.recv() => self.receive(line)?,
                () = tokio::time::sleep_until(due.into()), if self.in_flight.len() < IN_FLIGHT_MAX => {
                    due = (due + interval).max(Instant::now() - interval);
                    self.send();
                }
            }
        }
        let reason = match tokio::time::timeout(heal, self.finish()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failure)) => told(failure),
            Err(_) => format!("{heal:?} have passed"),
        };
        for log in self.bench.logs.iter().filter(|log| !self.is_finished(log)) {
            stuck(&self.bench, log, &format!("was not written and read to its end by the program: {reason}"));
        }
        Ok(())
    }

    async fn finish(&mut self) -> Outcome {
        while !self.bench.logs.iter().all(|log| self.is_finished(log)) {
            let line = self.program.lines.recv().await;
            self.receive(line)?;
        }
        Ok(())
    }

    /// Returns whether the external program has reported the result of every record that it was told to send to the
    /// partition `log`, and has read those records back.
    fn is_finished(&self, log: &Log) -> bool {
        let at = log.partition as usize;
        self.read[at] >= self.written[at] && self.in_flight.keys().all(|id| id % self.written.len() != at)
    }

    /// Instructs the external program to produce the next record. Partitions are chosen round-robin.
    fn send(&mut self) {
        let bench = &self.bench;
        let log = bench.logs[self.sent % bench.logs.len()];
        let value = bench.history().send(self.sender, log.id, bench.elapsed());
        let bytes = BASE64.encode(bench.run.encode(value, bench.value_bytes));
        self.program.order(format!("send {} {} {} {bytes}", self.sent, bench.topic, log.partition));
        self.in_flight.insert(self.sent, value);
        self.sent += 1;
    }

    fn receive(&mut self, line: Option<String>) -> Outcome {
        let line = line.ok_or_else(|| Failure::failed("the program of --with has ended too early"))?;
        self.record(&line).ok_or_else(|| {
            Failure::failed(format!(
                "the program of --with printed `{:.100}`; expected `stored ID OFFSET` or `unknown ID` once for each \
                 order, or `record PARTITION OFFSET BASE64`",
                line.escape_debug().to_string()
            ))
        })
    }

    /// Parses one output line of the external program, and adds the send result or read that it reports to the history
    /// that is checked for anomalies. Returns `None` if the line is invalid.
    fn record(&mut self, line: &str) -> Option<()> {
        let bench = &self.bench;
        let offset_of = |text: &str| text.parse().ok().filter(|offset: &i64| *offset >= 0);
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [] => {}
            ["stored", id, offset] => {
                let (id, offset) = (id.parse().ok()?, offset_of(offset)?);
                bench.history().acknowledged(self.in_flight.remove(&id)?, Offset::new(offset), bench.elapsed());
                bench.acknowledged.fetch_add(1, Ordering::Relaxed);
                let written = &mut self.written[id % bench.logs.len()];
                *written = offset.max(*written);
            }
            ["unknown", id] => bench.history().unknown(self.in_flight.remove(&id.parse().ok()?)?),
            ["record", partition, offset, ref value @ ..] => {
                let (log, offset) = (bench.log(partition.parse().ok()?)?, offset_of(offset)?);
                let observed = observe(bench, Some(&BASE64.decode(value.concat()).ok()?));
                bench.history().read(self.reader, log.id, Offset::new(offset), observed);
                self.read[log.partition as usize] = offset;
            }
            _ => return None,
        }
        Some(())
    }
}
