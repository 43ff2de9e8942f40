//! What a request costs, and the spaces whose rates it counts against.

use flowstone_coordination::access::QuotaKey;
use flowstone_protocol::TopicId;

/// Kind of usage that counts against a client's quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    BytesIn,
    BytesOut,
    Requests,
    /// Partitions that are created or deleted.
    Mutations,
    /// Microseconds that the broker has spent on requests.
    Time,
}

impl Usage {
    pub(super) fn key(self) -> QuotaKey {
        match self {
            Self::BytesIn => QuotaKey::ProducerByteRate,
            Self::BytesOut => QuotaKey::ConsumerByteRate,
            Self::Requests => QuotaKey::Requests,
            Self::Mutations => QuotaKey::ControllerMutationRate,
            Self::Time => QuotaKey::RequestPercentage,
        }
    }
}

/// A topic as a request names it.
#[derive(Clone, Copy, Debug)]
pub enum TopicRef<'a> {
    Id(TopicId),
    Name(&'a str),
}

/// The usage of one request or response.
#[derive(Clone, Debug)]
pub struct Load {
    pub(in crate::access) usage: Usage,
    /// Counts against the quotas of the client.
    pub(in crate::access) amount: usize,
    /// Each space at most once. Only spaces with a rate are listed.
    pub(super) spaces: Vec<SpaceLoad>,
}

#[derive(Clone, Debug)]
pub(super) struct SpaceLoad {
    pub(super) name: String,
    pub(super) rate: u64,
    pub(super) bytes: usize,
}

impl Load {
    /// Returns a load that counts against no space.
    pub fn new(usage: Usage, amount: usize) -> Self {
        Self { usage, amount, spaces: Vec::new() }
    }

    pub fn has_spaces(&self) -> bool {
        !self.spaces.is_empty()
    }

    /// Returns the lowest rate of the load's spaces, in bytes per second.
    pub fn lowest_space_rate(&self) -> Option<u64> {
        self.spaces.iter().map(|space| space.rate).min()
    }

    /// Lets `bytes` of the load count against a space, which allows `rate` bytes per second.
    pub(in crate::access) fn add_space(&mut self, name: &str, rate: u64, bytes: usize) {
        match self.spaces.iter_mut().find(|space| space.name == name) {
            Some(space) => space.bytes += bytes,
            None => self.spaces.push(SpaceLoad { name: name.to_owned(), rate, bytes }),
        }
    }
}
