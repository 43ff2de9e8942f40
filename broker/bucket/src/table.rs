//! The files of a table in a bucket. Requests run on the caller's runtime.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_tables::{Error, ErrorKind, Files, Request, Result};
use object_store::ListResult;
use object_store::path::Path;

use crate::cause::Cause;
use crate::refusal::{Refusal, sources};
use crate::requests::{self, TooLarge};
use crate::session::Session;

/// The most that S3 takes in one put. So what an erasure leaves of a larger file could not be written back.
const FILE_BYTES_MAX: u64 = 5 << 30;

pub(crate) struct TableFiles {
    /// The session of the whole bucket, which other tables may share.
    pub(crate) session: Arc<Session>,
    /// The folder in the bucket: empty, or with a final `/`.
    pub(crate) prefix: String,
    pub(crate) url: String,
    /// Whether a catalog has handed out the keys.
    pub(crate) is_vended: bool,
}

impl TableFiles {
    fn path(&self, key: &str) -> Result<Path> {
        Path::parse(format!("{}{key}", self.prefix)).map_err(|why| ErrorKind::Stopped.because(why))
    }

    fn failed(&self, verb: &str, key: &str, error: &object_store::Error) -> Error {
        let refusal = Refusal::behind(error);
        let kind = match refusal.as_ref().map(|refusal| refusal.cause) {
            Some(Cause::NoObject) => return ErrorKind::NoFile.because(format!("{}/{key} does not exist", self.url)),
            Some(Cause::WrongKeys | Cause::Expired | Cause::Permission | Cause::Policy) => ErrorKind::Denied,
            Some(Cause::NoBucket | Cause::Region | Cause::VirtualHost) => ErrorKind::Refused,
            // Waiting does not help, and an erasure goes on with the other files.
            _ if sources(error).any(|source| source.is::<TooLarge>()) => ErrorKind::Stopped,
            _ => ErrorKind::Unavailable,
        };
        let mut why = match refusal {
            Some(refusal) => refusal.to_string(),
            None => sources(error).last().unwrap_or(error).to_string(),
        };
        if self.is_vended {
            why = why
                .replace("the keys in `archive.credentials`", "the keys from the catalog")
                .replace("renew it in `archive.credentials`", "the catalog must hand out a new one");
        }
        kind.because(format!("cannot {verb} {}/{key}: {}", self.url, with_flags(&why)))
    }
}

impl Files for TableFiles {
    fn put<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, ()> {
        Box::pin(async move {
            let result = requests::put(&self.session, &self.path(key)?, &bytes.into()).await;
            result.map_err(|error| self.failed("write", key, &error))
        })
    }

    fn put_new<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, bool> {
        Box::pin(async move {
            let result = requests::put_new(&self.session, &self.path(key)?, &bytes.into()).await;
            result.map_err(|error| self.failed("create", key, &error))
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        Box::pin(async move {
            let result = requests::get_at_most(&self.session, &self.path(key)?, None, FILE_BYTES_MAX).await;
            result.map_err(|error| self.failed("read", key, &error))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        Box::pin(async move {
            let (root, mut keys) = (&self.prefix, Vec::new());
            let visit = |page: ListResult| {
                let found = page.objects.iter().filter_map(|file| file.location.as_ref().strip_prefix(root));
                keys.extend(found.filter(|key| key.starts_with(prefix)).map(str::to_owned));
            };
            let result = requests::list_prefix(&self.session, Some(format!("{root}{prefix}")), None, visit).await;
            result.map(|()| keys).map_err(|error| self.failed("list", prefix, &error))
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        Box::pin(async move {
            let result = requests::delete(&self.session, &self.path(key)?).await;
            match result.map_err(|error| self.failed("delete", key, &error)) {
                Err(error) if error.kind() == ErrorKind::NoFile => Ok(()),
                result => result,
            }
        })
    }
}

/// Rewrites a message about the broker's keys for the command, whose flags have the same meanings.
pub(crate) fn with_flags(message: &str) -> String {
    [
        ("`archive.url`", "the lake's URL"),
        ("archive.url", "the lake's URL"),
        ("archive.virtual_hosted = true", "--bucket-virtual-hosted"),
        ("archive.virtual_hosted", "--bucket-virtual-hosted"),
        ("archive.kms_key", "--bucket-kms-key"),
        ("archive.credentials", "--bucket-credentials"),
        ("archive.endpoint", "--bucket-endpoint"),
        ("archive.region", "--bucket-region"),
        ("archive.ca", "--bucket-ca"),
        ("the archive's", "the bucket's"),
        ("the broker", "the command"),
    ]
    .iter()
    .fold(message.to_owned(), |text, (key, flag)| text.replace(key, flag))
}
