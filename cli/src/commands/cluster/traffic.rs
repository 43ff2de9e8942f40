//! `flowstone cluster traffic`: shows which bytes cross racks, and why.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::stdio::say;
use crate::output::usage::{check_has_all_brokers, chosen, warn_of_doubts};
use crate::output::{self, Shown, aligned, bytes, numbers, pairs, status};
use crate::values::moment;
use clap::Args;
use flowstone_client::usage::{RackBytes, RackTraffic, TopicRackTraffic};
use std::cmp::Reverse;
use std::time::Duration;

const HEADINGS: [&str; 6] = ["TOPIC", "CAUSE", "OTHER-RACK", "UNKNOWN-RACK", "SAME-RACK", "IN-PARCELS"];
const CAUSES: [&str; 4] = ["replication", "moves", "readers", "producers"];
/// The brokers refuse a longer window, but they would be asked only after the wait.
const WAIT_MAX: Duration = Duration::from_secs(90 * 24 * 3600);

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone cluster traffic
  flowstone cluster traffic --since 30d -o json
  flowstone cluster traffic --for 10s    # what happens now, as after a change of settings

It lists the topics that you may describe. Bytes are of unknown rack if the client or a broker names none.")]
pub(crate) struct TrafficArgs {
    /// How far to look back, up to 90d; the sums include all of the hour in which that time begins
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = moment::parse_span_with_unit)]
    since: Duration,
    /// Wait this long, and show only the traffic of that time
    #[arg(long = "for", value_name = "TIME", conflicts_with = "since", value_parser = moment::parse_span_with_unit)]
    duration: Option<Duration>,
}

pub(super) async fn run(args: &TrafficArgs, common: &Common) -> Outcome {
    if args.duration.is_some_and(|duration| duration > WAIT_MAX) {
        return Err(Failure::usage("`--for` can be 90 days at most"));
    }
    let admin = connect(common).await?.admin().accepting_partial_usage();
    let traffic = match args.duration {
        Some(duration) => status::during("measuring", admin.measure_rack_traffic(duration)).await?,
        None => admin.sum_rack_traffic(args.since).await?,
    };
    output::print(common.output, &traffic)?;
    warn_of_doubts(&traffic.coverage);
    if !traffic.rackless_brokers.is_empty() {
        let brokers = numbers(&traffic.rackless_brokers);
        say(format_args!("note: these brokers have no `node.rack`, so their bytes are of unknown rack: {brokers}"));
    }
    check_has_all_brokers(&traffic.coverage)
}

impl Shown for RackTraffic {
    fn table(&self, _wide: bool) -> String {
        let (from, to) = (moment::rfc3339(self.from_ms), moment::rfc3339(self.to_ms));
        let period = pairs([("period", format!("{from} to {to} ({})", moment::span(self.to_ms - self.from_ms)))]);
        let mut topics = Vec::from_iter(&self.topics);
        topics.sort_by_cached_key(|topic| Reverse(Sums::of(topic).may_cross()));

        let mut rows = vec![HEADINGS.map(str::to_owned).to_vec()];
        rows.extend(topics.iter().flat_map(|topic| Sums::of(topic).rows(name_of(topic))));
        if topics.len() > 1 {
            rows.extend(topics.iter().map(|topic| Sums::of(topic)).fold(Sums::default(), Sums::plus).rows("(all)"));
        }
        let mut direct = vec![["TOPIC", "DIRECTLY", "REASON", "WHY"].map(str::to_owned).to_vec()];
        for topic in topics {
            direct.extend(topic.direct.iter().map(|it| {
                vec![name_of(topic).to_owned(), bytes(it.bytes), chosen(&it.reason), it.explanation.clone()]
            }));
        }
        let direct = if direct.len() > 1 { format!("\n{}", aligned(&direct)) } else { String::new() };
        format!("{period}\n{}{direct}", aligned(&rows))
    }

    fn name(&self) -> String {
        Vec::from_iter(self.topics.iter().filter_map(|topic| topic.topic.as_deref())).join("\n")
    }
}

fn name_of(topic: &TopicRackTraffic) -> &str {
    topic.topic.as_deref().unwrap_or("(deleted)")
}

/// The last four columns of the table, for each of the [`CAUSES`].
#[derive(Clone, Copy, Default)]
struct Sums([[u64; 4]; 4]);

impl Sums {
    fn of(topic: &TopicRackTraffic) -> Self {
        let row = |it: RackBytes, parcels| [it.other_rack_bytes, it.unknown_rack_bytes, it.same_rack_bytes, parcels];
        let replication = row(topic.replication, topic.parcel_bytes);
        Self([replication, row(topic.moves, 0), row(topic.readers, 0), row(topic.producers, 0)])
    }

    fn plus(mut self, other: Self) -> Self {
        self.0.as_flattened_mut().iter_mut().zip(other.0.as_flattened()).for_each(|(sum, more)| *sum += more);
        self
    }

    fn may_cross(self) -> u64 {
        self.0.iter().map(|[other, unknown, ..]| other + unknown).sum()
    }

    /// Returns a row for each cause that has bytes.
    fn rows(self, topic: &str) -> Vec<Vec<String>> {
        let row = |(cause, [other, unknown, same, parcels]): (&str, [u64; 4])| {
            // Any of the unknown bytes may belong into these columns, so they must not say that they have none.
            let known = |count| if count == 0 && unknown > 0 { "unknown".to_owned() } else { bytes(count) };
            let if_any = |count| if count == 0 { "-".to_owned() } else { bytes(count) };
            vec![topic.to_owned(), cause.to_owned(), known(other), if_any(unknown), known(same), if_any(parcels)]
        };
        CAUSES.into_iter().zip(self.0).filter(|(_, sums)| *sums != [0; 4]).map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_bytes_are_never_shown_as_none_across_racks() {
        let rows = Sums([[0, 0, 1, 2], [0; 4], [3, 4, 0, 0], [0, 5, 0, 0]]).rows("t");
        let expected =
            ["t|replication|0 B|-|1 B|2 B", "t|readers|3 B|4 B|unknown|-", "t|producers|unknown|5 B|unknown|-"];
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.join("|"))), expected);
    }
}
