//! Remembers the operations that were most recently denied for lack of a permission, without duplicates. The call
//! `ListDenials` and the command `flowstone acl suggest` report them.

use flowstone_protocol::{Timestamp, pb};

use super::event::{Action, Client};
use crate::access::recent::{Entry, Recent};

/// The last distinct operations that were denied for lack of a permission.
#[derive(Debug, Default)]
pub(super) struct RecentDenials(Recent<(Client, Action)>);

impl RecentDenials {
    pub(super) fn note(&mut self, client: Client, action: Action, time: Timestamp) {
        self.0.note((client, action), 1, time);
    }

    /// Returns the remembered permission denials as protobuf messages, oldest first.
    pub(super) fn to_pb(&self) -> Vec<pb::Denial> {
        let denials = self.0.iter().map(|Entry { event, sum, last }| {
            let (client, action) = &**event;
            pb::Denial {
                principal: client.principal.clone(),
                host: client.address.map(|address| address.to_string()).unwrap_or_default(),
                operation: action.operation.to_pb().into(),
                resource_type: action.resource_type.into(),
                name: action.name.clone(),
                count: *sum,
                last_ms: last.get(),
            }
        });
        denials.collect()
    }
}
