//! Converts fields of the brokers' answers for the types of the administration.

/// Formats an id of 16 bytes. Returns an empty text for another length.
pub(crate) fn uuid(bytes: &[u8]) -> String {
    flowstone_protocol::TopicId::from_slice(bytes).map(|id| id.to_string()).unwrap_or_default()
}

/// Converts a time in which 0 stands for never.
pub(crate) fn if_ever(time_ms: i64) -> Option<i64> {
    (time_ms != 0).then_some(time_ms)
}

pub(crate) fn if_not_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}
