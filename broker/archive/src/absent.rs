//! [`Absent`]: the store of a broker without `archive.url`.

use std::future::ready;
use std::ops::Range;

use bytes::Bytes;
use flowstone_archive::{Listed, Request, Store, StoreError};

pub(crate) const NO_URL: &str = "this broker has no archive; set archive.url for every broker, and restart them";

/// Fails every request.
#[derive(Debug)]
pub(crate) struct Absent;

fn refused<T: Send + 'static>() -> Request<'static, T> {
    Box::pin(ready(Err(StoreError::Failed(NO_URL.to_owned()))))
}

impl Store for Absent {
    fn put<'a>(&'a self, _key: &'a str, _parts: Vec<Bytes>) -> Request<'a, ()> {
        refused()
    }

    fn get<'a>(&'a self, _key: &'a str) -> Request<'a, Bytes> {
        refused()
    }

    fn get_range<'a>(&'a self, _key: &'a str, _range: Range<u64>) -> Request<'a, Bytes> {
        refused()
    }

    fn list<'a>(&'a self, _prefix: &'a str) -> Request<'a, Vec<Listed>> {
        refused()
    }

    fn folders<'a>(&'a self, _prefix: &'a str) -> Request<'a, Vec<String>> {
        refused()
    }

    fn delete<'a>(&'a self, _key: &'a str) -> Request<'a, ()> {
        refused()
    }
}
