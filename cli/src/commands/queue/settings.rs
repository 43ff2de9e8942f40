//! The settings of a queue: their keys, and the flags that stand for them.

use crate::command_line::args::key_value;
use crate::failure::{Failure, Outcome};
use crate::values::position::From;
use crate::values::{moment, size};
use clap::Args;
use std::time::Duration;

pub(crate) const LOCK: &str = "share.record.lock.duration.ms";
pub(crate) const ATTEMPTS: &str = "share.delivery.count.limit";
pub(crate) const BACKOFF: &str = "flowstone.backoff.ms";
pub(crate) const ORDER: &str = "flowstone.order";
pub(crate) const START: &str = "share.auto.offset.reset";
pub(crate) const DEAD_LETTERS: &str = "errors.deadletterqueue.topic.name";
pub(super) const COPIES_RECORDS: &str = "errors.deadletterqueue.copy.record.enable";
pub(super) const DROPS_FAILED: &str = "flowstone.drop.failed";
const HOLD: &str = "flowstone.hold.bytes";

/// The settings that a broker stores for a new queue unless the request names them. They differ from the defaults,
/// which are Kafka's.
pub(crate) const OF_NEW_QUEUE: [(&str, &str); 4] =
    [(START, "earliest"), ("share.isolation.level", "read_committed"), (BACKOFF, "1000"), (COPIES_RECORDS, "true")];

/// The flags of `queue create` and `queue alter`.
#[derive(Args, Debug)]
pub(super) struct SettingFlags {
    /// Copy rejected records, and those without attempts left, to this topic. It is created if it does not exist.
    /// Without one, such records stay in the queue
    #[arg(long, value_name = "TOPIC")]
    dead_letters: Option<String>,

    /// With `key`, a record waits until the earlier ones with its key are finished. It cannot be changed later [new
    /// queue: none]
    #[arg(long, value_parser = ["none", "key"])]
    order: Option<String>,

    /// Time after which a silent worker loses its record, from 1s to 1h [new queue: 30s]
    #[arg(long, value_name = "SPAN", value_parser = moment::parse_span)]
    lock: Option<Duration>,

    /// Number of deliveries after which a record is given up [new queue: 5]
    #[arg(long, value_name = "N")]
    attempts: Option<u32>,

    /// Wait after a record's first failure; it doubles with each further one, up to 15m [new queue: 1s]
    #[arg(long, value_name = "SPAN", value_parser = moment::parse_span)]
    backoff: Option<Duration>,

    /// Where the queue begins in a topic that it gets: start or end [new queue: start]
    #[arg(long, value_name = "POSITION", value_parser = start)]
    from: Option<&'static str>,

    /// Refuse producers once a partition has this much from its oldest unfinished job on, as in 10GiB. Needs `alter` on
    /// the topics. With 0, retention deletes unfinished jobs [new queue: keeps 10GiB beyond the retention]
    #[arg(long, value_name = "SIZE", value_parser = hold)]
    hold: Option<u64>,

    /// A setting by its key, as in share.partition.max.record.locks=5000; may be given several times
    #[arg(short, long = "config", value_name = "KEY=VALUE", value_parser = key_value)]
    config: Vec<(String, String)>,
}

fn hold(text: &str) -> Result<u64, &'static str> {
    size::parse(text).ok_or("write a size, such as 10GiB")
}

fn start(text: &str) -> Result<&'static str, String> {
    match text.parse() {
        Ok(From::Start) => Ok("earliest"),
        Ok(From::End) => Ok("latest"),
        _ => Err("write start or end; `flowstone queue seek` moves a queue to an offset or a time".to_owned()),
    }
}

impl SettingFlags {
    /// Returns the keys that the flags set, with their values. Fails if `-c` repeats a flag.
    pub(super) fn pairs(&self) -> Outcome<Vec<(String, String)>> {
        let millis = |span: Option<Duration>| span.map(|span| span.as_millis().to_string());
        let mut pairs = self.config.clone();
        for (flag, key, value) in [
            ("dead-letters", DEAD_LETTERS, self.dead_letters.clone()),
            ("order", ORDER, self.order.clone()),
            ("lock", LOCK, millis(self.lock)),
            ("attempts", ATTEMPTS, self.attempts.map(|count| count.to_string())),
            ("backoff", BACKOFF, millis(self.backoff)),
            ("from", START, self.from.map(str::to_owned)),
            ("hold", HOLD, self.hold.map(|bytes| bytes.to_string())),
        ] {
            if value.is_some() && self.config.iter().any(|(given, _)| given == key) {
                return Err(Failure::usage(format!("--{flag} and -c {key} set the same; leave one of them out")));
            }
            pairs.extend(value.map(|value| (key.to_owned(), value)));
        }
        Ok(pairs)
    }

    /// Returns the topic of `--dead-letters`.
    pub(super) fn dead_letters(&self) -> Option<&str> {
        self.dead_letters.as_deref().filter(|topic| !topic.is_empty())
    }
}
