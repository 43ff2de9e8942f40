//! Writes the metrics of a process as text for Prometheus. A figure that is not known has no series.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::board::{Board, TaskState, TaskStatus};
use crate::counters::Label;
use crate::locked;
use crate::plan::Plan;

/// Age above which a lag of 0 counts as not known. A worker asks for the ends each second, unless a step blocks it. Any
/// other lag stays, so that an alert does not end while the task is stuck.
const NO_LAG_AGE_MAX: Duration = Duration::from_secs(5);

/// A task's status, and how long ago the brokers have told the ends of its partitions.
type Figures = (TaskStatus, Option<Duration>);

type Gauges = Family<Label, Gauge<f64, AtomicU64>>;

pub(super) fn text(board: &Board) -> String {
    let tasks =
        locked(&board.posts).values().map(|it| (it.status.clone(), it.ends_at.map(|at| at.elapsed()))).collect();
    text_of(&board.layout.plan, tasks)
}

fn text_of(plan: &Plan, tasks: Vec<Figures>) -> String {
    let app = [("app".into(), plan.name.clone().into())];
    let mut registry = Registry::with_prefix_and_labels("flowstone_streams", app.into_iter());
    register_tasks(&mut registry, tasks);
    register_counters(&mut registry, plan);
    let mut text = String::new();
    encode(&mut text, &registry).expect("text can be written to memory");
    text
}

fn register_tasks(registry: &mut Registry, tasks: Vec<Figures>) {
    let mut gauges = |name: &str, help: &str| {
        let gauges = Gauges::default();
        registry.register(name, help, gauges.clone());
        gauges
    };
    let by_state = gauges("tasks", "Tasks of this process, by their state");
    let input_lag = gauges("lag", "Offsets of a running task's inputs that it has not processed");
    let restore_lag =
        gauges("restore_lag", "Offsets of the changelogs that a restoring task or a standby has not read");
    let lag_age = gauges("lag_age_seconds", "Time since the brokers have told the ends of a task's partitions");
    let times = gauges("time_seconds", "The earliest time of a task's inputs, since 1970");
    let sizes = gauges("state_bytes", "About how much space a task's local state takes");
    let states =
        [(TaskState::Restoring, "restoring"), (TaskState::Running, "running"), (TaskState::Standby, "standby")];
    for (state, name) in states {
        let count = tasks.iter().filter(|(status, _)| status.state == state).count();
        by_state.get_or_create(&[("state", name.to_owned())]).set(count as f64);
    }
    for (TaskStatus { task, state, lag, time, state_bytes, .. }, age) in tasks {
        let lag = lag.filter(|lag| *lag > 0 || age.is_some_and(|age| age <= NO_LAG_AGE_MAX));
        let figures = [
            (if state == TaskState::Running { &input_lag } else { &restore_lag }, lag.map(|lag| lag as f64)),
            (&lag_age, age.map(|age| age.as_secs_f64())),
            (&times, time.map(|time| time.0 as f64 / 1000.0)),
            (&sizes, Some(state_bytes as f64)),
        ];
        for (gauges, figure) in figures {
            if let Some(figure) = figure {
                gauges.get_or_create(&[("task", task.clone())]).set(figure);
            }
        }
    }
}

fn register_counters(registry: &mut Registry, Plan { counters, sinks, .. }: &Plan) {
    let plain = [
        ("late_records", "Records that came too late", &counters.late),
        ("dead_letters", "Records that were written to the dead letters", &counters.dead_letters),
        ("corrections", "Records in outputs that correct or withdraw a result", &counters.corrections),
        ("commits", "Commits that are done", &counters.commits),
        ("failed_commits", "Commits that have failed, or whose outcome is unknown", &counters.failed_commits),
    ];
    for (name, help, counter) in plain {
        registry.register(name, help, counter.clone());
    }
    registry.register("commit_seconds", "Duration of commits, also of failed ones", counters.commit_seconds.clone());
    // A sink that has never failed has a series too.
    sinks.iter().for_each(|(sink, _)| drop(counters.failures_of(sink)));
    registry.register("sink_failures", "Calls of a sink that have failed", counters.sink_failures.clone());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timestamp::Timestamp;

    #[test]
    fn unknown_or_outdated_figures_have_no_series() {
        let task = |name: &str, state, lag, time: Option<i64>, age: Option<u64>| {
            let (task, time) = (name.to_owned(), time.map(Timestamp));
            (TaskStatus { task, state, lag, time, state_bytes: 9, late_records: 0 }, age.map(Duration::from_secs))
        };
        let tasks = vec![
            task("behind", TaskState::Running, Some(7), Some(1500), Some(60)),
            task("blocked", TaskState::Running, Some(0), None, Some(31)),
            task("done", TaskState::Running, Some(0), None, Some(1)),
            task("copy", TaskState::Standby, Some(3), None, Some(2)),
            task("unasked", TaskState::Restoring, None, None, None),
        ];
        let text = text_of(&Plan { name: "shop".to_owned(), ..Plan::default() }, tasks);
        let series = |name: &str| {
            let start = format!("flowstone_streams_{name}{{app=\"shop\",");
            let mut found: Vec<_> = text.lines().filter_map(|line| line.strip_prefix(&start)).collect();
            found.sort_unstable();
            found.join(", ").replace(['"', '}'], "")
        };
        assert_eq!(series("lag"), "task=behind 7.0, task=done 0.0", "{text}");
        assert_eq!(series("restore_lag"), "task=copy 3.0");
        assert_eq!(series("lag_age_seconds"), "task=behind 60.0, task=blocked 31.0, task=copy 2.0, task=done 1.0");
        assert_eq!(series("time_seconds"), "task=behind 1.5");
        assert_eq!(series("tasks"), "state=restoring 1.0, state=running 3.0, state=standby 1.0");
    }
}
