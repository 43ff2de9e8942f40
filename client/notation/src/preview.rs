//! Shows the beginning of a record in the preview of a change.

use flowstone_client::ConsumerRecord;
use serde_json::Value;

use crate::record_json::{Shown, write_shown};

/// Size to which the parts of a record are cut, in an object and in a line.
const OBJECT_CUT_BYTES: usize = 1024;
const LINE_CUT_BYTES: usize = 120;

/// Returns the records as objects with the members `size` and `cut`.
pub fn objects(records: &[ConsumerRecord]) -> Value {
    records.iter().map(|record| object(record, OBJECT_CUT_BYTES)).collect()
}

/// Returns a line such as `orders/0 at offset 7: key "ada", value "2 apples"`.
pub fn line(record: &ConsumerRecord) -> String {
    let object = object(record, LINE_CUT_BYTES);
    let is_cut = |part: &str| object["cut"].as_array().is_some_and(|parts| parts.iter().any(|it| it == part));
    let part = |part: &str| format!("{part} {}{}", object[part], if is_cut(part) { "..." } else { "" });
    format!("{}/{} at offset {}: {}, {}", record.topic, record.partition, record.offset, part("key"), part("value"))
}

fn object(record: &ConsumerRecord, cut_bytes: usize) -> Value {
    let mut text = Vec::new();
    write_shown(&record.into(), Shown { cut_bytes: Some(cut_bytes), ..Shown::default() }, &mut text);
    serde_json::from_slice(&text).expect("a record is written as JSON")
}
