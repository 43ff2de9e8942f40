//! The requests behind each operation of a bucket. Each is sent again if it fails for a passing cause.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flowstone_archive::store::FILE_BYTES_MAX;
use flowstone_archive::store::retries::Attempts;
use futures::TryStreamExt;
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{Error, GetOptions, GetResult, ListResult, ObjectStoreExt, PutMode, PutPayload, Result};

use crate::cause::Cause;
use crate::clouds::Client;
use crate::refusal::{Refusal, sources};
use crate::session::Session;
use crate::transport::Unanswered;

pub(crate) async fn put(session: &Session, path: &Path, payload: &PutPayload) -> Result<()> {
    let request = |client: Arc<dyn Client>| async move { client.put(path, payload.clone()).await.map(drop) };
    let has_checksum = session.sends_checksums();
    let mut result = send(session, request).await;
    if !has_checksum && is_refused(&result, Cause::Checksum) {
        session.send_checksums();
        result = send(session, request).await;
    }
    // Google and Azure refuse to overwrite a locked file. An attempt whose answer was lost may have written it.
    if is_refused(&result, Cause::Locked)
        && get(session, path, None).await.is_ok_and(|file| file == Bytes::from(payload.clone()))
    {
        return Ok(());
    }
    result
}

/// Puts a file with `If-None-Match: *`. Returns false if it exists, or another such put of it is under way.
pub(crate) async fn put_new(session: &Session, path: &Path, payload: &PutPayload) -> Result<bool> {
    let request =
        |client: Arc<dyn Client>| async move { client.put_opts(path, payload.clone(), PutMode::Create.into()).await };
    match send(session, request).await {
        Err(error) if Refusal::behind(&error).is_some_and(|it| matches!(it.status.as_u16(), 409 | 412)) => Ok(false),
        result => result.map(|_| true),
    }
}

pub(crate) async fn get(session: &Session, path: &Path, range: Option<Range<u64>>) -> Result<Bytes> {
    get_at_most(session, path, range, FILE_BYTES_MAX).await
}

/// Like [`get`], but fails with [`TooLarge`] only above `bytes_max`.
pub(crate) async fn get_at_most(
    session: &Session,
    path: &Path,
    range: Option<Range<u64>>,
    bytes_max: u64,
) -> Result<Bytes> {
    let options = &GetOptions::new().with_range(range);
    send(session, |client| async move { collect(client.get_opts(path, options.clone()).await?, bytes_max).await }).await
}

/// A file cannot be held in memory. The text says why.
#[derive(Debug)]
pub(crate) struct TooLarge(String);

impl fmt::Display for TooLarge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TooLarge {}

pub(crate) async fn delete(session: &Session, path: &Path) -> Result<()> {
    send(session, |client| async move { client.delete(path).await }).await
}

/// Calls `visit` with each page of the listing of `folder`. With a `delimiter`, pages have folders in place of the
/// files in them. A failure repeats only its own page.
pub(crate) async fn list(
    session: &Session,
    folder: &Path,
    delimiter: Option<&'static str>,
    visit: impl FnMut(ListResult),
) -> Result<()> {
    list_prefix(session, (!folder.as_ref().is_empty()).then(|| format!("{folder}/")), delimiter, visit).await
}

/// Like [`list`], for a prefix that may end inside a name.
pub(crate) async fn list_prefix(
    session: &Session,
    prefix: Option<String>,
    delimiter: Option<&'static str>,
    mut visit: impl FnMut(ListResult),
) -> Result<()> {
    let mut options = PaginatedListOptions { delimiter: delimiter.map(Into::into), ..PaginatedListOptions::default() };
    loop {
        let (prefix, asked) = (prefix.as_deref(), &options);
        let page = send(session, |client| async move { client.list_paginated(prefix, asked.clone()).await }).await?;
        visit(page.result);
        options.page_token = page.page_token.filter(|token| !token.is_empty());
        if options.page_token.is_none() {
            return Ok(());
        }
    }
}

/// Runs `request` until it succeeds, fails for a lasting cause, or may not be retried any more.
pub(crate) async fn send<T, F: Future<Output = Result<T>>>(
    session: &Session,
    request: impl Fn(Arc<dyn Client>) -> F,
) -> Result<T> {
    let (began, mut attempts) = (Instant::now(), Attempts::default());
    loop {
        let error = match request(session.client()).await {
            Ok(answer) => {
                session.retries.succeeded();
                return Ok(answer);
            }
            Err(error) if is_passing(&error) => error,
            Err(error) => return Err(error),
        };
        let random = RandomState::new().hash_one(0) as u8;
        let Some(delay) = session.retries.failed(&mut attempts, began.elapsed(), random) else { return Err(error) };
        tokio::time::sleep(delay).await;
    }
}

fn is_passing(error: &Error) -> bool {
    sources(error).any(|source| source.is::<Unanswered>())
        || Refusal::behind(error).is_some_and(|refusal| refusal.cause.is_passing())
}

fn is_refused(result: &Result<()>, cause: Cause) -> bool {
    result.as_ref().err().and_then(Refusal::behind).is_some_and(|refusal| refusal.cause == cause)
}

/// Reads a body into memory of exactly its size. A slice of the connection's buffer would keep all of that buffer.
async fn collect(result: GetResult, bytes_max: u64) -> Result<Bytes> {
    let invalid = |why: String| Error::Generic { store: "bucket", source: why.into() };
    let expected = result.range.end - result.range.start;
    let too_large = |why: String| Error::Generic { store: "bucket", source: Box::new(TooLarge(why)) };
    if expected > bytes_max {
        return Err(too_large(format!("it has {expected} bytes, and the limit is {bytes_max}")));
    }
    let (mut pieces, mut bytes) = (result.into_stream(), Vec::new());
    let reserved = bytes.try_reserve_exact(expected as usize);
    reserved.map_err(|_| too_large(format!("it has {expected} bytes, for which this machine lacks the memory")))?;
    while let Some(piece) = pieces.try_next().await? {
        if (bytes.len() + piece.len()) as u64 > expected {
            return Err(invalid(format!("the server sent more than the {expected} bytes that it announced")));
        }
        bytes.extend_from_slice(&piece);
    }
    if (bytes.len() as u64) < expected {
        return Err(invalid(format!("the server sent {} of {expected} bytes", bytes.len())));
    }
    Ok(bytes.into())
}
