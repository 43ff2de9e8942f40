//! The route that reads records: checks the request and the limits, and starts the kind of answer that was asked for.

use flowstone_client::security::{Operation, Resource};
use flowstone_registry::Decoder;
use tokio::runtime::Handle;

use super::feed::Feed;
use super::memory::Memory;
use super::reading::Reading;
use super::request::{Output, ReadRequest, compile_filter};
use super::tasks::{Runner, Task};
use super::topic::Topic;
use super::{events, export, page, range};
use crate::call::Call;
use crate::route::Answer;

pub(super) async fn records(call: Call) -> Answer {
    let mut request = ReadRequest::parse(&call.query, &call.headers)?;
    let (name, state, principal) = (call.name("topic"), &call.shared.records, call.visitor.principal());
    let topic = Topic::open(&call, name, Operation::Read).await?;
    let slot = state.streams.take(principal, 1)?;
    let (search, threads) = match request.filter.take() {
        Some(text) => {
            let (search, threads) = (state.searches.take(principal, 1)?, state.search_threads.handle()?);
            // Compiling cannot be cancelled, so the slot goes with it.
            let compiled = Task::spawn(&threads, async move { Ok((compile_filter(&text)?, search)) });
            let (filter, search) = compiled.result().await?;
            request.scanner.filter = Some(filter);
            (Some(search), threads)
        }
        None if request.scanner.is_search() => {
            (Some(state.searches.take(principal, 1)?), state.search_threads.handle()?)
        }
        None => (None, Handle::current()),
    };
    if request.scanner.shows_decoded || request.scanner.filter.is_some() {
        request.scanner.decoder = Some(Decoder::new(topic.registry.clone()));
    }
    let covered = range::find(&call, &topic, &request).await?;
    let (output, form) = (request.output, request.scanner.form);
    let memory = Memory(state.memory.take(principal, 0)?);
    let feed = Feed::new(topic, request.isolation, state.shelf.of(&*call.visitor)?)?;
    let reading = Reading::start(feed, covered, request, search, memory).await?;
    let runner = Runner { threads, revoked: call.visitor.revoked(Operation::Read, Resource::topic(name)) };
    match output {
        Output::Page { wait } => page::answer(reading, wait, runner, slot).await,
        Output::Events { rate } => Ok(events::answer(reading, rate, runner, slot)),
        Output::Export { is_attachment } => {
            Ok(export::answer(reading, form, is_attachment.then_some(name), runner, slot))
        }
    }
}
