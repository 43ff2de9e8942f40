//! `flowstone cluster health`: shows whether the cluster is healthy or a broker can be stopped, and the causes if not.

use crate::command_line::args::Common;
use crate::commands::archive;
use crate::connect::{connect, connect_lazy, wrong_port};
use crate::failure::{Exit, Failure, Outcome, chain, exit_of};
use crate::output::status::LongWait;
use crate::output::stdio::say;
use crate::output::{self, Format, Row, Shown};
use crate::values::moment;
use clap::Args;
use flowstone_client::{
    Admin, BrokerHealth, BrokerState, ClusterHealth, ErrorCode, HealthNote, PartitionHealth, PartitionProblem,
    StopCheck,
};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Interval at which `--watch` polls the cluster's health.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// Interval at which `--wait` polls the cluster's health.
const WAIT_EVERY: Duration = Duration::from_millis(500);

#[derive(Args, Debug)]
#[command(after_help = "\
Exit codes: 0 healthy, 1 not healthy, 4 no broker answers. Moves, notes, and problems with backups and mirrors are shown
but do not make a cluster unhealthy. `flowstone archive status` fails for those with backups. With --without, 0 means
that the broker can be stopped, whether or not the cluster is healthy. Otherwise --wait also waits for all moves but the
autopilot's, and exits with 1 if some are left.

Examples:
  flowstone cluster health                # the causes, one line each, with what to do
  flowstone cluster health -o wide        # also lists every affected partition
  flowstone cluster health --wait 10m && flowstone broker-admin drain 3 --yes
  flowstone cluster health --without 2 --wait 10m    # before broker 2 is restarted
  flowstone cluster health -o json | jq -r '.causes[].what'")]
pub(crate) struct HealthArgs {
    /// Check every second until Ctrl-C, and print changes; the exit code is that of the last check
    #[arg(long)]
    watch: bool,

    /// Wait until the cluster is healthy or the broker can be stopped, for 5 minutes or the given time: 30s, 10m, 1h
    #[arg(long, value_name = "SPAN", num_args = 0..=1, default_missing_value = "5m", value_parser = moment::parse_span,
          conflicts_with = "watch")]
    wait: Option<Duration>,

    /// Ask whether this broker can be stopped now without stopping writes
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
    without: Option<i32>,

    /// With --without: accept that partitions with one or two replicas stop, as they do with any of their brokers
    #[arg(long, requires = "without")]
    allow_downtime: bool,
}

impl HealthArgs {
    async fn ask(&self, admin: &Admin) -> flowstone_client::Result<ClusterHealth> {
        match self.without {
            Some(broker) => admin.cluster_health_without(broker).await,
            None => admin.cluster_health().await,
        }
    }

    /// Asks for the health, and for the moves if only they can keep `--wait` waiting.
    async fn look(&self, admin: &Admin) -> flowstone_client::Result<Look> {
        let health = self.ask(admin).await?;
        let moves_decide = self.without.is_none() && health.is_healthy();
        let unfinished = if moves_decide { unfinished_order(admin, &health).await? } else { None };
        Ok(Look { health, unfinished })
    }

    /// Returns the reasons against stopping the broker that the user has not accepted.
    fn obstacles<'a>(&self, check: &'a StopCheck) -> Vec<&'a HealthNote> {
        check.reasons.iter().filter(|reason| !(self.allow_downtime && is_lasting(reason))).collect()
    }

    /// Returns why the answer is no, in one line; `None` if it is yes.
    fn objection(&self, health: &ClusterHealth) -> Option<String> {
        let Some(check) = &health.without else { return (!health.is_healthy()).then(|| reason(health)) };
        if check.can_stop || (self.allow_downtime && check.can_stop_with_downtime) {
            return None;
        }
        let reasons: Vec<&str> = self.obstacles(check).iter().map(|reason| reason.what.as_str()).collect();
        Some(reasons.join("; "))
    }

    /// Returns the outcome that sets the exit code: a failure if the answer is no.
    fn verdict(&self, health: &ClusterHealth) -> Outcome {
        let Some(why) = self.objection(health) else { return Ok(()) };
        Err(Failure::failed(match self.without {
            Some(broker) => format!("broker {broker} cannot be stopped now: {why}"),
            None => format!("the cluster is not healthy: {why}"),
        }))
    }

    /// Returns whether asking again cannot mend this error.
    fn is_final(&self, error: &flowstone_client::Error) -> bool {
        let is_unanswerable = matches!(error.code(), ErrorCode::InvalidRequest | ErrorCode::Unsupported);
        exit_of(error) == Exit::Denied || (self.without.is_some() && is_unanswerable)
    }
}

