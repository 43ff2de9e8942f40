//! The service `flowstone.v1.Rehearsals`. [`flowstone_broker_node::admin::rehearsal`] has the function behind its call.

use flowstone_broker_node::admin::rehearsal;
use flowstone_broker_node::metrics::Api;

use crate::calls::{Call, unary_calls};

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Admin, node:
    RehearseRequest => rehearsal::rehearse,
};
