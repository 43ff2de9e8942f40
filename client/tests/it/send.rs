//! Checks that every public future of the client can be awaited inside `tokio::spawn`. The compiler does the checking,
//! so the functions in this file never run. The only test checks that the file covers all public futures.

#![allow(clippy::print_stdout, reason = "examples talk on stdout")]

use std::time::Duration;

use flowstone_client::archive::{ListBackups, ReleaseHold, RestoreCluster, RestoreTopic, VerifyBackup};
use flowstone_client::keys::HistoryPage;
use flowstone_client::schemas::{
    AlterSettings, CheckSchema, DeleteVersions, GetSchema, GetVersion, ListSubjects, LookUpSchema, RegisterSchema,
    Schemas, Source,
};
use flowstone_client::security::{AccessTest, Acl, Operation, PrincipalChange, QuotaKind, Resource};
use flowstone_client::spaces::{AlterSpace, NewSpace, Spaces};
use flowstone_client::{
    Admin, AlterClusterConfig, AlterQueue, AlterTopic, Client, Condition, Consumer, Cursor, Event, GroupConsumer, Keys,
    NewQueue, NewTopic, OffsetSpec, Position, Producer, Record, Result, Secret, Security, SeekQueue, StartAt,
    TransactionalProducer,
};

use crate::testkit::TestBroker;

const SOON: Duration = Duration::from_secs(1);

/// Accepts only futures that `tokio::spawn` accepts. Other futures do not compile.
fn spawnable<T: Send + 'static>(_: impl Future<Output = T> + Send + 'static) {}