/// What one poll of `--wait` has found.
struct Look {
    health: ClusterHealth,
    /// What is left of the ordered moves, in one line.
    unfinished: Option<String>,
}

/// Describes what is left of the moves that somebody has ordered, whose next step may be to stop their source.
async fn unfinished_order(admin: &Admin, health: &ClusterHealth) -> flowstone_client::Result<Option<String>> {
    let mut moves = if health.moving.unwrap_or(0) > 0 { admin.list_moves().await? } else { Vec::new() };
    moves.retain(|moving| moving.autopilot_rule.is_none());
    if let Some(first) = moves.first() {
        let others = if moves.len() > 1 { format!(", and {} more", moves.len() - 1) } else { String::new() };
        return Ok(Some(format!("{}/{} is still being moved ({}){others}", first.topic, first.partition, first.state)));
    }
    // A drain begins its moves a few at a time, so there are moments without any.
    let draining = health.brokers.iter().find(|broker| broker.draining && broker.replicas > 0);
    Ok(draining.map(|broker| format!("broker {} is still being drained", broker.id)))
}

/// Returns whether waiting does not end this reason against stopping a broker.
fn is_lasting(reason: &HealthNote) -> bool {
    reason.kind == "few_replicas"
}

pub(super) async fn run(args: &HealthArgs, common: &Common) -> Outcome {
    if let Some(patience) = args.wait {
        // Do not require a connection yet, so that the command can wait for a cluster that is still starting.
        let client = connect_lazy(common)?;
        return wrong_port::watch(common, wait(args, &client.admin(), patience, common.output)).await;
    }
    let client = connect(common).await?;
    if args.watch {
        return watch(args, &client.admin(), common.output).await;
    }
    let health = args.ask(&client.admin()).await?;
    output::print(common.output, &health)?;
    args.verdict(&health)
}

impl Row for BrokerHealth {
    const HEADINGS: &'static [&'static str] = &[
        "BROKER",
        "STATE",
        "ADDRESS",
        "REPLICAS",
        "LEADERS",
        "DISK-FREE",
        "RACK",
        "PEER-ADDRESS",
        "VERSION",
        "DISK-TOTAL",
        "SILENT",
        "DETAIL",
    ];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let state = match self.state {
            BrokerState::Alive => "alive",
            _ => "dead",
        };
        let unreachable = if self.unreachable { ",unreachable" } else { "" };
        let draining = if self.draining { ",draining" } else { "" };
        let degraded = if self.degraded { ",degraded" } else { "" };
        let maintenance = if self.maintenance_until_ms.is_some() { ",maintenance" } else { "" };
        let rack = if self.rack.is_empty() { "-" } else { &self.rack };
        // A total of 0 does not mean a full disk. It means that the broker has not reported its disk to this
        // controller, because it was dead when the controller took over.
        let disk = |bytes| if self.disk_total_bytes > 0 { output::bytes(bytes) } else { "-".to_owned() };
        vec![
            self.id.to_string(),
            format!("{state}{unreachable}{draining}{degraded}{maintenance}"),
            self.address.clone(),
            self.replicas.to_string(),
            self.leaders.to_string(),
            disk(self.disk_free_bytes),
            rack.to_owned(),
            self.peer_address.clone(),
            self.version.clone(),
            disk(self.disk_total_bytes),
            self.silent_ms.map_or_else(|| "never heard of".to_owned(), moment::span),
            if self.detail.is_empty() { "-".to_owned() } else { self.detail.clone() },
        ]
    }

    fn name(&self) -> String {
        self.id.to_string()
    }
}

