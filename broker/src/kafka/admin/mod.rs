//! APIs that create, change and describe topics, settings and replicas.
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
    ElectLeaders => elect_leaders::elect_leaders,
    AlterPartitionReassignments => reassignments::alter,
    ListPartitionReassignments => reassignments::list,

    SaslHandshake => security::sasl_handshake,
    SaslAuthenticate => security::sasl_authenticate,
    DescribeAcls => security::describe_acls,
    CreateAcls => security::create_acls,
    DeleteAcls => security::delete_acls,
    DescribeClientQuotas => security::describe_quotas,
    AlterClientQuotas => security::alter_quotas,
    DescribeUserScramCredentials => security::describe_passwords,
    AlterUserScramCredentials => security::alter_passwords,
}
