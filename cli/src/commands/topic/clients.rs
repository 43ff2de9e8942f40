//! Shows who uses a topic, and which topics nobody uses.

use crate::failure::{Exit, Failure, Outcome};
use crate::output::stdio::say;
use crate::output::usage::{ago, chosen, user, warn_of_doubts};
use crate::output::{self, Format, Shown, aligned, bytes};
use crate::values::moment;
use crate::values::topics::Topics;
use clap::Args;
use flowstone_client::Admin;
use flowstone_client::usage::{Coverage, TopicClient, TopicClients, TopicUse, Verdict};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time for which a deletion names clients.
const RECENT: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Maximum number of clients that a deletion names for one topic.
const NAMED_MAX: usize = 10;
/// Time for which a deletion that asks nobody waits for the names of clients.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Maximum number of topics in one request.
const ASKED_MAX: usize = 1_000;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone topic clients orders
  flowstone topic clients orders --since 90d -o wide

It needs `alter` on the topic. A reader or worker that waits for records counts as using the topic.")]
pub(crate) struct ClientsArgs {
    /// Name of the topic
    #[arg(value_name = "TOPIC")]
    name: String,
    /// How far to look back, up to 90d
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = moment::parse_span_with_unit)]
    since: Duration,
}

impl Shown for TopicClients {
    fn table(&self, wide: bool) -> String {
        let columns = if wide { 7 } else { 6 };
        let headings = ["USER", "CLIENT-ID", "DOES", "QUEUE", "LAST", "BYTES-24H", "BYTES"].map(str::to_owned);
        let clients = self.clients.iter().map(|client| {
            [
                user(&client.principal),
                chosen(&client.client_id),
                client.activity.as_str().to_owned(),
                chosen(client.queue.as_deref().unwrap_or_default()),
                ago(client.last_ms, self.coverage.to_ms),
                bytes(client.day_bytes),
                bytes(client.bytes),
            ]
        });
        let clients =
            aligned(&Vec::from_iter([headings].into_iter().chain(clients).map(|row| row[..columns].to_vec())));
        if self.groups.is_empty() {
            return clients;
        }
        let lag = |lag: Option<u64>| lag.map_or_else(|| "unknown".to_owned(), |lag| lag.to_string());
        let mut groups = vec![vec!["GROUP".to_owned(), "LAG".to_owned()]];
        groups.extend(self.groups.iter().map(|group| vec![chosen(&group.group), lag(group.lag)]));
        format!("{clients}\n{}", aligned(&groups))
    }

    fn name(&self) -> String {
        let users: BTreeSet<String> = self.clients.iter().map(|client| user(&client.principal)).collect();
        Vec::from_iter(users).join("\n")
    }
}

pub(super) async fn list(admin: &Admin, args: &ClientsArgs, format: Format) -> Outcome {
    let listed = admin.accepting_partial_usage().list_topic_clients(&[args.name.as_str()], args.since).await?;
    output::print(format, &listed)?;
    warn_of_doubts(&listed.coverage);
    let lacking = [&listed.coverage.silent_brokers[..], &listed.coverage.old_brokers[..]].concat();
    if !lacking.is_empty() {
        let lacking = output::numbers(&lacking);
        let why = format!("it lacks the clients of broker(s) {lacking}; start or decommission them");
        return Err(Failure::failed(why).context("the list is incomplete"));
    }
    Ok(())
}

/// Output of `topic list --unused`. The lists are apart, so that no script takes an unknown topic for an unused one.
#[derive(Debug, Serialize)]
struct Unused {
    unused: Vec<TopicUse>,
    unknown: Vec<TopicUse>,
    coverage: Coverage,
}

impl Shown for Unused {
    fn table(&self, _wide: bool) -> String {
        let mut rows = vec![["NAME", "USE", "KNOWN-SINCE"].map(str::to_owned).to_vec()];
        for (topics, verdict) in [(&self.unused, "unused"), (&self.unknown, "unknown")] {
            let row = |it: &TopicUse| vec![it.topic.clone(), verdict.to_owned(), moment::rfc3339(it.known_since_ms)];
            rows.extend(topics.iter().map(row));
        }
        aligned(&rows)
    }

