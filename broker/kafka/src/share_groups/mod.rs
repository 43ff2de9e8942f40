//! Kafka's APIs for share groups (KIP-932). A share group is the queue with its name.

mod acknowledge;
mod acknowledgements;
pub(super) mod coordinator;
mod describe;
mod describe_offsets;
mod fetch;
mod heartbeat;
mod offsets;
mod partitions;
mod refusals;

handlers! {
    ShareGroupHeartbeat => heartbeat::share_group_heartbeat,
    ShareGroupDescribe => describe::share_group_describe,
    ShareFetch => fetch::share_fetch,
    ShareAcknowledge => acknowledge::share_acknowledge,
    DescribeShareGroupOffsets => describe_offsets::describe_share_group_offsets,
    AlterShareGroupOffsets => offsets::alter_share_group_offsets,
    DeleteShareGroupOffsets => offsets::delete_share_group_offsets,
}
