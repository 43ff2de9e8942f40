//! The routes that send records again: a preview that returns a ticket, the sending of a ticket, and the retry of a
//! queue's dead letters.

use flowstone_client::resend::{PartitionChoice, Resend, Ticket};
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Admin, ErrorCode};
use flowstone_notation::resend::{ALL_TIMES, Selector, plan_object, retry_object, retry_ticket, within};
use flowstone_notation::{FilterError, moment};
use http::StatusCode;
use serde::Deserialize;

use super::memory::Memory;
use super::schemas;
use super::tasks::{Runner, Task};
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;

/// What a request counts against the memory of reads: the largest selection, with its bookkeeping and a fetched batch.
const MEMORY_BYTES: usize = 112 << 20;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Selection {
    to: Option<String>,
    from: Option<String>,
    until: Option<String>,
    partitions: Vec<i32>,
    filter: String,
    not_decoded: bool,
    late: Option<bool>,
    placement: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Sending {
    ticket: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Letters {
    filter: String,
    ticket: Option<String>,
}

pub(super) async fn preview(call: Call) -> Answer {
    let topic = call.name("topic");
    call.visitor.check(Operation::Read, &Resource::topic(topic))?;
    let Selection { to, from, until, partitions, filter, not_decoded, late, placement } = call.json().await?;
    let (resend, times) =
        within(Resend::of(topic), parsed("from", from)?, parsed("until", until)?, late).map_err(Failure::invalid)?;
    let mut resend =
        resend.partitions(partitions).placement(parsed::<PartitionChoice>("placement", placement)?.unwrap_or_default());
    if let Some(to) = to {
        call.visitor.check(Operation::Write, &Resource::topic(&to))?;
        resend = resend.to(to);
    }
    let registry = schemas::registry(&call)?;
    let planning = start(&call, Resource::topic(topic), move |admin| async move {
        let selector =
            Selector::new(&filter, not_decoded, times, moment::now_ms()).map_err(|error| bad_filter(&error))?;
        let resend = resend.criteria(selector.criteria());
        Ok(selector.plan(&admin, &resend, registry).await.map_err(|error| schemas::failure(&error))??)
    });
    let plan = planning.await?.result().await?;
    if let Some(to) = &plan.to {
        call.visitor.check(Operation::Write, &Resource::topic(to))?;
    }
    Ok(json(StatusCode::OK, &plan_object(&plan)))
}

pub(super) async fn send(call: Call) -> Answer {
    let topic = call.name("topic");
    call.visitor.check(Operation::Read, &Resource::topic(topic))?;
    let ticket: Ticket = call.json::<Sending>().await?.ticket.parse()?;
    if ticket.topic() != topic {
        return Err(Failure::invalid(format!("the ticket belongs to topic {}; use it there", ticket.topic())));
    }
    call.visitor.check(Operation::Write, &Resource::topic(ticket.to()))?;
    let registry = schemas::registry(&call)?;
    let sending = start(&call, Resource::topic(topic), move |admin| async move {
        let sent = Selector::of(&ticket).map_err(Failure::invalid)?.send(&admin, &ticket, registry).await;
        sent.map_err(|error| schemas::failure(&error))?.map_err(|error| match error.code() {
            ErrorCode::UnexpectedOffset | ErrorCode::ProducerExpired | ErrorCode::UnknownProducer => {
                Failure::from(error).with_status(StatusCode::CONFLICT)
            }
            _ => error.into(),
        })
    });
    // The sending goes on if the connection is closed, because whoever closes a page loses the ticket.
    let sent = tokio::spawn(sending.await?.result()).await.map_err(|error| {
        Failure::new(ErrorCode::ShuttingDown, format!("sending ended early: {error}; send the same ticket again"))
    })??;
    Ok(json(StatusCode::OK, &sent))
}

pub(super) async fn retry(call: Call) -> Answer {
    let (queue, dry_run) = (call.name("queue").to_owned(), call.query.flag("dry_run")?);
    let read = Resource::group(&queue);
    call.visitor.check(Operation::Read, &read)?;
    let Letters { filter, ticket } = call.json().await?;
    let registry = schemas::registry(&call)?;
    let retrying = start(&call, read, move |admin| async move {
        let selector = match &ticket {
            Some(ticket) => {
                filter.is_empty().then(|| Selector::of_retry_ticket(ticket)).flatten().ok_or_else(|| {
                    Failure::invalid("give the `ticket` as a preview has returned it, and no `filter` beside it")
                })?
            }
            None => Selector::new(&filter, false, ALL_TIMES, moment::now_ms()).map_err(|error| bad_filter(&error))?,
        };
        let criteria = selector.criteria().to_owned();
        let plan = selector.plan_retry(&admin, &queue, registry).await.map_err(|error| schemas::failure(&error))??;
        let done = if dry_run { None } else { Some(admin.retry_dead_letters(&plan).await?) };
        let mut object = retry_object(&plan, done.as_ref());
        object["ticket"] = ticket.unwrap_or_else(|| retry_ticket(&criteria, &plan)).into();
        Ok(object)
    });
    Ok(json(StatusCode::OK, &retrying.await?.result().await?))
}

fn bad_filter(error: &FilterError) -> Failure {
    Failure::invalid(format!("the filter is not valid {error}")).with("position", error.position)
}

/// Runs `work` as a search, with its slot and memory. It gets a client of its own, since the connections that it opens
/// are served by the slow threads of searches. It ends when the user may no longer read the resource `read`.
async fn start<T: Send + 'static, F: Future<Output = Result<T, Failure>> + Send + 'static>(
    call: &Call,
    read: Resource,
    work: impl FnOnce(Admin) -> F,
) -> Result<Task<T>, Failure> {
    let (state, principal) = (&call.shared.records, call.visitor.principal());
    let search = state.searches.take(principal, 1)?;
    let mut memory = Memory(state.memory.take(principal, 0)?);
    memory.admit().await?;
    memory.resize(MEMORY_BYTES)?;
    let revoked = call.visitor.revoked(Operation::Read, read);
    let work = work(call.visitor.connect()?.admin());
    Ok(Runner { threads: state.search_threads.handle()?, revoked }.run(async move {
        let _held = (search, memory);
        work.await
    }))
}

fn parsed<T: std::str::FromStr<Err: std::fmt::Display>>(
    name: &str,
    text: Option<String>,
) -> Result<Option<T>, Failure> {
    let parsed = text.map(|text| text.parse()).transpose();
    parsed.map_err(|why| Failure::invalid(format!("`{name}` is not valid: {why}")))
}