    fn name(&self) -> String {
        Vec::from_iter(self.unused.iter().map(|topic| topic.topic.as_str())).join("\n")
    }
}

/// Lists the topics for which no use is known within `window`. `names` chooses among them, unless it is empty.
pub(super) async fn list_unused(admin: &Admin, names: &[String], window: Duration, format: Format) -> Outcome {
    let wanted = Topics::parse(names)?;
    let listed = admin.list_topic_use(window).await?;
    let mut topics = listed.topics;
    if let Some(missing) = wanted.names().iter().find(|name| topics.iter().all(|topic| topic.topic != **name)) {
        return Err(Failure::new(Exit::NotFound, format!("there is no topic {missing}")));
    }
    topics.retain(|it| names.is_empty() || wanted.names().contains(&it.topic) || wanted.is_matched(&it.topic));
    topics.retain(|topic| topic.verdict != Verdict::Used);
    let (unused, unknown) = topics.into_iter().partition(|topic| topic.verdict == Verdict::Unused);
    let shown = Unused { unused, unknown, coverage: listed.coverage };
    output::print(format, &shown)?;
    warn_of_doubts(&shown.coverage);
    Ok(())
}

/// Names the clients and groups that would miss `topics`. If they cannot be listed, says that they are not known.
pub(super) async fn warn_of_deletion(admin: &Admin, topics: &[&str]) {
    for topics in topics.chunks(ASKED_MAX) {
        let listed = match admin.accepting_partial_usage().list_topic_clients(topics, RECENT).await {
            Ok(listed) => listed,
            Err(error) => return say(format_args!("note: recent clients are not known: {error}")),
        };
        for topic in topics {
            warn_of_clients(topic, &listed);
            if listed.coverage.doubts.is_empty() && listed.clients.iter().all(|client| client.topic != *topic) {
                say(format_args!("no client has used topic {topic} in the last 7 days"));
            }
        }
        warn_of_doubts(&listed.coverage);
    }
}

/// Names the known clients and groups of `topics`, for a deletion that goes on whatever the answer is. So it waits only
/// a little, and does not say what is unknown.
pub(super) async fn name_in_passing(admin: &Admin, topics: &[&str]) {
    let naming = async {
        for topics in topics.chunks(ASKED_MAX) {
            let Ok(listed) = admin.accepting_partial_usage().list_topic_clients(topics, RECENT).await else { continue };
            topics.iter().for_each(|topic| warn_of_clients(topic, &listed));
        }
    };
    if tokio::time::timeout(WAIT_MAX, naming).await.is_err() {
        say(format_args!("note: the cluster has not named recent clients in time"));
    }
}

fn warn_of_clients(topic: &str, listed: &TopicClients) {
    let clients = Vec::from_iter(listed.clients.iter().filter(|client| client.topic == topic));
    for TopicClient { principal, client_id, activity, last_ms, .. } in clients.iter().copied().take(NAMED_MAX) {
        let (who, id, last) = (user(principal), chosen(client_id), ago(*last_ms, listed.coverage.to_ms));
        say(format_args!(
            "warning: topic {topic} has a client: {who} (client id {id}) {}, last {last}",
            activity.as_str()
        ));
    }
    if clients.len() > NAMED_MAX {
        let more = clients.len() - NAMED_MAX;
        say(format_args!("warning: topic {topic} has {more} more; `flowstone topic clients {topic}` lists them"));
    }
    let groups = Vec::from_iter(listed.groups.iter().filter(|it| it.topic == topic).map(|it| chosen(&it.group)));
    if !groups.is_empty() {
        say(format_args!("warning: topic {topic} is read by these groups: {}", groups.join(", ")));
    }
}
