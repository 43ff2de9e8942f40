//! Sends records of a topic again, such as dead letters to the topic that they came from.
//!
//! ```no_run
//! # async fn run(client: flowstone_client::Client) -> flowstone_client::Result<()> {
//! use flowstone_client::resend::Resend;
//! let is_wanted = |record: flowstone_client::RecordRef<'_>| record.key_bytes() == Some(b"ada");
//! let plan = client.admin().plan_resend(&Resend::of("orders-dlt").to("orders"), is_wanted).await?;
//! if let Some(ticket) = &plan.ticket {
//!     client.admin().resend(ticket, is_wanted).await?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A [`Ticket`] stands for exactly the records of its plan. However often it is sent, by whichever process, each is
//! stored once. Keys, values and headers keep their bytes. The timestamp is the time of sending.

mod bare_letters;
pub(crate) mod origin;
mod place;
mod range;
mod selection;
mod target;
mod ticket;
mod write;

use std::time::SystemTime;

use futures::future::BoxFuture;
use serde::Serialize;

use self::place::Placed;
use self::selection::Selects;
use self::target::Target;
use self::ticket::{Fields, HOURS_MAX};
use crate::admin::Admin;
use crate::consumer::{ConsumerRecord, RecordRef, StartAt, StopAt};
use crate::error::{Error, ErrorCode, Result};
use crate::producer::sender::init_producer;
use crate::record::unix_millis;

pub use self::ticket::Ticket;

/// Number of records that a plan shows.
const SAMPLE_MAX: usize = 5;

/// Which records to send again, and where. Records of aborted and open transactions are never sent, nor are
/// the tombstones of erasures.
#[derive(Clone, Debug)]
#[must_use = "nothing is read before Admin::plan_resend"]
pub struct Resend {
    topic: String,
    to: Option<String>,
    partitions: Vec<i32>,
    start_at: StartAt,
    group: Option<String>,
    stop_at: StopAt,
    placement: PartitionChoice,
    criteria: String,
}

/// How the partition of a record is chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PartitionChoice {
    /// The first rule that applies: a dead letter returns to the partition in its headers; as [`Keep`](Self::Keep) if
    /// both topics have the same number of partitions and the same partitioner; as [`Key`](Self::Key).
    #[default]
    Auto,
    /// A record keeps the number of its partition.
    Keep,
    /// The target's partitioner places the key. Records of one partition that have no key stay together.
    Key,
}

impl std::str::FromStr for PartitionChoice {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match text {
            "auto" => Ok(Self::Auto),
            "keep" => Ok(Self::Keep),
            "key" => Ok(Self::Key),
            other => Err(invalid(format!("{other:?} is not a placement: use auto, keep or key"))),
        }
    }
}

impl Resend {
    /// Selects all records that `topic` has now.
    pub fn of(topic: impl Into<String>) -> Self {
        Self {
            topic: topic.into(),
            to: None,
            partitions: Vec::new(),
            start_at: StartAt::Earliest,
            group: None,
            stop_at: StopAt::End,
            placement: PartitionChoice::Auto,
            criteria: String::new(),
        }
    }

    /// Sets the target, which may be the same topic. By default it is the original topic that a queue, Spring or Kafka Connect
    /// has written into the headers of every selected record.
    pub fn to(mut self, topic: impl Into<String>) -> Self {
        self.to = Some(topic.into());
        self
    }

    /// Reads only these partitions; all by default.
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = i32>) -> Self {
        self.partitions.extend(partitions);
        self
    }

    /// Sets where the range begins in each partition. An offset outside a partition means its nearest end.
    pub fn start_at(mut self, start_at: StartAt) -> Self {
        (self.start_at, self.group) = (start_at, None);
        self
    }

    /// Lets the range begin at the committed offsets of a group, and at the start where the group has none.
    pub fn start_at_group(mut self, group: impl Into<String>) -> Self {
        (self.start_at, self.group) = (StartAt::Earliest, Some(group.into()));
        self
    }

    /// Sets where the range ends in each partition, at the latest at its present end.
    pub fn stop_at(mut self, stop_at: StopAt) -> Self {
        self.stop_at = stop_at;
        self
    }

    /// Sets how partitions are chosen.
    pub fn placement(mut self, placement: PartitionChoice) -> Self {
        self.placement = placement;
        self
    }

    /// Sets a text that the ticket carries, so that another process can select the same records.
    pub fn criteria(mut self, criteria: impl Into<String>) -> Self {
        self.criteria = criteria.into();
        self
    }
}

/// What sending records again would do.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct ResendPlan {
    /// The target. `None` if none was given and no record is selected.
    pub to: Option<String>,
    /// Number of selected records.
    pub records: u64,
    /// Size of their keys, values and headers.
    pub bytes: u64,
    /// The partitions of the target that get records, in ascending order.
    pub partitions: Vec<Destination>,
    /// The oldest five records.
    #[serde(skip)]
    pub sample: Vec<ConsumerRecord>,
    /// Sentences that say how the partitions were chosen.
    pub notes: Vec<String>,
    /// Sentences about records that are left out, or whose keys move.
    pub warnings: Vec<String>,
    /// The argument of [`Admin::resend`]. `None` if no record is selected.
    pub ticket: Option<Ticket>,
}

/// A partition of the target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Destination {
    /// Number of the partition.
    pub partition: i32,
    /// Number of records that it gets.
    pub records: u64,
}

