//! Shortens names that clients send, for error messages.

use flowstone_protocol::TopicName;

/// Truncates a client-supplied name to the maximum length of a topic name, so that an error message can repeat it. A
/// very long name would not fit into the response headers.
pub(crate) fn repeated(name: &str) -> &str {
    match name.char_indices().nth(TopicName::BYTES_MAX) {
        Some((cut, _)) => &name[..cut],
        None => name,
    }
}