#[expect(dead_code, reason = "compiled, never run")]
fn schemas(schemas: Schemas, source: Source) {
    spawnable(async move {
        schemas.is_in_use().await?;
        schemas.register(RegisterSchema::new("s", source.clone())).await?;
        schemas.look_up(LookUpSchema::new("s", source.clone())).await?;
        schemas.check(CheckSchema::new("s", source)).await?;
        schemas.get(GetSchema::by_id(1)).await?;
        schemas.get_version(GetVersion::new("s", 1)).await?;
        schemas.subjects(ListSubjects::default()).await?;
        schemas.subject_page(ListSubjects::default()).await?;
        schemas.versions("s", true).await?;
        schemas.delete(DeleteVersions::all("s")).await?;
        schemas.settings(None).await?;
        schemas.alter_settings(AlterSettings::new(None)).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn queues(client: Client) {
    spawnable(async move {
        let (admin, queue) = (client.admin(), client.queue("q"));
        admin.create_queue(NewQueue::new("q")).await?;
        admin.alter_queue(AlterQueue::new("q")).await?;
        admin.seek_queue(SeekQueue::new("q")).await?;
        admin.list_queues(true).await?;
        admin.count_dead_letters(&admin.describe_queue("q", 1).await?.queue).await?;
        admin.change_job(flowstone_client::admin::ChangeJob::drop("q", 0, 0)).await?;
        admin.retry_dead_letters(&admin.plan_retry("q", |_| true).await?).await?;
        admin.delete_queue("q", false).await?;
        admin.delete_queue_with(flowstone_client::DeleteQueue::new("q")).await?;
        admin.list_deleted_queues().await?;
        admin.undelete_queue(flowstone_client::UndeleteQueue::new("q")).await?;
        admin.purge_queue("q", None).await?;
        queue.take(1, SOON).await?;
        queue.settle(&[]).await?;
        let mut worker = queue.start().await?;
        worker.next_jobs(2).await;
        if let Some(job) = worker.next_job().await.transpose()? {
            spawnable(job.lock_lost());
            spawnable(job.accept());
        }
        worker.close(SOON).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn client(servers: String) {
    spawnable(async move {
        let client = Client::connect(&servers).await?;
        client.partition_count("t").await?;
        client.topic_id("t").await?;
        client.producer().build().await?;
        client.group("g").topic("t").join().await?;
        client.consumer().topic("t").build().await?;
        client.producer().transactional_id("id").build().await?;
        Client::builder(servers).connect().await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn producer(producer: Producer) {
    spawnable(async move {
        for number in 0..3 {
            producer.send(Record::to("t").key("k").value(number.to_string())).await?.await?;
        }
        producer.flush().await?;
        producer.close(SOON).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn keys(keys: Keys, values: Vec<String>) {
    spawnable(async move {
        let version = keys.get("k").await?.version();
        keys.partition("k").await?;
        keys.history("k").await?;
        keys.history_from("k", 1).await?;
        keys.history_page("k", HistoryPage::new()).await?;
        keys.append("k", version, values.iter().map(|value| Event::new(value.trim()))).await?;
        keys.append_with_id("k", version, [Event::new("v")], [0; 16]).await?;
        keys.delete("k", Condition::Any).await?;
        keys.update("k", |history| Ok([Event::json(&history.records().len())?])).await?;
        keys.get_current("k").await?;
        keys.check_erase("k").await?;
        keys.erase("k").await?;
        keys.erasure("k").await?;
        keys.metadata().await?;
        keys.call_broker(1, &flowstone_protocol::pb::DescribeErasureRequest::default()).await?;
        keys.status().await?;
        keys.verify(0, 1, |done, total| println!("{done} of {total}")).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn consumer(mut consumer: Consumer) {
    spawnable(async move {
        while let Some(batch) = consumer.next_batch().await {
            for record in &batch? {
                println!("{}", record.value_text());
                consumer.end_offsets().await?;
            }
            consumer.next_record().await.transpose()?;
            consumer.seek_to("t", 0, StartAt::Latest).await?;
        }
        Result::Ok(())
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn group(mut group: GroupConsumer) {
    spawnable(async move {
        let mut events = group.events();
        events.next().await;
        while let Some(batch) = group.next_batch().await {
            for record in &batch? {
                println!("{}", record.value_text());
                group.commit().await?;
            }
            group.next_record().await.transpose()?;
            group.commit_async().await?;
            group.commit_positions(&[Position::new("t", 0, 1)]).await?;
            group.not_reached(&[Position::new("t", 0, 1)]).await?;
        }
        group.close(SOON).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn leases(client: Client, at: Cursor) {
    spawnable(async move {
        let mut holder = client.group("g").topic("t").join_for_leases().await?;
        let mut reader = client.consumer().reader()?;
        for lease in holder.changed().await? {
            reader.add(lease.topic(), lease.partition(), at).await?;
            reader.add_batches(lease.topic(), lease.partition(), 0..1).await?;
            lease.commit(reader.next().await?.next).await?;
        }
        holder.commit_all(&[]).await?;
        holder.leave(SOON).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn transactions(mut group: GroupConsumer, mut producer: TransactionalProducer) {
    spawnable(async move {
        while let Some(batch) = group.next_batch().await {
            let batch = batch?;
            producer
                .transaction(async move |t| {
                    for record in &batch {
                        t.send(Record::to("t").key(record.key_bytes()).value(record.value_bytes())).await?;
                    }
                    t.consumed(&batch);
                    Ok(())
                })
                .await?;
            let by_hand = producer.begin().await?;
            by_hand.send(Record::to("t")).await?;
            by_hand.flush().await?;
            by_hand.commit_and_begin().await?.commit().await?;
            producer.begin().await?.abort().await?;
        }
        producer.close(SOON).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn topics(admin: Admin) {
    spawnable(async move {
        let name = String::from("t");
        admin.create_topic(NewTopic::new(&name)).await?;
        admin.create_topic_if_missing(NewTopic::new(&name)).await?;
        admin.alter_topic(AlterTopic::new(&name)).await?;
        admin.describe_topic(&name).await?;
        admin.list_topics().await?;
        admin.list_all_topics().await?;
        admin.trim(&name, 0, 1).await?;
        admin.trim_to_end(&name, 0).await?;
        admin.acknowledge_loss(&name, None, true).await?;
        admin.topic_offsets(&name, OffsetSpec::End).await?;
        admin.list_offsets(&[(&name, 0, OffsetSpec::End)]).await?;
        admin.list_offsets_linearizable(&[(&name, 0, OffsetSpec::End)]).await?;
        admin.delete_topic_with(flowstone_client::DeleteTopic::new(&name)).await?;
        admin.trim_as_copier("m", &name, 0, 0).await?;
        admin.undelete_window().await?;
        admin.check_undoable("t").await?;
        admin.list_deleted_topics(Some(&name)).await?;
        admin.undelete_topic(flowstone_client::UndeleteTopic::new(&name)).await?;
        admin.purge_topic(&name, None).await?;
        admin.delete_topic(&name).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn cluster(admin: Admin) {
    spawnable(async move {
        let name = String::from("t");
        admin.describe_cluster().await?;
        admin.ask_broker(&name).await?;
        admin.call_controller(&flowstone_protocol::pb::WhoAmIRequest {}).await?;
        admin.call_leader(&name, 0, &flowstone_protocol::pb::ListErasuresRequest::default()).await?;
        admin.cluster_health().await?;
        admin.cluster_health_without(1).await?;
        admin.cluster_config().await?;
        admin.alter_cluster_config(AlterClusterConfig::new()).await?;
        admin.feature_level().await?;
        admin.describe_upgrade().await?;
        admin.hold_upgrade().await?;
        admin.resume_upgrade().await?;
        admin.finish_upgrade(true).await?;
        admin.plan_drain(1).await?;
        admin.drain_broker(1).await?;
        admin.undo_drain(1).await?;
        admin.plan_decommission(1).await?;
        admin.decommission_broker(1).await?;
        admin.plan_replace(1, 2).await?;
        admin.replace_broker(1, 2).await?;
        admin.plan_move(&name, 0, &[1]).await?;
        admin.move_partition(&name, 0, &[1]).await?;
        admin.shift_partition(&name, 0, &[1]).await?;
        admin.cancel_move(&name, 0).await?;
        admin.list_moves().await?;
        admin.cancel_moves(flowstone_client::WhichMoves::All).await?;
        admin.plan_cancel_moves(flowstone_client::WhichMoves::All).await?;
        admin.notes_after_cancel(&[1]).await;
        admin.describe_autopilot().await?;
        admin.pause_autopilot().await?;
        admin.resume_autopilot().await?;
        admin.maintain_broker(1, SOON, true).await?;
        admin.end_maintenance(1, true).await?;
        admin.unpin(&name, None, true).await?;
        admin.transfer_leader(&name, 0, None).await?;
        admin.plan_rebalance(true).await?;
        admin.rebalance(true).await?;
        admin.plan_recovery(&name, 0, 1).await?;
        admin.plan_recovery_at(&name, 0, None, None).await?;
        admin.recover_partition_at(&name, 0, None, None).await?;
        admin.stop_waiting(1).await?;
        admin.limits().await?;
        admin.rehearse(Vec::new()).await?;
        admin.forget_transactional_ids(&name, std::time::Duration::ZERO, true).await?;
        admin.plan_empty_recovery(&name, 0, None).await?;
        admin.recover_partition_empty(&name, 0, None).await?;
        admin.plan_recovery_from_backup(&name, 0).await?;
        admin.recover_partition_from_backup(&name, 0).await?;
        admin.recover_partitions(admin.plan_recoveries(Some(&name)).await?).await;
        admin.recover_partition(&name, 0, 1).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn mirrors(client: flowstone_client::Client, mirrors: flowstone_client::Mirrors, name: String, topics: Vec<String>) {
    tokio::spawn(async move {
        mirrors.list().await?;
        mirrors.describe(&name).await?;
        mirrors.end(&name, &topics, true).await?;
        mirrors.freeze(&topics, true).await?;
        mirrors.forget(&name, None, &topics, true).await?;
        client.erasure_copies(&name, &[]).await?;
        client.mark_deleted_topics(&Default::default()).await?;
        mirrors.erasing().gone_topics().await?;
        mirrors.erasing().unlisted_topics(Vec::new()).await?;
        mirrors.erasing().order(&name, &[], true).await?;
        mirrors.erasing().copies(&name, &[], &[]).await?;
        mirrors.erasing().copies_of_gone(&name, &[]).await?;
        mirrors.unfreeze(&topics, true).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn archive(archive: flowstone_client::Archive, name: String) {
    spawnable(async move {
        archive.status().await?;
        archive.plan_enable().await?;
        archive.enable().await?;
        archive.create_backup().await?;
        archive.list_backups(Some(&name)).await?;
        archive.list_backups_with(ListBackups::new()).await?;
        archive.start_afresh(true).await?;
        archive.plan_start_afresh().await?;
        archive.verify_backup(VerifyBackup::new()).await?;
        archive.release_hold(ReleaseHold::new(&name)).await?;
        archive.plan_adopt(&name).await?;
        archive.adopt(&name).await?;
        archive.restore_topic(RestoreTopic::new(&name)).await?;
        archive.restore_cluster(RestoreCluster::new(&name)).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn groups_and_transactions(admin: Admin) {
    spawnable(async move {
        let name = String::from("g");
        admin.list_groups().await?;
        let described = admin.describe_group(&name).await?;
        admin.group_lag(&name).await?;
        admin.lag_of(&described).await?;
        admin.known_lag_of(&described, Duration::ZERO).await;
        admin.survey_groups(Some(&name)).await?;
        admin.survey_topics(true).await?;
        admin.survey_transactions(None).await?;
        admin.read_history(flowstone_client::HistoryOf::Cluster, flowstone_client::HistorySpan::Hour).await?;
        admin.plan_reset(&name, flowstone_client::ResetTo::End, &[], &[]).await?;
        admin.plan_seek(&name, &flowstone_client::SeekTo::Shift(1), &[], &[]).await?;
        admin.retention_losses(&[]).await?;
        admin.cluster_losses(&[]).await;
        admin.retention_loss(&admin.describe_topic(&name).await?).await;
        admin.key_partitioner(&name).await?;
        admin.placement(&name).await?;
        admin.placement_warning(&AlterTopic::new(&name)).await;
        if let Some(ticket) = admin.plan_resend(&flowstone_client::resend::Resend::of(&name), |_| true).await?.ticket {
            admin.resend(&ticket, |_| true).await?;
        }
        admin.reset_offsets(&name, &[Position::new("t", 0, 1)], true).await?;
        admin.delete_group(&name).await?;
        admin.remove_members(&name, &[]).await?;
        admin.delete_offsets(&name, &name).await?;
        admin.list_transactions(None).await?;
        admin.describe_transaction(&name).await?;
        admin.abort_transaction(&name).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn security(security: Security, name: String, password: Secret) {
    spawnable(async move {
        password.reveal().await?;
        security.who_am_i().await?;
        security.create_user(&name, &password).await?;
        security.set_password(&name, &password).await?;
        security.disable_user(&name).await?;
        security.enable_user(&name).await?;
        security.delete_user(&name).await?;
        security.grant_role("viewer", &name).await?;
        security.revoke_role("viewer", &name).await?;
        security.alter_principals([PrincipalChange::create(&name)]).await?;
        security.list_principals().await?;
        security.list_revoked_names().await?;
        let acl = Acl::allow(&name, Operation::Describe, Resource::Cluster);
        security.add_acls([acl.clone()]).await?;
        security.remove_acls([acl]).await?;
        security.list_acls().await?;
        security.set_quotas(&name, [(QuotaKind::Requests, 100)]).await?;
        security.unset_quotas(&name, [QuotaKind::Requests]).await?;
        security.change_quotas(&name, [(QuotaKind::Requests, None)]).await?;
        security.list_quotas().await?;
        security.list_copied_principals().await?;
        security.list_copied_acls().await?;
        security.list_copied_quotas().await?;
        security.doubt_about_grantee(&name).await;
        security.doubt_about_role(&name).await;
        security.test_access(AccessTest::new(&name, Operation::Describe, Resource::Cluster)).await?;
        security.list_denials().await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn spaces(spaces: Spaces, name: String) {
    spawnable(async move {
        spaces.create(NewSpace::new(&name, &name)).await?;
        spaces.alter(AlterSpace::new(&name)).await?;
        spaces.delete(&name, false).await?;
        spaces.plan_deletion(&name).await?;
        spaces.describe_own().await?;
        spaces.list().await?;
        spaces.list_without_use().await?;
        spaces.describe(&name).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn usage(admin: Admin) {
    spawnable(async move {
        admin.list_topic_clients(&["t"], SOON).await?;
        admin.list_topic_use(SOON).await?;
        admin.sum_space_usage(SOON).await?;
        admin.sum_rack_traffic(SOON).await?;
        admin.measure_rack_traffic(SOON).await?;
        admin.list_connections(None).await
    });
}

#[expect(dead_code, reason = "compiled, never run")]
fn test_broker() {
    spawnable(async move {
        TestBroker::start().await?;
        let mut broker = TestBroker::with_config(&[("topic.max.message.bytes", "2 MiB")]).await?;
        broker.client().await?;
        broker.restart().await?;
        broker.stop().await;
        Result::Ok(())
    });
}

/// Returns the names of the public functions in the Rust code `source` that are `async` or return `impl Future`.
fn public_futures(source: &str) -> impl Iterator<Item = &str> {
    let plain = source.split("pub fn ").skip(1).filter(|rest| {
        let signature = rest.split('{').next().unwrap_or_default();
        signature.contains("-> impl Future")
    });
    let functions = source.split("pub async fn ").skip(1).chain(plain);
    functions.filter_map(|rest| rest.split(['(', '<']).next())
}

#[test]
fn every_public_future_is_in_this_file() {
    fn sources(folder: &std::path::Path, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => sources(&path, found),
                false => found.push(std::fs::read_to_string(path).unwrap()),
            }
        }
    }
    let mut texts = Vec::new();
    sources(&std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut texts);
    let here = include_str!("send.rs");
    let names: Vec<&str> = texts.iter().flat_map(|text| public_futures(text)).collect();
    assert!(["next_batch", "end_offsets", "not_reached"].iter().all(|name| names.contains(name)), "{names:?}");
    for name in names {
        assert!(here.contains(&format!(".{name}(")) || here.contains(&format!("::{name}(")), "add {name} to this file");
    }
}
