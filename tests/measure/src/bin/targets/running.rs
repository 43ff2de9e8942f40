//! Functions that all measurements use: they start and stop programs, and collect the results of several runs.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use flowstone_chaos::{Process, free_block};
use rustix::process::Signal;
use serde_json::Value;

use crate::Failure;

/// Time after which a start or an end of a process counts as hanging.
pub(crate) const HANG: Duration = Duration::from_secs(1800);

/// Results of the same measurement in several runs.
#[derive(Default)]
pub(crate) struct Figures(pub(crate) Vec<f64>);

impl Figures {
    pub(crate) fn push(&mut self, value: f64) {
        self.0.push(value);
    }

    pub(crate) fn line(&self, name: &str) -> String {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        let median = (sorted[(sorted.len() - 1) / 2] + sorted[sorted.len() / 2]) / 2.0;
        format!("{name:<50} {median:>10.2}   ({:.2} to {:.2})", sorted[0], sorted[sorted.len() - 1])
    }
}

pub(crate) fn field(value: &Value, name: &str) -> Result<f64, Failure> {
    value[name].as_f64().ok_or_else(|| format!("no number {name} in {value}").into())
}

pub(crate) struct Programs {
    pub(crate) folder: PathBuf,
}

impl Programs {
    pub(crate) fn beside_this_one() -> Result<Self, Failure> {
        let folder = std::env::current_exe()?.parent().ok_or("the executable has no folder")?.to_owned();
        for name in ["flowstone", "bare"] {
            if !folder.join(name).is_file() {
                return Err(format!(
                    "{} is missing: run cargo build --profile dist -p flowstone -p flowstone-measure",
                    folder.join(name).display()
                )
                .into());
            }
        }
        Ok(Self { folder })
    }

    pub(crate) fn bare(&self, args: &[&str]) -> Result<Value, Failure> {
        json(Command::new(self.folder.join("bare")).args(args))
    }
}

pub(crate) fn json(command: &mut Command) -> Result<Value, Failure> {
    let output = command.stdin(Stdio::null()).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(format!("{command:?} ended with {}", output.status).into());
    }
    Ok(serde_json::from_slice(&output.stdout).unwrap_or(Value::Null))
}

/// A running broker. Dropping this value kills the process, in case the measurement ends early.
pub(crate) struct Broker {
    process: Process,
    flowstone: PathBuf,
    pub(crate) server: String,
    /// Address of the Kafka listener. `None` if the Flowstone version under test has none.
    pub(crate) kafka: Option<String>,
    pub(crate) ready_after: Duration,
}

impl Broker {
    pub(crate) fn start(programs: &Programs, data: &Path) -> Result<Self, Failure> {
        let flowstone = programs.folder.join("flowstone");
        let port = free_block();
        let mut command = Command::new(&flowstone);
        command.args(["dev", "--port", &port.to_string(), "--data-dir"]).arg(data);
        let from = Instant::now();
        let mut process = Process::logged(command.stdin(Stdio::null()).stdout(Stdio::piped()))?;
        let greeting = process.until_printed(HANG, |text| text.contains("Ctrl-C"))?;
        let ready_after = from.elapsed();
        let kafka = greeting.lines().rev().find_map(|line| Some(line.trim().strip_prefix("Kafka ")?.trim().to_owned()));
        Ok(Self { process, flowstone, server: format!("127.0.0.1:{port}"), kafka, ready_after })
    }

    pub(crate) fn flowstone(&self, args: &[&str]) -> Result<Value, Failure> {
        json(Command::new(&self.flowstone).args(args).args([
            "--server",
            &self.server,
            "--timeout",
            "60s",
            "-o",
            "json",
        ]))
    }

    /// Runs `flowstone bench` with a new topic, which is deleted afterwards. `what` is the subcommand, `size` the
    /// record size in bytes, and `flush` the topic's `flowstone.flush` setting. Returns the command's JSON output.
    pub(crate) fn bench(
        &self,
        what: &str,
        size: u64,
        megabytes: u64,
        partitions: u32,
        flush: &str,
    ) -> Result<Value, Failure> {
        let records = (megabytes * 1_000_000 / size).to_string();
        let config = format!("flowstone.flush={flush}");
        self.flowstone(&[
            "bench",
            what,
            "--records",
            &records,
            "--size",
            &size.to_string(),
            "--partitions",
            &partitions.to_string(),
            "-c",
            &config,
        ])
    }

    pub(crate) fn delete(&self, topic: &str) -> Result<(), Failure> {
        self.flowstone(&["topic", "delete", topic, "--yes"]).map(drop)
    }

    pub(crate) fn resident_mib(&self) -> Result<f64, Failure> {
        resident_mib(self.process.child.id())
    }

    pub(crate) fn stop(mut self) -> Result<(), Failure> {
        terminate(&mut self.process)
    }

    pub(crate) fn kill(mut self) {
        self.process.kill();
    }
}

/// A temporary folder. Dropping this value deletes the folder with all its files.
pub(crate) struct Folder(pub(crate) PathBuf);

impl Folder {
    pub(crate) fn new(parent: &Path) -> Result<Self, Failure> {
        let path = parent.join(format!("targets-{}", std::process::id()));
        fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self(fs::canonicalize(path)?))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Returns the resident memory of a process in MiB, including the program's code. An idle broker's memory-mapped log
/// files add almost nothing to this figure.
pub(crate) fn resident_mib(pid: u32) -> Result<f64, Failure> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = |name: &str| {
        let line = status.lines().find(|line| line.starts_with(name))?;
        line.split_whitespace().nth(1)?.parse::<f64>().ok()
    };
    let (anonymous, file) = kib("RssAnon:").zip(kib("RssFile:")).ok_or("no RssAnon in /proc")?;
    Ok((anonymous + file) / 1024.0)
}

/// Stops a broker cleanly, and waits until its process has ended.
pub(crate) fn terminate(process: &mut Process) -> Result<(), Failure> {
    process.signal(Signal::TERM)?;
    let ended = process.wait(HANG)?;
    if ended.success() { Ok(()) } else { Err(format!("a broker ended with {ended}").into()) }
}
