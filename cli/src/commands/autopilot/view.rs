//! Formats the state of the autopilot. A figure that is not known is a `-`.

use crate::output::{self, Row, Shown};
use crate::values::moment;
use flowstone_client::{Autopilot, AutopilotAction, AutopilotBroker, AutopilotMode, AutopilotStep, MoveDescription};
use serde::Serialize;

/// Number of moves, of advised steps and of actions that `-o table` lists.
const LISTED_MAX: usize = 10;

#[derive(Serialize)]
pub(super) struct Status {
    #[serde(flatten)]
    pub(super) autopilot: Autopilot,
    /// All moves of the cluster. Empty if they are not known.
    #[serde(skip)]
    pub(super) progress: Vec<MoveDescription>,
}

impl Shown for Status {
    fn table(&self, wide: bool) -> String {
        let it = &self.autopilot;
        let moving = |step| {
            let is_it = |known: &&MoveDescription| is_about(step, known);
            Moving(step, self.progress.iter().find(is_it))
        };
        let moves: Vec<_> = it.moves.iter().map(moving).collect();
        let parts = [
            Some(output::pairs(summary(it, wide))),
            Some(output::table_of(&it.brokers, wide)),
            section("moving", &moves, it.moves_total as usize, wide),
            section("advice", &it.advice, it.advice_total as usize, wide),
            section("last actions", &it.actions, it.actions.len(), wide),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join("\n")
    }

    fn name(&self) -> String {
        match self.autopilot.mode {
            AutopilotMode::On if self.autopilot.paused => "paused",
            mode => mode_name(mode),
        }
        .to_owned()
    }
}

fn is_about(step: &AutopilotStep, moving: &MoveDescription) -> bool {
    step.topic == moving.topic && step.partition == moving.partition
}

fn mode_name(mode: AutopilotMode) -> &'static str {
    match mode {
        AutopilotMode::On => "on",
        AutopilotMode::Advise => "advise",
        AutopilotMode::Off => "off",
        _ => "unknown",
    }
}

fn summary(it: &Autopilot, wide: bool) -> Vec<(&'static str, String)> {
    let remedy = match it.mode {
        AutopilotMode::On => "",
        _ => "; it moves nothing until `flowstone cluster config set autopilot.mode=on`",
    };
    let mut pairs = vec![("mode", format!("{}{remedy}", mode_name(it.mode)))];
    if it.paused {
        pairs.push(("paused", "it begins nothing until `flowstone autopilot resume`".to_owned()));
    }
    let planned = match it.planned_at_ms {
        Some(at) => format!("at {}, by broker {}", moment::rfc3339(at), it.controller),
        None => format!("not yet by broker {}, so advice and obstacles are unknown", it.controller),
    };
    pairs.push(("planned", planned));
    pairs.push(("mean load", percent(it.mean_load)));
    let limit = if it.mode == AutopilotMode::On && !it.paused { "replicas leave a disk above" } else { "the limit is" };
    pairs.push(("mean disk", format!("{}; {limit} {}%", percent(it.mean_disk), it.disk_max_percent)));
    if wide {
        pairs.push(("window", moment::span(it.window_ms)));
        pairs.push(("dead after", moment::span(it.dead_after_ms)));
    }
    if it.pinned_partitions > 0 {
        let count = output::counted(it.pinned_partitions.into(), "partition");
        pairs.push(("pinned", format!("{count}; `flowstone partition list --pinned` has them")));
    }
    pairs.extend(it.brakes.iter().map(|brake| ("holds back", brake.clone())));
    for obstacle in &it.obstacles {
        let remedy = obstacle.remedy.as_ref().map(|remedy| format!(": {remedy}")).unwrap_or_default();
        let name = if obstacle.rule == "heal" { "cannot heal" } else { "obstacle" };
        pairs.push((name, format!("{}{remedy}", obstacle.what)));
    }
    pairs
}

