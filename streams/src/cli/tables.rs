//! The result of each command as tables for people.

use std::fmt::Display;

use flowstone_basics::text::printable;

use super::output::{aligned, bytes, time};
use crate::admin::describe::{Description, Store};
use crate::admin::lag::{InputLag, Lag, Progress};
use crate::admin::list::Summary;
use crate::admin::reset::Reset;
use crate::admin::resume::Resumed;
use crate::admin::verify::{LocalCopy, Verdict};

/// Makes a row of values that can be displayed.
macro_rules! row {
    ($($cell:expr),+ $(,)?) => { [$($cell.to_string()),+] };
}

pub(crate) fn list(apps: &[Summary]) -> String {
    let rows = apps.iter().map(|it| row![it.app, it.members, it.lag, it.sink_lag]);
    aligned(std::iter::once(row!["APP", "MEMBERS", "LAG", "SINK-LAG"]).chain(rows))
}

pub(crate) fn describe(app: &Description) -> String {
    let head = aligned([
        row!["app:", app.app],
        row!["members:", app.members.len()],
        row!["outputs:", joined(&app.outputs)],
        row!["late records:", app.late_records],
        row!["corrections:", if app.corrects { "yes" } else { "not before its next start" }],
    ]);
    let inputs = table(["INPUT", "KIND", "PARTITIONS", "TIMED"], &app.inputs, |it| {
        let (kind, timed) = (if it.is_shuffle { "shuffle" } else { "source" }, if it.is_timed { "yes" } else { "no" });
        row![it.topic, kind, it.partitions, timed]
    });
    let stores = |heading: &str, stores: &[Store]| {
        table([heading, "KEY", "PARTITIONS", "CHANGELOG-SIZE", "KIND"], stores, |it| {
            row![it.name, it.key_type, it.partitions, or_dash(it.changelog_bytes.map(bytes)), it.kind]
        })
    };
    let mut unused = stores("UNUSED-STORE", &app.unused_stores);
    for store in &app.unused_stores {
        let (name, topic) = (&store.name, &store.changelog);
        unused += &sentence(&format!("Once no version needs `{name}` again: flowstone topic delete {topic}"));
    }
    let sinks =
        table(["SINK", "TOPIC", "GROUP", "MEMBERS"], &app.sinks, |it| row![it.name, it.topic, it.group, it.members]);
    let members = table(["INSTANCE", "CLIENT", "HOST", "TASK-NUMBERS", "STANDBY-NUMBERS"], &app.members, |it| {
        let client = Some(&it.client_id).filter(|id| !id.is_empty());
        row![it.instance_id, or_dash(client), it.host, joined(&it.tasks), joined(&it.standby_tasks)]
    });
    let hot_keys = table(["TOPIC", "PARTITION", "SHARE", "HOT-KEY"], &app.hot_keys, |it| {
        row![it.topic, it.partition, format!("{}%", it.percent), it.key]
    });
    sections([head, inputs, stores("STORE", &app.stores), unused, sinks, members, hot_keys])
}

pub(crate) fn lag(lag: &Lag) -> String {
    let inputs = table(["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "TIME"], &lag.inputs, |input| {
        let it = &input.progress;
        row![it.topic, it.partition, or_dash(it.committed), it.end, it.lag, or_dash(input.firm_time.map(time))]
    });
    let sinks = table(["SINK", "TOPIC", "PARTITION", "COMMITTED", "END", "LAG"], &lag.sinks, |sink| {
        let it = &sink.progress;
        row![sink.sink, it.topic, it.partition, or_dash(it.committed), it.end, it.lag]
    });
    let waits = lag.windows_wait_for.iter().filter(|input| !input.is_quiet()).map(awaited);
    let remarks = waits.chain(lag.state_kept_for.iter().map(quiet));
    sections([inputs, sinks, remarks.collect()])
}

fn quiet(input: &InputLag) -> String {
    let Progress { topic, partition, .. } = &input.progress;
    let since = input.firm_time.map_or_else(|| "All state".to_owned(), |at| format!("State from {} on", time(at)));
    sentence(&format!(
        "Partition {partition} of `{topic}` is quiet. {since} is kept for corrections by its records, for up to the app's \
         `correct_for`."
    ))
}

fn awaited(input: &InputLag) -> String {
    let Progress { topic, partition, lag, .. } = &input.progress;
    let shown = input.time.map_or_else(|| "has shown no time yet".to_owned(), |at| format!("is at {}", time(at)));
    let then = if *lag == 0 { " Its time moves on with its next record, or once it is quiet." } else { "" };
    sentence(&format!(
        "Windows wait for partition {partition} of `{topic}`, which {shown} and has a lag of {lag}.{then}"
    ))
}

pub(crate) fn verify(copies: &[LocalCopy]) -> String {
    let headings = ["STORE", "PARTITION", "POSITION", "EQUAL", "DIFFERENT", "UNCHECKED", "RESULT"];
    let counts = table(headings, copies, |it| {
        let result = match it.result {
            Verdict::Equal => "equal",
            Verdict::Different => "different",
            Verdict::Ahead => "ahead of its changelog",
            Verdict::Outdated => "outdated; the app restores it",
            Verdict::Empty => "empty",
        };
        row![it.store, it.partition, or_dash(it.position), it.equal, it.different, it.unchecked, result]
    });
    let mut examples = String::new();
    for copy in copies {
        for example in &copy.examples {
            examples += &sentence(&format!("Partition {} of `{}`: {example}", copy.partition, copy.store));
        }
    }
    sections([counts, examples])
}

pub(crate) fn reset(reset: &Reset) -> String {
    let would = if reset.dry_run { "would be " } else { "" };
    table(["KIND", "NAME", "RESULT"], &reset.steps, |it| row![it.kind, it.name, format!("{would}{}", it.result)])
}

pub(crate) fn resume(resumed: &Resumed) -> String {
    let positions = table(["TOPIC", "PARTITION", "STATE", "GROUP", "TO", "REASON"], &resumed.positions, |it| {
        row![it.topic, it.partition, or_dash(it.state), or_dash(it.group), it.to, it.reason]
    });
    let stores = table(["STORE", "PARTITION", "COMMITS-EXPECTED", "COMMITS-FOUND"], &resumed.stores, |it| {
        row![it.store, it.partition, it.commits_expected, it.commits_found]
    });
    let gap =
        |name| sentence(&format!("Store `{name}` may go on without the records that a version without it has read."));
    sections([positions, stores, resumed.gaps.iter().map(gap).collect()])
}

/// Returns nothing if there are no items.
fn table<T, const N: usize>(headings: [&str; N], items: &[T], row: impl Fn(&T) -> [String; N]) -> String {
    match items {
        [] => String::new(),
        _ => aligned(std::iter::once(headings.map(str::to_owned)).chain(items.iter().map(row))),
    }
}

/// Puts an empty line between the parts that are not empty.
fn sections(parts: impl IntoIterator<Item = String>) -> String {
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
}

fn sentence(text: &str) -> String {
    printable(text) + "\n"
}

fn or_dash(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn joined<T: Display>(items: &[T]) -> String {
    if items.is_empty() { "-".to_owned() } else { items.iter().map(T::to_string).collect::<Vec<_>>().join(",") }
}