impl Row for PartitionHealth {
    const HEADINGS: &'static [&'static str] =
        &["TOPIC", "PARTITION", "PROBLEM", "LEADER", "REPLICAS", "IN-SYNC", "DETAIL"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            match self.problem {
                PartitionProblem::Leaderless => "leaderless",
                _ => "under-replicated",
            }
            .to_owned(),
            output::or_none(self.leader),
            output::numbers(&self.replicas),
            output::numbers(&self.in_sync),
            self.detail.clone(),
        ]
    }

    fn name(&self) -> String {
        format!("{}/{}", self.topic, self.partition)
    }
}

/// Partitions that have the same problem for the same reason.
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct ProblemGroup<'a>(Vec<&'a PartitionHealth>);

impl ProblemGroup<'_> {
    /// Groups the partitions that have the same health problem with the same detail text. The groups are ordered by
    /// their first appearance in `partitions`.
    fn of(partitions: &[PartitionHealth]) -> Vec<ProblemGroup<'_>> {
        let mut groups: Vec<ProblemGroup<'_>> = Vec::new();
        for partition in partitions {
            let is_alike = |of: &PartitionHealth| (of.problem, &of.detail) == (partition.problem, &partition.detail);
            match groups.iter_mut().find(|group| is_alike(group.0[0])) {
                Some(group) => group.0.push(partition),
                None => groups.push(ProblemGroup(vec![partition])),
            }
        }
        groups
    }
}

impl Row for ProblemGroup<'_> {
    const HEADINGS: &'static [&'static str] = PartitionHealth::HEADINGS;
    const NARROW: usize = PartitionHealth::NARROW;

    /// Returns one table row for this group of partitions with the same health problem. For several partitions, the
    /// partition column shows their number, and the topic column shows the number of topics if there are several. Any
    /// other column shows `-` if the partitions have different values in it.
    fn cells(&self) -> Vec<String> {
        let [first, others @ ..] = &self.0[..] else { return Vec::new() };
        let mut cells = first.cells();
        if others.is_empty() {
            return cells;
        }
        let topics: BTreeSet<&str> = self.0.iter().map(|partition| partition.topic.as_str()).collect();
        if topics.len() > 1 {
            cells[0] = format!("({} topics)", topics.len());
        }
        cells[1] = format!("({})", self.0.len());
        let rows: Vec<Vec<String>> = others.iter().map(|partition| partition.cells()).collect();
        for (column, cell) in cells.iter_mut().enumerate().skip(2) {
            if rows.iter().any(|row| row[column] != *cell) {
                "-".clone_into(cell);
            }
        }
        cells
    }

    fn name(&self) -> String {
        self.0.iter().map(|partition| Row::name(*partition)).collect::<Vec<_>>().join("\n")
    }
}

impl Shown for ClusterHealth {
    fn table(&self, wide: bool) -> String {
        let mut pairs = vec![
            ("healthy", if self.is_healthy() { "yes" } else { "no" }.to_owned()),
            ("controller", output::or_none(self.controller)),
            ("brokers", count_brokers(&self.brokers)),
            ("partitions", self.partitions_total.to_string()),
            ("under-replicated", self.under_replicated.to_string()),
            ("leaderless", self.leaderless.to_string()),
        ];
        pairs.extend(self.moving.map(|moving| ("moving", moving.to_string())));
        let checked = self.checked_age_ms.map(|age| format!("{} ago", moment::span(age)));
        pairs.push(("checked", checked.unwrap_or_else(|| "unknown".to_owned())));
        pairs.extend(self.archive.iter().flat_map(archive::view::headline));
        pairs.extend(self.without.iter().map(|check| ("can stop", stop_answer(check))));
        let mut text = format!("{}\n{}", output::pairs(pairs), output::table_of(&self.brokers, wide));
        // Leave out details that are shown elsewhere: the wide table has a column for them, and a cause has more
        // detail.
        let has_cause = |id: i32| self.causes.iter().any(|cause| cause.broker == Some(id));
        let ailing = self.brokers.iter().filter(|broker| !wide && !broker.detail.is_empty() && !has_cause(broker.id));
        let ailing = ailing.map(|broker| format!("broker {}: {}\n", broker.id, broker.detail));
        let causes = self.causes.iter().chain(&self.mirror_problems);
        let causes = causes.map(|cause| format!("{}: {}\n", concerning(&cause.what, cause.partitions), cause.remedy));
        let reasons = self.without.iter().flat_map(|check| {
            check.reasons.iter().map(move |reason| noted(&format!("without broker {}", check.broker), reason, wide))
        });
        let notes = self.notes.iter().map(|note| noted("note", note, wide));
        let archive = self.archive.iter().map(archive::view::problems);
        let lines: String = causes.chain(ailing).chain(archive).chain(reasons).chain(notes).collect();
        if !lines.is_empty() {
            text.push('\n');
            text.push_str(&lines);
        }
        if !self.partitions.is_empty() {
            text.push('\n');
            text.push_str(&match wide {
                true => output::table_of(&self.partitions, wide),
                false => output::table_of(&ProblemGroup::of(&self.partitions), wide),
            });
        }
        text
    }

