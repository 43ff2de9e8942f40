//! The calls that brokers send to the controller's autopilot.

use flowstone_protocol::{Error, ErrorCode, pb};

use crate::wire::{Partitions, ReportPart};

flowstone_broker_node::broker_calls! {
    malformed = malformed;
    /// The response says whether the part was accepted.
    ReportLoads(ReportPart) -> bool, Harmless, "AutopilotReport";
    /// Names the partitions whose leaders a person has chosen.
    LeadersChosen(Partitions) -> (), Harmless, "AutopilotLeadersChosen";
    Describe(pb::DescribeAutopilotRequest) -> pb::DescribeAutopilotResponse, Harmless, "DescribeAutopilot";
    Pause(pb::PauseAutopilotRequest) -> pb::PauseAutopilotResponse, Harmless, "PauseAutopilot";
    Maintain(pb::MaintainBrokerRequest) -> pb::MaintainBrokerResponse, Harmless, "MaintainBroker";
    Unpin(pb::UnpinPartitionsRequest) -> pb::UnpinPartitionsResponse, Harmless, "UnpinPartitions";
}

fn malformed(_call: &str, reason: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, format!("another broker's message for the autopilot is malformed: {reason}"))
}
