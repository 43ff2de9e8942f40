//! The two parts of a record that can have a schema.

use flowstone_schemas::wire;

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The key.
    Key,
    /// The value.
    Value,
}

impl Part {
    /// Both parts, in the order of their numbers.
    pub const ALL: [Self; 2] = [Self::Key, Self::Value];

    /// Returns `key` or `value`.
    pub fn as_str(self) -> &'static str {
        if self == Self::Key { "key" } else { "value" }
    }

    /// Returns the name of the header that names this part's schema.
    pub fn header(self) -> &'static str {
        if self == Self::Key { wire::KEY_HEADER } else { wire::VALUE_HEADER }
    }

    /// Returns the subject that serializers use for this part by default.
    pub fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", self.as_str())
    }
}
