//! The files of a table in a bucket. Requests run on the caller's runtime.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_broker_config::Config;
use flowstone_tables::{Error, ErrorKind, Files, Request, Result};
use object_store::ListResult;
use object_store::path::Path;

use crate::cause::Cause;
use crate::refusal::{Refusal, sources};
use crate::requests;
use crate::session::Session;

/// Returns the files below `url`. `settings` are keys of the section `[archive]` with their values. Sends no request.
///
/// # Errors
/// Says which setting is wrong, by the name of its flag in `flowstone table`.
pub fn open_table(url: &str, settings: &[(&str, String)]) -> Result<Arc<dyn Files>> {
    let invalid = |why: String| ErrorKind::Settings.because(with_flags(&why));
    let mut config = Config::dev("", 0);
    for (key, value) in settings.iter().map(|(key, value)| (*key, value.as_str())).chain([("url", url)]) {
        config.set_key(&format!("archive.{key}"), value).map_err(|error| invalid(error.to_string()))?;
    }
    let session = Session::open(&config.archive, Arc::new(|name| std::env::var(name).ok())).map_err(invalid)?;
    Ok(Arc::new(TableFiles { session, url: url.to_owned() }))
}

struct TableFiles {
    session: Session,
    url: String,
}

impl TableFiles {
    fn path(&self, key: &str) -> Result<Path> {
        Path::parse(format!("{}{key}", self.session.location.prefix)).map_err(|why| ErrorKind::Stopped.because(why))
    }

    fn failed(&self, verb: &str, key: &str, error: &object_store::Error) -> Error {
        let refusal = Refusal::behind(error);
        let kind = match refusal.as_ref().map(|refusal| refusal.cause) {
            Some(Cause::NoObject) => return ErrorKind::NoFile.because(format!("{}/{key} does not exist", self.url)),
            Some(Cause::WrongKeys | Cause::Expired | Cause::Permission | Cause::Policy) => ErrorKind::Denied,
            _ => ErrorKind::Unavailable,
        };
        let why = refusal.map_or_else(|| sources(error).last().unwrap_or(error).to_string(), |it| it.to_string());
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
            requests::get(&self.session, &self.path(key)?, None).await.map_err(|error| self.failed("read", key, &error))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        Box::pin(async move {
            let (root, mut keys) = (&self.session.location.prefix, Vec::new());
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
fn with_flags(message: &str) -> String {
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
