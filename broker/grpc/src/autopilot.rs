//! The service `flowstone.v1.Autopilot`. [`flowstone_broker_autopilot::calls`] has the functions behind the calls.

use flowstone_broker_autopilot::calls;
use flowstone_broker_node::metrics::Api;

use crate::calls::{Call, unary_calls};

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::Admin, node:
    DescribeAutopilotRequest => calls::describe,
    PauseAutopilotRequest => calls::pause,
    MaintainBrokerRequest => calls::maintain,
    UnpinPartitionsRequest => calls::unpin,
};
