//! Pins the names of all calls between brokers, which brokers of other releases rely on.

use std::collections::BTreeSet;

use flowstone_broker_node::cluster::broker_calls::node_call_names;

/// Add the name of each new call. Never change or remove one that was released.
const PINNED: &str = "
    AbortOfProducer AcknowledgeLoss AddLostRanges
    AddLostSchemas AddTopicPartitions AdoptCluster AlterAcls AlterClusterConfig AlterPrincipals
    AlterQuotas AlterTopic AppendAudit AppendDeadLetters ApplyRules AutopilotLeadersChosen AutopilotReport
    BackupStep BeginMove CancelMove ChangeMirrorSource ClusterHealth CopyAccess CopyOffsets CopyPaces
    CreateAssignedTopic CreateBackup CreateMirrorTopic CreateTopic DecommissionBroker DeleteTopic DeleteTopicById
    DescribeArchive FurthestGroup HasSameSchemas
    DescribeAutopilot DescribeBrokerArchive DrainBroker EnableArchive EndMirror EnsureInternalTopic FetchTokenKeys
    FinishUpgrade FreezeTopics HandOnHeartbeat HasSchemas KeyIndex KeyStrays ListBackups ListDenials ListMirrors
    ListOffsets ListOffsetsOnceNew LocalRecords MaintainBroker MetadataEnd MovePartition PauseAutopilot ProbeArchive
    Rebalance RecoverMetadata RecoverPartition ReleaseHold ReplaceBroker ReportMirror ResolveSchemas RestoreCluster
    RestoreOffsets RestoreSchemas RestoreTopic SettleWriters StopWaiting SurveyReplica TrimPartition UnpinPartitions
    GiveWay KeptReplicas OweMarkers PurgeTopic RemoveReaders StoreCopiedEnds UndeleteTopic
    AddLogouts AlterOwnAcls AlterSpace CopySpaces CountSpaces CreateSpace DeleteSpace
    VerifyBackup queues.abort queues.change queues.copy queues.job queues.letters queues.name queues.offsets
    queues.progress queues.reopen queues.stalls queues.states
    copies.forget copies.missed copies.order copies.register copies.replicas
    parcels.load
    AlterOwnUsers NameLoss SpaceActivity
    usage.append usage.connections usage.recent usage.stored
";

#[test]
fn calls_between_brokers_keep_their_names_and_share_none() {
    let features = [
        flowstone_broker_archive::CALL_NAMES,
        flowstone_broker_autopilot::CALL_NAMES,
        flowstone_broker_copies::CALL_NAMES,
        flowstone_broker_keys::CALL_NAMES,
        flowstone_broker_mirror::CALL_NAMES,
        flowstone_broker_parcels::CALL_NAMES,
        flowstone_broker_queues::CALL_NAMES,
        flowstone_broker_schemas::CALL_NAMES,
        flowstone_broker_usage::CALL_NAMES,
    ];
    let mut declared = BTreeSet::new();
    for name in node_call_names().chain(features.concat()) {
        assert!(declared.insert(name), "two calls have the name `{name}`");
    }
    let pinned: BTreeSet<&str> = PINNED.split_whitespace().collect();
    let (gone, new) = (&pinned - &declared, &declared - &pinned);
    assert!(gone.is_empty(), "brokers of earlier releases still send {gone:?}");
    assert!(new.is_empty(), "add {new:?} to `PINNED`");
}
