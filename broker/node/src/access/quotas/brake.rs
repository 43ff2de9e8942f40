//! Names the limit that pauses a client.

use std::fmt;

use flowstone_coordination::access::QuotaKey;
use flowstone_coordination::spaces::show_size;

/// A quota of a client, or a rate of a space.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::access) struct Brake {
    /// `None` for a quota of the client's user, id or address.
    pub(in crate::access) space: Option<String>,
    pub(super) key: QuotaKey,
    pub(super) limit: u64,
}

impl fmt::Display for Brake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(space) = &self.space else {
            return write!(f, "the client's quota `{}` has the limit {}", self.key.as_str(), self.limit);
        };
        let verb = if self.key == QuotaKey::ProducerByteRate { "writing" } else { "reading" };
        write!(f, "space `{space}` limits {verb} to {} per second on each broker", show_size(self.limit))
    }
}
