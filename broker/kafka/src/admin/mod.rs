//! APIs that create, change and describe topics, settings, replicas and access rules.
//!
//! Every broker accepts these requests, and forwards changes to the controller.

mod create_partitions;
mod create_topics;
mod delete_records;
mod delete_topics;
mod elect_leaders;
mod items;
mod log_dirs;
mod lookup;
mod mutation_quota;
mod reassignments;
mod refusal;
mod security;
mod settings;

handlers! {
    CreateTopics => create_topics::create_topics,
    CreatePartitions => create_partitions::create_partitions,
    DeleteTopics => delete_topics::delete_topics,
    DeleteRecords => delete_records::delete_records,

    DescribeConfigs => settings::describe::describe,
    AlterConfigs => settings::alter::replace,
    IncrementalAlterConfigs => settings::alter::change,
    ListConfigResources => settings::resources::list,

    DescribeLogDirs => log_dirs::describe_log_dirs,
    AlterReplicaLogDirs => log_dirs::alter_replica_log_dirs,
    ElectLeaders => elect_leaders::elect_leaders,
    AlterPartitionReassignments => reassignments::alter,
    ListPartitionReassignments => reassignments::list,

    DescribeAcls => security::acls::describe,
    CreateAcls => security::acls::create,
    DeleteAcls => security::acls::delete,
    DescribeClientQuotas => security::quotas::describe,
    AlterClientQuotas => security::quotas::alter,
    DescribeUserScramCredentials => security::passwords::describe,
    AlterUserScramCredentials => security::passwords::alter,
}
