//! [`Bucket`]: the archive's [`Store`] on the library's client.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_archive::store::{Listed, Request, SoftDeleted, Store, StoreError};
use http::StatusCode;
use object_store::path::Path;
use object_store::{ListResult, PutPayload};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

use crate::cause::Cause;
use crate::refusal::{Refusal, sources};
use crate::session::Session;
use crate::{requests, soft_deleted};

/// Limits of the number of threads that sign, encrypt and send requests.
const THREADS: (usize, usize) = (2, 4);

/// A bucket, or the part of it below a prefix.
///
/// Its requests run on threads of its own. Signing a put hashes the whole object in one step, and would hold up the
/// clients that share a thread with it.
pub(crate) struct Bucket {
    session: Arc<Session>,
    threads: Handle,
    /// `None` only while the bucket is dropped.
    runtime: Option<Runtime>,
}

/// What a request does, for its error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Put,
    Get,
    List,
    Delete,
}

impl Bucket {
    pub(crate) fn new(session: Session) -> Result<Self, String> {
        let count = std::thread::available_parallelism().map_or(1, usize::from).clamp(THREADS.0, THREADS.1);
        let runtime = Builder::new_multi_thread().worker_threads(count).thread_name("bucket").enable_all().build();
        let runtime = runtime.map_err(|error| format!("cannot start the threads for archive.url: {error}"))?;
        Ok(Self { session: Arc::new(session), threads: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Runs `work` with the session and the path of `key`. Dropping the result cancels it.
    fn run<'a, T, F>(
        &'a self,
        verb: Verb,
        key: &'a str,
        work: impl FnOnce(Arc<Session>, Path) -> F + Send + 'static,
    ) -> Request<'a, T>
    where
        T: Send + 'static,
        F: Future<Output = object_store::Result<T>> + Send,
    {
        Box::pin(async move {
            let path = Path::parse(format!("{}{key}", self.session.location.prefix));
            let path = path.map_err(|error| failed(verb, key, &error))?;
            let (session, mut task) = (Arc::clone(&self.session), JoinSet::new());
            task.spawn_on(async move { work(session, path).await }, &self.threads);
            match task.join_next().await.expect("one task was started") {
                Ok(result) => result.map_err(|error| explain(verb, key, &error)),
                Err(error) => Err(failed(verb, key, &error)),
            }
        })
    }
}

impl Store for Bucket {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> Request<'a, ()> {
        let payload = PutPayload::from_iter(parts);
        self.run(Verb::Put, key, |session, path| async move { requests::put(&session, &path, &payload).await })
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        self.run(Verb::Get, key, |session, path| async move { requests::get(&session, &path, None).await })
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Request<'a, Bytes> {
        let wanted = range.end.saturating_sub(range.start);
        let request =
            self.run(Verb::Get, key, |session, path| async move { requests::get(&session, &path, Some(range)).await });
        Box::pin(async move {
            let bytes = request.await?;
            if bytes.len() as u64 == wanted { Ok(bytes) } else { Err(StoreError::TooShort(key.to_owned())) }
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<Listed>> {
        let asked = prefix.to_owned();
        self.run(Verb::List, prefix, |session, path| async move {
            let (root, mut found) = (&session.location.prefix, Vec::new());
            let visit = |page: ListResult| {
                for file in page.objects {
                    // Some tools mark a folder by an object with the folder's own name.
                    let key = file.location.as_ref().strip_prefix(root).filter(|key| key.starts_with(&asked));
                    found.extend(key.map(|key| Listed { key: key.to_owned(), bytes: file.size }));
                }
            };
            requests::list(&session, &path, None, visit).await?;
            found.sort_unstable();
            Ok(found)
        })
    }

    fn folders<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        self.run(Verb::List, prefix, |session, path| async move {
            let mut names = BTreeSet::new();
            let visit = |page: ListResult| {
                names.extend(page.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned));
            };
            requests::list(&session, &path, Some("/"), visit).await?;
            Ok(names.into_iter().collect())
        })
    }

    fn retries(&self) -> u64 {
        self.session.retries.count()
    }

    fn soft_deleted<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<SoftDeleted>> {
        self.run(Verb::List, prefix, |session, path| async move { soft_deleted::list(&session, &path).await })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        let request =
            self.run(Verb::Delete, key, |session, path| async move { requests::delete(&session, &path).await });
        Box::pin(async move {
            match request.await {
                Err(StoreError::NotFound(_)) => Ok(()),
                result => result,
            }
        })
    }
}

impl Drop for Bucket {
    fn drop(&mut self) {
        // Dropping the runtime would wait for its threads, which a task must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bucket").field(&self.session.location).finish()
    }
}

fn explain(verb: Verb, key: &str, error: &object_store::Error) -> StoreError {
    match (verb, Refusal::behind(error)) {
        (Verb::Get | Verb::Delete, Some(refusal)) if refusal.cause == Cause::NoObject => {
            StoreError::NotFound(key.to_owned())
        }
        (Verb::Get, Some(refusal)) if refusal.status == StatusCode::RANGE_NOT_SATISFIABLE => {
            StoreError::TooShort(key.to_owned())
        }
        (Verb::Get, Some(refusal)) if refusal.cause == Cause::StorageClass => {
            StoreError::Cold(failed(verb, key, &refusal).to_string())
        }
        // Azure reports this inside a successful answer.
        (Verb::Delete, _) if matches!(error, object_store::Error::NotFound { .. }) => {
            StoreError::NotFound(key.to_owned())
        }
        (_, Some(refusal)) => failed(verb, key, &refusal),
        // The outer errors only repeat the innermost one, and add the URL.
        (_, None) => failed(verb, key, sources(error).last().unwrap_or(error)),
    }
}

fn failed(verb: Verb, key: &str, cause: &dyn Error) -> StoreError {
    let verb = match verb {
        Verb::Put => "write",
        Verb::Get => "read",
        Verb::List => "list",
        Verb::Delete => "delete",
    };
    StoreError::Failed(format!("cannot {verb} `{key}` in the archive's bucket: {cause}"))
}