    fn name(&self) -> String {
        self.partitions.iter().map(Row::name).collect::<Vec<_>>().join("\n")
    }
}

/// Counts as alive only the brokers that have answered.
fn count_brokers(brokers: &[BrokerHealth]) -> String {
    let alive = brokers.iter().filter(|broker| broker.state == BrokerState::Alive && !broker.unreachable).count();
    match brokers.iter().filter(|broker| broker.unreachable).count() {
        0 => format!("{alive} of {} alive", brokers.len()),
        unreachable => format!("{alive} of {} alive, {unreachable} unreachable", brokers.len()),
    }
}

fn stop_answer(check: &StopCheck) -> String {
    let answer = match (check.can_stop, check.can_stop_with_downtime) {
        (true, _) => "yes",
        (false, true) => "only with downtime",
        (false, false) => "no",
    };
    format!("broker {}: {answer}", check.broker)
}

/// Returns the line of a note. With `wide`, a line for each topic follows, with all its partitions in the note.
fn noted(label: &str, note: &HealthNote, wide: bool) -> String {
    let topics = note.topics.iter().filter(|_| wide);
    let topics = topics.map(|topic| format!("  {}/{}\n", topic.topic, output::numbers(&topic.partitions)));
    std::iter::once(format!("{label}: {}: {}\n", note.what, note.remedy)).chain(topics).collect()
}

/// Appends the number of affected partitions to the problem description `what`.
fn concerning(what: &str, partitions: i32) -> String {
    match partitions {
        0 => what.to_owned(),
        1 => format!("{what} (1 partition)"),
        partitions => format!("{what} ({partitions} partitions)"),
    }
}

/// Returns the reason why the cluster is not healthy, in one line.
fn reason(health: &ClusterHealth) -> String {
    let Some(first) = health.causes.first() else {
        let (lacking, leaderless) = (health.under_replicated, health.leaderless);
        return format!("{lacking} partitions are under-replicated and {leaderless} without a leader");
    };
    let mut reason = concerning(&first.what, first.partitions);
    match health.causes.len() - 1 {
        0 => {}
        1 => reason.push_str(", and one more cause"),
        others => reason.push_str(&format!(", and {others} more causes")),
    }
    if health.leaderless > 0 {
        reason.push_str(&format!("; {} without a leader", health.leaderless));
    }
    reason
}

