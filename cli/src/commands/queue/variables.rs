//! Gives the command of `queue work` its job's place, key and headers as environment variables.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flowstone_client::Job;
use flowstone_notation::{RecordView, record_json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Command;

const PREFIX: &str = "FLOWSTONE_JOB_";
/// Longest key that a command gets, and longest JSON of headers. A command with too large an environment could not be
/// started.
const BYTES_MAX: usize = 32 << 10;

/// Sets the variables of `job`. Returns a phrase for each part that is too large for them.
pub(super) fn set(command: &mut Command, queue: &str, job: &Job) -> Vec<String> {
    // The worker may itself be the command of a job.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_optional)) {
        command.env_remove(name);
    }
    let mut set = |name: &str, value: &[u8]| {
        match value.contains(&0) {
            true => command.env_remove(format!("{PREFIX}{name}")),
            false => command.env(format!("{PREFIX}{name}"), OsStr::from_bytes(value)),
        };
    };
    let (record, mut left_out) = (RecordView::from(job.record()), Vec::new());
    set("QUEUE", queue.as_bytes());
    set("TOPIC", record.topic.as_bytes());
    set("PARTITION", record.partition.to_string().as_bytes());
    set("OFFSET", record.offset.to_string().as_bytes());
    set("TIMESTAMP", record.timestamp.to_string().as_bytes());
    set("DELIVERIES", job.deliveries().to_string().as_bytes());
    if record.value.is_none() {
        set("TOMBSTONE", b"1");
    }
    if job.record().is_erasure() {
        set("ERASURE", b"1");
    }
    match record.key {
        Some(key) if key.len() > BYTES_MAX => left_out.push(format!("the key, which has {} bytes", key.len())),
        Some(key) => {
            set("KEY", key);
            set("KEY_BASE64", BASE64_STANDARD.encode(key).as_bytes());
        }
        None => {}
    }
    let mut json = Vec::new();
    record_json::write_headers(&record.headers, &mut json);
    if json.len() > BYTES_MAX {
        left_out.push(format!("the headers, which have {} bytes as JSON", json.len()));
    } else {
        set("HEADERS", &json);
        record.headers.iter().for_each(|(name, value)| set(&of_header(name), value.unwrap_or_default()));
    }
    left_out
}

/// Returns whether only some jobs have this variable.
fn is_optional(variable: &str) -> bool {
    variable.strip_prefix(PREFIX).is_some_and(|name| {
        name.starts_with("HEADER_") || ["KEY", "KEY_BASE64", "HEADERS", "TOMBSTONE", "ERASURE"].contains(&name)
    })
}

/// Returns `HEADER_TRACE_ID` for `trace-id`.
fn of_header(name: &[u8]) -> String {
    let letter = |byte: &u8| if byte.is_ascii_alphanumeric() { char::from(byte.to_ascii_uppercase()) } else { '_' };
    "HEADER_".chars().chain(name.iter().map(letter)).collect()
}