/// The result of sending a ticket. All of its records are stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Resent {
    /// The target.
    pub to: String,
    /// Number of records of the ticket.
    pub records: u64,
    /// How many of them an earlier call with the same ticket had stored.
    pub already_stored: u64,
}

impl Admin {
    /// Reads the range of `resend`, and plans to send the records for which `selects` returns true. Writes nothing.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the range has more than 10 million records or takes more than a minute to read, if more
    /// than 100 000 records or 64 MiB are selected, if the target is not clear, or if it would refuse the records,
    /// or if one is a dead letter without its record;
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `UNKNOWN_GROUP`, `TOPIC_READ_ONLY`, `INTERNAL_TOPIC`.
    pub async fn plan_resend(
        &self,
        resend: &Resend,
        mut selects: impl FnMut(RecordRef<'_>) -> bool + Send,
    ) -> Result<ResendPlan> {
        plan(self, resend, &mut selects).await
    }

    /// Sends the records of a plan, within 12 hours after it was made. `selects` must decide as it did then. After an
    /// error or a crash, call this again with the same ticket: what is stored already is not stored again.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the ticket is too old; `UNEXPECTED_OFFSET` if a topic has changed so that other records or
    /// partitions would result; errors of reading and writing. The text says how many records are stored.
    pub async fn resend(
        &self,
        ticket: &Ticket,
        mut selects: impl FnMut(RecordRef<'_>) -> bool + Send,
    ) -> Result<Resent> {
        send(self, &ticket.0, &mut selects).await
    }
}

#[inline(never)]
fn plan<'a>(admin: &'a Admin, resend: &'a Resend, selects: &'a mut Selects<'_>) -> BoxFuture<'a, Result<ResendPlan>> {
    Box::pin(async move {
        let cluster = admin.cluster();
        let source = cluster.ask_for_topic(&resend.topic).await?;
        if let Some(to) = &resend.to {
            // A mistyped name is refused before a long search.
            cluster.ask_for_topic(to).await?;
        }
        let (spans, mut warnings) = range::find(admin, resend, &source).await?;
        let records = selection::read(cluster, &source.name, &spans, selects).await?;
        if records.is_empty() {
            return Ok(ResendPlan { to: resend.to.clone(), warnings, ..ResendPlan::default() });
        }
        let to = resend.to.clone().map_or_else(|| origin::common_topic(&records), Ok)?;
        warnings.extend(bare_letters::check(&records, &to)?);
        let target = cluster.ask_for_topic(&to).await?;
        let placed = Placed::new(&records, &source, &target, resend.placement)?;
        let described = Target::describe(admin, &to).await?;
        described.check(&records, &placed)?;
        warnings.extend(described.check_keys(admin, &placed, resend.placement).await?);
        warnings.extend(placed.warnings());
        warnings.extend(described.compaction_warning());
        let identity = init_producer(cluster).await?;
        let fields = Fields {
            planned_at: now_ms(),
            topic: resend.topic.clone(),
            to: to.clone(),
            spans: selection::narrowest_spans(&records),
            criteria: resend.criteria.clone(),
            placement: Fields::number_of(resend.placement),
            digest: placed.digest(&source),
            producer_id: identity.producer_id.get(),
            producer_epoch: identity.epoch.get().into(),
            batch_bytes: described.batch_bytes(),
        };
        let destination = |(partition, records): (&i32, &Vec<_>)| Destination {
            partition: *partition,
            records: records.len() as u64,
        };
        Ok(ResendPlan {
            to: Some(to),
            records: records.len() as u64,
            bytes: records.iter().map(|record| selection::size(record) as u64).sum(),
            partitions: placed.by_partition.iter().map(destination).collect(),
            sample: records.iter().take(SAMPLE_MAX).cloned().collect(),
            notes: placed.notes(),
            warnings,
            ticket: Some(Ticket(fields)),
        })
    })
}

#[inline(never)]
fn send<'a>(admin: &'a Admin, ticket: &'a Fields, selects: &'a mut Selects<'_>) -> BoxFuture<'a, Result<Resent>> {
    const ANEW: &str =
        "this call has sent nothing; look in the target for what earlier calls have sent, and preview again";
    Box::pin(async move {
        if ticket.has_expired(now_ms()) {
            return Err(invalid(format!("the preview is older than {HOURS_MAX} hours; {ANEW}")));
        }
        let changed = || {
            let message = format!("since the preview, records were deleted or a topic was changed; {ANEW}");
            Error::new(ErrorCode::UnexpectedOffset, message)
        };
        let unsent = |error: Error| match error.code() {
            ErrorCode::OffsetOutOfRange => changed(),
            _ => error.adding("this call has sent nothing"),
        };
        let cluster = admin.cluster();
        let source = cluster.ask_for_topic(&ticket.topic).await.map_err(unsent)?;
        let target = cluster.ask_for_topic(&ticket.to).await.map_err(unsent)?;
        let records = selection::read(cluster, &source.name, &ticket.spans, selects).await.map_err(unsent)?;
        let placed = Placed::new(&records, &source, &target, ticket.chosen_placement()).map_err(|_| changed())?;
        if placed.digest(&source) != ticket.digest {
            return Err(changed());
        }
        let ends = write::ends(cluster, &target, &placed).await.map_err(unsent)?;
        let already_stored = write::store(cluster, &target, ticket, &placed, &ends).await?;
        Ok(Resent { to: ticket.to.clone(), records: records.len() as u64, already_stored })
    })
}

fn now_ms() -> i64 {
    unix_millis(SystemTime::now())
}

fn invalid(message: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, message)
}

/// Writes `1 record` or `2 records`.
fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
