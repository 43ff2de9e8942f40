//! Links that carry Raft messages in the gRPC streams `Votes` and `Appends`. A broker uses them until it knows that the
//! cluster's feature level allows frames, and wherever frames do not get through.

pub(super) mod incoming;
pub(super) mod outgoing;
