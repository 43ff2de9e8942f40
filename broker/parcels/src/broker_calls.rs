//! The call between brokers that parcels need.

use flowstone_broker_node::cluster::broker_calls::Opaque;
use flowstone_protocol::{Error, ErrorCode};

flowstone_broker_node::broker_calls! {
    malformed = malformed;
    /// Has a broker load its sections of a parcel. The request is a `Load`, and the response the code of an `Answer`.
    LoadParcel(Opaque) -> u32, Harmless, "parcels.load";
}

fn malformed(call: &str, reason: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, format!("another broker's message `{call}` is malformed: {reason}"))
}
