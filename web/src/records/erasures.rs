//! The routes that erase keys from several topics, return the receipt, and list the erasures that are under way. The
//! keys are in the body, because proxies log URLs.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Error, ErrorCode};
use flowstone_erasure::key_file::{self, KeyFile};
use flowstone_erasure::{Eraser, Key, Request, UnderWay};
use http::{StatusCode, header};
use serde::Deserialize;

use super::memory::Memory;
use super::schemas;
use super::tasks::Task;
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;

/// Maximum numbers of keys, and of names and patterns, in one request.
const KEYS_MAX: usize = 10_000;
const TOPICS_MAX: usize = 100;
const FILE_BYTES_MAX: usize = 2 << 20;
/// What a request counts against the memory of reads: the pages of the partitions that it searches at once.
const MEMORY_BYTES: usize = 64 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Selection {
    topics: Vec<String>,
    #[serde(default)]
    keys: Vec<Key>,
    file_base64: Option<String>,
    column: Option<String>,
    dead_letters: Option<bool>,
}

pub(super) async fn erase(call: Call) -> Answer {
    refuse_conditions(&call)?;
    let dry_run = call.query.flag("dry_run")?;
    let work =
        move |mut eraser: Eraser| async move { if dry_run { eraser.find().await } else { eraser.erase().await } };
    let report = run(&call, !dry_run, work).await?;
    fail_if_all_have(report.topics.iter().map(|topic| topic.error.as_ref()).collect())?;
    Ok(json(StatusCode::OK, &report))
}

pub(super) async fn status(call: Call) -> Answer {
    let (omits_keys, searches) = (call.query.flag("omit_keys")?, call.query.get("search")?.unwrap_or(true));
    let work =
        move |eraser: Eraser| async move { if searches { eraser.receipt().await } else { eraser.status().await } };
    let receipt = run(&call, false, work).await?;
    fail_if_all_have(receipt.topics.iter().map(|topic| topic.error.as_ref()).collect())?;
    if receipt.is_never_erased() {
        let message = "records of the keys were never erased from these topics; a dry run shows whether there are any";
        return Err(Failure::new(ErrorCode::UnknownKey, message));
    }
    Ok(json(StatusCode::OK, &if omits_keys { receipt.without_keys() } else { receipt }))
}

pub(super) async fn under_way(call: Call) -> Answer {
    let client = call.client()?;
    let visitor = &call.visitor;
    let may_read = |topic: &str| visitor.may(Operation::Read, &Resource::topic(topic));
    Ok(json(StatusCode::OK, &UnderWay::list(&client, &may_read).await?))
}

pub(super) fn refuse_conditions(call: &Call) -> Result<(), Failure> {
    let conditions = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE];
    let Some(name) = conditions.iter().find(|name| call.headers.contains_key(*name)) else { return Ok(()) };
    Err(Failure::invalid(format!("an erasure takes no condition, so nothing was erased; leave `{name}` out")))
}

/// Runs `work` as a search, with a client of its own. With `outlives_request`, a closed connection does not stop it.
async fn run<T: Send + 'static, F: Future<Output = T> + Send>(
    call: &Call,
    outlives_request: bool,
    work: impl FnOnce(Eraser) -> F + Send + 'static,
) -> Result<T, Failure> {
    let selection: Selection = call.json().await?;
    let (state, principal) = (&call.shared.records, call.visitor.principal());
    let search = state.searches.take(principal, 1)?;
    let mut memory = Memory(state.memory.take(principal, 0)?);
    memory.admit().await?;
    memory.resize(MEMORY_BYTES)?;
    let (client, registry) = (call.visitor.connect()?, schemas::registry(call)?);
    let task = Task::spawn(&state.search_threads.handle()?, async move {
        let _held = (search, memory);
        let eraser = Eraser::open(&client, selection.request()?.registry(registry)).await?;
        Ok(work(eraser).await)
    });
    if !outlives_request {
        return task.result().await;
    }
    let ended = |error| Failure::new(ErrorCode::ShuttingDown, format!("erasing ended early: {error}; erase again"));
    tokio::spawn(task.result()).await.map_err(ended)?
}

impl Selection {
    fn request(mut self) -> Result<Request, Failure> {
        let file = self.file()?;
        if let Some(file) = &file {
            self.keys.extend(file.keys.iter().map(|text| Key::text(text)));
        }
        if !(1..=KEYS_MAX).contains(&self.keys.len()) || !(1..=TOPICS_MAX).contains(&self.topics.len()) {
            let message = format!("a request has 1 to {KEYS_MAX} keys, and 1 to {TOPICS_MAX} topics or patterns");
            return Err(Failure::invalid(message));
        }

        let request = Request::new(self.topics, self.keys).dead_letters(self.dead_letters.unwrap_or(true));
        Ok(request.key_file(file.map(|file| file.account)))
    }

    fn file(&self) -> Result<Option<KeyFile>, Failure> {
        let Some(encoded) = &self.file_base64 else {
            return if self.column.is_some() {
                Err(Failure::invalid("`column` needs `file_base64`"))
            } else {
                Ok(None)
            };
        };
        let file = match BASE64.decode(encoded) {
            Ok(bytes) if bytes.len() > FILE_BYTES_MAX => Err("it is larger than 2 MiB; split it".to_owned()),
            Ok(bytes) => key_file::read(&bytes, self.column.as_deref()),
            Err(error) => Err(format!("it is not base64 ({error})")),
        };
        file.map(Some).map_err(|why| Failure::invalid(format!("cannot use the file of keys: {why}")))
    }
}

/// Returns the first error if every topic has one.
fn fail_if_all_have(errors: Option<Vec<&Error>>) -> Result<(), Failure> {
    errors.and_then(|errors| errors.first().copied()).map_or(Ok(()), |first| Err(first.clone().into()))
}
