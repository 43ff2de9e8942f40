//! Checks the brokers' machines: clocks, disk space and open files.

use super::answering;
use super::findings::{Findings, named, not_asked};
use crate::commands::doctor::facts::Facts;
use crate::output;
use crate::values::moment;
use flowstone_basics::{Advice, advice};

/// Tolerated difference between a broker's clock and this machine's clock, in milliseconds. Clocks must agree because
/// retention, lookups by time and transaction timeouts depend on them.
const CLOCK_AHEAD_MAX: i64 = 1_000;
/// Minimum share of a disk that should be free.
const DISK_FREE_MIN: f64 = 0.1;
/// Maximum fraction of the operating system's limit on open files that a broker should use.
const FILES_MAX: f64 = 0.8;

pub(super) fn clocks(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "clocks";
    let remedy = advice!(
        clock_and_limit_on_files_are_corrected,
        "synchronize it by NTP (`timedatectl` shows whether it is): retention and timeouts depend on it"
    );
    let clocks: Vec<(i32, i64, i64)> = answering(facts)
        .filter_map(|(broker, told)| told.clock_ahead.map(|(ahead, exact)| (broker.id, ahead, exact)))
        .collect();
    let is_off = |ahead: i64, exact: i64| ahead.abs() - exact > CLOCK_AHEAD_MAX;
    let off: Vec<_> = clocks.iter().filter(|(_, ahead, exact)| is_off(*ahead, *exact)).collect();
    let (least, most) = clocks.iter().fold((i64::MAX, i64::MIN), |(least, most), (_, ahead, exact)| {
        (least.min(ahead + exact), most.max(ahead - exact))
    });
    if off.len() == clocks.len() && clocks.len() > 1 && most.saturating_sub(least) <= CLOCK_AHEAD_MAX {
        let (_, ahead, _) = clocks[0];
        let what = format!("this machine's clock is {} all brokers", apart(-ahead, "ahead of", "behind"));
        findings.warning(CHECK, None, what, remedy);
    } else {
        for (id, ahead, _) in off {
            let what = format!("the clock of broker {id} is {} the one here", apart(*ahead, "ahead of", "behind"));
            findings.warning(CHECK, Some(*id), what, remedy.clone());
        }
    }
    let untold: Vec<String> = answering(facts)
        .filter(|(_, told)| told.clock_ahead.is_none())
        .map(|(broker, _)| format!("broker {} does not report its time", broker.id))
        .collect();
    if !untold.is_empty() {
        findings.unknown(CHECK, None, named(&untold), advice!(not_tested, "newer versions do"));
    }
    let widest = clocks.iter().map(|(_, ahead, _)| ahead.abs()).max().unwrap_or(0);
    findings.ok_unless_found(CHECK, format!("within {widest} ms of the one here"));
}

fn apart(ahead: i64, ahead_of: &str, behind: &str) -> String {
    format!("{} {}", moment::span(ahead.saturating_abs()), if ahead > 0 { ahead_of } else { behind })
}

fn free_space() -> Advice {
    advice!(
        full_disk_is_freed_by_lower_retention,
        "free disk space, or lower retention (`retention.ms`, `retention.bytes`); that keeps the jobs under a queue's \
         hold, so run its workers (`flowstone queue list`)"
    )
}

pub(super) fn disks(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "disks";
    let mut least: Option<f64> = None;
    for broker in &facts.brokers {
        let heard =
            facts.health.as_ref().ok().and_then(|health| health.brokers.iter().find(|heard| heard.id == broker.id));
        let told =
            heard.map(|heard| (heard.disk_free as f64, heard.disk_total as f64)).filter(|(_, total)| *total > 0.0);
        // Without a controller, take the numbers from the broker's own metrics.
        let told = told
            .or_else(|| Some((broker.metric("flowstone_disk_free_bytes")?, broker.metric("flowstone_disk_bytes")?)));
        let Some((free, total)) = told.filter(|(_, total)| *total > 0.0) else { continue };
        let share = free / total;
        least = Some(least.map_or(share, |least| least.min(share)));
        if broker.metric("flowstone_partitions_read_only").is_some_and(|count| count > 0.0) {
            let what = format!(
                "the disk of broker {} is full, {} free: writes are refused",
                broker.id,
                output::bytes(free as u64)
            );
            findings.problem(CHECK, Some(broker.id), what, free_space());
        } else if share < DISK_FREE_MIN {
            let what = format!(
                "the disk of broker {} has {} free of {}",
                broker.id,
                output::bytes(free as u64),
                output::bytes(total as u64)
            );
            findings.warning(CHECK, Some(broker.id), what, free_space());
        }
    }
    match least {
        Some(least) => findings.ok_unless_found(CHECK, format!("{:.0} % free or more", (least * 100.0).floor())),
        None => findings.unknown(CHECK, None, "no broker reports its disk space".to_owned(), Advice::NONE),
    }
}

pub(super) fn files(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "open files";
    let mut unknown = Vec::new();
    let mut most: f64 = 0.0;
    for (broker, _) in answering(facts) {
        if let Err(reason) = &broker.metrics {
            unknown.push(format!("broker {}: {reason}", broker.id));
        }
        let (Some(open), Some(limit)) =
            (broker.metric("flowstone_process_open_files"), broker.metric("flowstone_process_open_files_max"))
        else {
            continue;
        };
        most = most.max(open / limit.max(1.0));
        if open > limit * FILES_MAX {
            findings.warning(
                CHECK,
                Some(broker.id),
                format!("broker {} has {open} files open, and its limit is {limit}", broker.id),
                advice!(
                    clock_and_limit_on_files_are_corrected,
                    "raise its hard limit (`LimitNOFILE=` of the service, `ulimit -Hn`), and restart it"
                ),
            );
        }
    }
    not_asked(CHECK, &unknown, findings);
    findings.ok_unless_found(CHECK, format!("{:.0} % of the limit or less", (most * 100.0).ceil()));
}