/// Polls until the answer is yes or the timeout `patience` expires. Shows the remaining problems while waiting.
async fn wait(args: &HealthArgs, admin: &Admin, patience: Duration, format: Format) -> Outcome {
    let began = Instant::now();
    let mut waiting = LongWait::new();
    let awaited =
        args.without.map_or_else(|| "a healthy cluster".to_owned(), |id| format!("a majority without broker {id}"));
    let mut last = None;
    let Look { health, unfinished } = loop {
        // One request may take as long as `--timeout`, but no longer than the rest of `patience`.
        let left = patience.saturating_sub(began.elapsed());
        let looked = tokio::time::timeout(left.max(WAIT_EVERY), args.look(admin)).await;
        let is_over = began.elapsed() >= patience;
        match looked {
            Ok(Ok(look)) => {
                let is_hopeless = look.health.without.iter().flat_map(|check| args.obstacles(check)).any(is_lasting);
                let objection = args.objection(&look.health).map(|why| format!("{awaited}: {why}"));
                let moves = look.unfinished.as_ref().map(|what| format!("moves to end: {what}"));
                match objection.or(moves).filter(|_| !is_over && !is_hopeless) {
                    Some(line) => waiting.show(&line),
                    None => break look,
                }
                last = Some(look);
            }
            Ok(Err(error)) if args.is_final(&error) => return Err(error.into()),
            Ok(Err(error)) if is_over => {
                return Err(Failure::new(exit_of(&error), format!("after {patience:?}: {}", chain(&error))));
            }
            Ok(Err(error)) => {
                waiting.show(&format!("{awaited}: {}", chain(&error)));
                last = None;
            }
            // The time may run out during any request. The answer to the one before it then counts.
            Err(_) => {
                let advice = "no broker knows whether the cluster is healthy; start the brokers that are down";
                break last.ok_or_else(|| Failure::new(Exit::Unreachable, format!("after {patience:?}: {advice}")))?;
            }
        }
        tokio::time::sleep(WAIT_EVERY).await;
    };
    drop(waiting);
    output::print(format, &health)?;
    if let Some(what) = unfinished {
        let advice = "see `flowstone partition list --moving`";
        return Err(Failure::failed(format!("after {patience:?}: the cluster is healthy, but {what}; {advice}")));
    }
    let is_over = began.elapsed() >= patience;
    args.verdict(&health)
        .map_err(|failure| if is_over { failure.context(format!("after {patience:?}")) } else { failure })
}

async fn watch(args: &HealthArgs, admin: &Admin, format: Format) -> Outcome {
    let mut last: Option<ClusterHealth> = None;
    loop {
        let looked = tokio::select! {
            looked = args.ask(admin) => looked,
            _ = tokio::signal::ctrl_c() => break,
        };
        match looked {
            Ok(health) => {
                if last.as_ref().is_none_or(|last| changed(last, &health)) {
                    output::print(format, &health)?;
                    if matches!(format, Format::Table | Format::Wide) {
                        output::print_line("")?;
                    }
                }
                last = Some(health);
            }
            Err(error) if args.is_final(&error) => return Err(error.into()),
            // Print the error and continue: the user may be watching because the cluster does not answer.
            Err(error) => say(format_args!("{error}")),
        }
        tokio::select! {
            () = tokio::time::sleep(WATCH_EVERY) => {}
            _ = tokio::signal::ctrl_c() => break,
        }
    }
    last.as_ref()
        .map_or_else(|| Err(Failure::failed("interrupted before the first answer")), |health| args.verdict(health))
}

/// Returns whether two health reports differ, ignoring free disk space, ages and uploads, which change all the time.
fn changed(last: &ClusterHealth, now: &ClusterHealth) -> bool {
    let steady = |health: &ClusterHealth| {
        let brokers = health.brokers.iter().map(|broker| {
            (broker.id, broker.state, broker.draining, broker.replicas, broker.leaders, broker.address.clone())
        });
        let partitions = health
            .partitions
            .iter()
            .map(|partition| (Row::name(partition), partition.problem, partition.leader, partition.in_sync.clone()));
        let remedies: Vec<String> = health.causes.iter().map(|cause| cause.remedy.clone()).collect();
        let causes = health.causes.iter().chain(&health.mirror_problems);
        let causes: Vec<_> = causes.map(|cause| (cause.what.clone(), cause.partitions)).collect();
        let archive = health.archive.as_ref().map(|archive| archive.problems.clone());
        let notes: Vec<_> = health.notes.iter().map(|note| (note.kind.clone(), note.broker, note.partitions)).collect();
        (
            (
                health.controller,
                health.partitions_total,
                health.moving,
                causes,
                remedies,
                archive,
                notes,
                health.without.clone(),
            ),
            brokers.collect::<Vec<_>>(),
            partitions.collect::<Vec<_>>(),
        )
    };
    steady(last) != steady(now)
}
