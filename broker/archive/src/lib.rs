//! The archive's part in a Flowstone broker: its tasks and its gRPC service.
