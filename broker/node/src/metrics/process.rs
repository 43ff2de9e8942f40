//! Writes the metrics of the broker's process. A figure that the system does not tell is left out.

use std::fmt;
use std::time::Duration;

use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::registry::Unit;
use rustix::process::{Resource, getrlimit};

use super::rows::{counters, gauges};

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, uptime: Duration) -> fmt::Result {
    let process = flowstone_platform::process::stats();
    if let Some(seconds) = process.cpu_seconds {
        counters(encoder, &[("process_cpu", "Processor time of the process", Some(Unit::Seconds), seconds)])?;
    }
    let files_max = getrlimit(Resource::Nofile).current.and_then(|limit| i64::try_from(limit).ok()).unwrap_or(i64::MAX);
    let rows = [
        ("uptime", "Time since start", Some(Unit::Seconds), Some(uptime.as_secs() as i64)),
        ("process_resident", "Memory of the process", Some(Unit::Bytes), process.resident_bytes),
        (
            "process_virtual",
            "Virtual memory of the process, including mapped files",
            Some(Unit::Bytes),
            process.virtual_bytes,
        ),
        ("process_open_files", "Open file descriptors of the process", None, process.open_files),
        ("process_open_files_max", "File descriptors that the process may open", None, Some(files_max)),
        ("process_threads", "Threads of the process", None, process.threads),
        (
            "process_start_time",
            "Start time of the process since the Unix epoch",
            Some(Unit::Seconds),
            process.started_seconds,
        ),
    ];
    let known = rows.into_iter().filter_map(|(name, help, unit, value)| Some((name, help, unit, value?)));
    gauges(encoder, &known.collect::<Vec<_>>())
}
