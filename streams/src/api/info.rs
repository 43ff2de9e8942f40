//! What a step can learn about a value's record, and how it changes the headers.

use std::rc::Rc;

use super::Stream;
use crate::engine::{CORRECTION, Header, Scope};
use crate::key::Key;
use crate::timestamp::Timestamp;
use crate::topic::Value;

/// The record from which a value comes; see [`Stream::with_info`].
///
/// Behind a shuffle, that is the shuffle's record, which has the same headers. The result of a join comes from the record
/// that arrived second. A result that time has brought about, such as a window's, comes from no record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordInfo {
    /// The value's time.
    pub time: Timestamp,
    /// The record's topic, or `None` if there is no record.
    pub topic: Option<String>,
    /// The record's partition, which is also the number of the task.
    pub partition: i32,
    /// The record's offset, or `None` if there is no record.
    pub offset: Option<i64>,
    /// The names and values of the headers, in their order.
    pub headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    is_correction: bool,
    is_erasure: bool,
}

impl RecordInfo {
    fn of(scope: &Scope) -> Self {
        let origin = scope.origin.as_ref();
        Self {
            time: Timestamp(scope.moment.time),
            topic: origin.map(|origin| scope.layout.plan.inputs[origin.input].topic.clone()),
            partition: scope.number,
            offset: origin.and_then(|origin| Some(origin.records.raw(origin.index)?.offset)),
            headers: scope.headers(),
            is_correction: scope.moment.standing.corrects() || scope.reads_correction(),
            is_erasure: origin.is_some_and(|origin| origin.records.is_erasure(origin.index)),
        }
    }

    /// Returns the value of the last header with this name.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers.iter().rfind(|(theirs, _)| theirs == name.as_bytes())?.1.as_deref()
    }

    /// Returns whether the value is part of a correction of an earlier result.
    ///
    /// The clock can cause a result that a later record changes. The steps that follow then get the earlier value once more,
    /// to take it back, and then the new one. This is true for both, so a filter on it keeps the first results only. It is
    /// also true for a record of a source that another app has written as a correction.
    pub fn is_correction(&self) -> bool {
        self.is_correction
    }

    /// Returns whether the record is the tombstone of an erasure, and not one that a producer has written.
    ///
    /// Only [`stream_with_tombstones`](crate::App::stream_with_tombstones) passes tombstones on. Ask right after it:
    /// the mark passes no shuffle or store, and nothing that an app writes has it.
    pub fn is_erasure(&self) -> bool {
        self.is_erasure
    }
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Puts each record's time, topic, partition, offset and headers before its value.
    #[track_caller]
    pub fn with_info(&self) -> Stream<K, (RecordInfo, V)> {
        let mut next = self.then(self.step("with_info"), |scope, key, value, out| {
            out.push(scope, key, (RecordInfo::of(scope), value))
        });
        next.lineage.shows_corrections = true;
        next
    }

    /// Gives each record a header, in the place of all that have this name.
    #[track_caller]
    pub fn set_header(&self, name: &str, value: impl Fn(&V) -> Vec<u8> + Send + Sync + 'static) -> Self {
        let name = name.as_bytes().to_vec();
        if name == CORRECTION {
            self.lineage.plan().mistakes.push("only the library sets the header `flowstone.correction`".to_owned());
        }
        self.with_headers("set_header", move |mut headers, of| {
            headers.retain(|(theirs, _)| *theirs != name);
            headers.push((name.clone(), Some(value(of))));
            headers
        })
    }

    /// Removes all headers. Without this, a result has those of its record.
    #[track_caller]
    pub fn without_headers(&self) -> Self {
        self.with_headers("without_headers", |_, _| Vec::new())
    }

    #[track_caller]
    fn with_headers(
        &self,
        what: &str,
        change: impl Fn(Vec<Header>, &V) -> Vec<Header> + Send + Sync + 'static,
    ) -> Self {
        self.then(self.step(what), move |scope, key, value, out| {
            let headers = Rc::new(change(scope.headers(), &value));
            let before = scope.own_headers.replace(headers);
            let pushed = out.push(scope, key, value);
            scope.own_headers = before;
            pushed
        })
    }
}
