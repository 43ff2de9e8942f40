//! The series of charts, and the latest rates for lists.

use std::collections::HashMap;

use flowstone_client::{Admin, History, HistoryOf, HistorySpan};
use serde::Serialize;

use super::answers::ok;
use super::asking::{if_known, read as within_deadline};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

pub(super) async fn read(call: Call) -> Answer {
    call.has_no_empty(&["topic", "group", "queue"])?;
    let span = match call.query.text("span")? {
        Some("latest") => HistorySpan::Latest,
        Some("hour") | None => HistorySpan::Hour,
        Some("day") => HistorySpan::Day,
        Some(_) => return Err(Failure::invalid("`span` takes latest, hour or day")),
    };
    let names = |parameter| call.query.all(parameter).map(str::to_owned).collect::<Vec<_>>();
    let (topics, groups, queues) = (names("topic"), names("group"), names("queue"));
    let of = match (call.query.flag("brokers")?, topics.is_empty(), groups.is_empty(), queues.is_empty()) {
        (false, true, true, true) => HistoryOf::Cluster,
        (true, true, true, true) => HistoryOf::Brokers,
        (false, false, true, true) => HistoryOf::Topics(topics),
        (false, true, false, true) => HistoryOf::Groups(groups),
        (false, true, true, false) => HistoryOf::Queues(queues),
        _ => {
            let message = "give only one of `brokers`, `topic`, `group` and `queue`; ask for the others apart";
            return Err(Failure::invalid(message));
        }
    };
    ok(&within_deadline(call.admin()?.read_history(of, span)).await?)
}

/// Traffic per second.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct Rates {
    bytes_in: Option<f64>,
    records_in: Option<f64>,
    bytes_out: Option<f64>,
    records_out: Option<f64>,
}

impl Rates {
    const IDLE: Self =
        Self { bytes_in: Some(0.0), records_in: Some(0.0), bytes_out: Some(0.0), records_out: Some(0.0) };

    /// Returns the rate with this name in thousandths, to sort by.
    pub(super) fn figure(&self, name: &str) -> Option<u64> {
        let rate = match name {
            "bytes_in" => self.bytes_in,
            "records_in" => self.records_in,
            "bytes_out" => self.bytes_out,
            _ => self.records_out,
        };
        rate.map(|rate| (rate * 1000.0) as u64)
    }
}

/// The latest rates of all topics, or of all brokers.
#[derive(Default)]
pub(super) struct Latest {
    by_name: HashMap<String, Rates>,
    /// The rates of whatever the brokers have not named. They keep nothing for an idle topic.
    of_others: Rates,
    pub(super) missing: Vec<String>,
}

impl Latest {
    pub(super) async fn ask(admin: &Admin, of: HistoryOf) -> Self {
        let is_of_topics = matches!(of, HistoryOf::Topics(_));
        let mut latest = Self::default();
        let history = within_deadline(admin.read_history(of, HistorySpan::Latest)).await;
        let Some(History { items, missing, .. }) = if_known("the rates", history, &mut latest.missing) else {
            return latest;
        };
        for item in items {
            let last = |series: &str| *item.series.get(series)?.last()?;
            let rates = Rates {
                bytes_in: last("bytes_in"),
                records_in: last("records_in"),
                bytes_out: last("bytes_out"),
                records_out: last("records_out"),
            };
            latest.by_name.insert(item.name, rates);
        }
        let of_others = if is_of_topics && missing.is_empty() { Rates::IDLE } else { Rates::default() };
        Self { of_others, missing, ..latest }
    }

    pub(super) fn of(&self, name: &str) -> Rates {
        self.by_name.get(name).copied().unwrap_or(self.of_others)
    }
}