/// Formats the first `rows` of `total` below a title. Returns `None` if there are none.
fn section<T: Row>(title: &str, rows: &[T], total: usize, wide: bool) -> Option<String> {
    let listed = if wide { rows } else { &rows[..rows.len().min(LISTED_MAX)] };
    let count = match listed.len() {
        0 => return None,
        all if all >= total => all.to_string(),
        some if wide => format!("{some} of {total}"),
        some => format!("{some} of {total}; -o wide lists more"),
    };
    Some(format!("{title} ({count}):\n{}", output::table_of(listed, wide)))
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

fn percent(share: Option<f64>) -> String {
    or_dash(share.map(|share| format!("{:.1}%", share * 100.0)))
}

fn size(bytes: Option<u64>) -> String {
    or_dash(bytes.map(output::bytes))
}

impl Row for AutopilotBroker {
    const HEADINGS: &'static [&'static str] = &[
        "BROKER",
        "STATE",
        "LOAD",
        "DISK",
        "REPLICAS",
        "LEADERS",
        "STORED",
        "RACK",
        "CORES",
        "DISK-TOTAL",
        "MAINTENANCE-UNTIL",
    ];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let states = [
            (self.alive, "alive"),
            (!self.alive, "dead"),
            (self.draining, "draining"),
            (self.degraded, "degraded"),
            (self.disk_full, "full"),
            (self.maintenance_until_ms.is_some(), "maintenance"),
        ];
        let states: Vec<_> = states.into_iter().filter_map(|(holds, name)| holds.then_some(name)).collect();
        vec![
            self.name(),
            states.join(","),
            percent(self.load),
            percent(self.disk_share()),
            self.replicas.to_string(),
            self.leaders.to_string(),
            size(self.stored_bytes),
            or_dash((!self.rack.is_empty()).then(|| self.rack.clone())),
            or_dash(self.cores.map(|cores| cores.to_string())),
            size(self.disk_total_bytes),
            or_dash(self.maintenance_until_ms.map(moment::rfc3339)),
        ]
    }

    fn name(&self) -> String {
        self.id.to_string()
    }
}

impl Row for AutopilotStep {
    const HEADINGS: &'static [&'static str] = &["PARTITION", "STEP", "FROM", "TO", "SIZE", "RULE", "REASON"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let (from, to) = (output::numbers(&self.from), output::numbers(&self.to));
        vec![self.name(), self.kind.clone(), from, to, size(self.bytes), self.rule.clone(), self.reason.clone()]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

/// A move of the autopilot, and its progress if that is known.
#[derive(Serialize)]
struct Moving<'a>(&'a AutopilotStep, Option<&'a MoveDescription>);

impl Row for Moving<'_> {
    const HEADINGS: &'static [&'static str] = &["PARTITION", "FROM", "TO", "DONE", "OF", "RULE", "REASON"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let Moving(step, progress) = self;
        vec![
            self.name(),
            output::numbers(&step.from),
            output::numbers(&step.to),
            size(progress.map(|it| it.bytes_done)),
            size(progress.map(|it| it.bytes_total).or(step.bytes)),
            step.rule.clone(),
            step.reason.clone(),
        ]
    }

    fn name(&self) -> String {
        self.0.name()
    }
}

impl Row for AutopilotAction {
    const HEADINGS: &'static [&'static str] =
        &["TIME", "RESULT", "PARTITION", "STEP", "FROM", "TO", "SIZE", "RULE", "REASON"];
    const NARROW: usize = 9;

    fn cells(&self) -> Vec<String> {
        let mut cells = vec![moment::rfc3339(self.at_ms), self.outcome.clone()];
        cells.extend(self.step.cells());
        if let (Some(error), Some(reason)) = (&self.error, cells.last_mut()) {
            *reason = format!("{reason}; FAILED: {error}");
        }
        cells
    }

    fn name(&self) -> String {
        self.step.name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_that_is_cut_says_so() {
        let steps = vec![AutopilotStep::default(); 12];
        let title = |rows, total, wide| Some(section("advice", rows, total, wide)?.lines().next()?.to_owned());
        assert_eq!(title(&steps[..0], 0, false), None);
        assert_eq!(title(&steps[..3], 3, false).as_deref(), Some("advice (3):"));
        assert_eq!(title(&steps[..], 12, false).as_deref(), Some("advice (10 of 12; -o wide lists more):"));
        assert_eq!(title(&steps[..], 2000, true).as_deref(), Some("advice (12 of 2000):"));
    }
}
