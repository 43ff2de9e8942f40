//! The route that reads records: checks the request and the limits, and starts the kind of answer that was asked for.

use flowstone_client::security::{Operation, Resource};
use tokio::runtime::Handle;

use super::reading::Reading;
use super::request::{Output, ReadRequest};
use super::tasks::Runner;
use super::topic::Topic;
use super::{events, export, page, range};
use crate::call::Call;
use crate::route::Answer;

pub(super) async fn records(call: Call) -> Answer {
    let request = ReadRequest::parse(&call.query, &call.headers)?;
    let (name, state, principal) = (call.name("topic"), &call.shared.records, call.visitor.principal());
    let topic = Topic::open(&call, name, Operation::Read).await?;
    let slot = state.streams.take(principal)?;
    let (search, threads) = match request.scanner.filter {
        Some(_) => (Some(state.searches.take(principal)?), state.search_threads.handle()?),
        None => (None, Handle::current()),
    };
    let spans = range::find(&call, &topic, &request).await?;
    let (output, form) = (request.output, request.scanner.form);
    let reading = Reading::start(topic, spans, request, search).await?;
    let runner = Runner { threads, revoked: call.visitor.revoked(Operation::Read, Resource::topic(name)) };
    match output {
        Output::Page { wait } => page::answer(reading, wait, runner, slot).await,
        Output::Events { rate } => Ok(events::answer(reading, rate, runner, slot)),
        Output::Export { is_attachment } => {
            Ok(export::answer(reading, form, is_attachment.then_some(name), runner, slot))
        }
    }
}
