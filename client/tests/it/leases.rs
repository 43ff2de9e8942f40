//! Tests members that get their partitions as leases, and the assignor `tasks`, against a real broker.

use std::collections::BTreeSet;
use std::time::Duration;

use flowstone_client::{
    Assignor, Client, Cursor, ErrorCode, GroupBuilder, Lease, LeaseHolder, LeaseState, NewTopic, Record, StopAt,
};
use flowstone_test_support::{soon, until};
use futures::FutureExt;

use crate::support::proxy::Proxy;
use crate::support::restartable;
use crate::testkit::TestBroker;

const SETTINGS: &[(&str, &str)] = &[("cluster.internal_partitions", "2"), ("group.session_timeout_min", "100 ms")];
const LEAVE_MAX: Duration = Duration::from_secs(30);

/// Starts a broker with the topics `t` and `u`.
async fn start(partitions: [i32; 2]) -> (TestBroker, Client) {
    let broker = restartable(SETTINGS).await;
    let client = broker.client().await.unwrap();
    for (topic, partitions) in ["t", "u"].into_iter().zip(partitions) {
        client.admin().create_topic(NewTopic::new(topic).partitions(partitions)).await.unwrap();
    }
    (broker, client)
}

/// A member with so long a session that no test can depend on a timeout.
fn member(client: &Client) -> GroupBuilder {
    client.group("g").topic("t").topic("u").assignor(Assignor::Tasks).session_timeout(Duration::from_secs(120))
}

fn at(offset: i64) -> Cursor {
    Cursor { offset, leader_epoch: -1 }
}

/// A member, and the leases that it has not dropped.
struct Process {
    holder: LeaseHolder,
    leases: Vec<Lease>,
}

impl Process {
    async fn join(builder: GroupBuilder) -> Self {
        Self { holder: soon("a membership", builder.join_for_leases()).await.unwrap(), leases: Vec::new() }
    }

    /// Takes new leases until `is_reached` returns true.
    async fn until(&mut self, what: &str, is_reached: impl Fn(&Self) -> bool) {
        while !is_reached(self) {
            self.leases.extend(soon(what, self.holder.changed()).await.unwrap());
        }
    }

    fn tasks(&self, state: LeaseState) -> Vec<i32> {
        let leases = self.leases.iter().filter(|lease| lease.state() == state);
        leases.map(Lease::partition).collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn release(&mut self) {
        self.leases.retain(|lease| lease.state() == LeaseState::Held);
    }

    /// Reports that the member's tasks and copies are current.
    fn report_current(&self) {
        let tasks = self.tasks(LeaseState::Held).into_iter().chain(self.holder.standby_tasks().iter().copied());
        self.holder.report(tasks.map(|task| (task, 0)));
    }
}

/// Returns the tasks that each member should own and copy, as the coordinator describes them, sorted.
async fn described(client: &Client) -> Vec<(Vec<i32>, Vec<i32>)> {
    let members = client.admin().describe_group("g").await.unwrap().members.into_iter().map(|member| {
        let tasks: BTreeSet<i32> = member.target.iter().map(|it| it.partition).collect();
        (tasks.into_iter().collect(), member.standby_tasks)
    });
    let mut members: Vec<_> = members.collect();
    members.sort();
    members
}

/// Starts members with one standby per task, and lets them catch up until each has two tasks and two copies.
async fn balanced(client: &Client, names: &[&str]) -> Vec<Process> {
    let mut all = Vec::new();
    for name in names {
        all.push(Process::join(member(client).standbys(1).instance_id(*name)).await);
    }
    until("a balance", async || {
        for process in &mut all {
            process.leases.extend(process.holder.changed().now_or_never().into_iter().flat_map(Result::unwrap));
            process.release();
            process.report_current();
        }
        let shares = all.iter().map(|it| (it.tasks(LeaseState::Held), it.holder.standby_tasks().to_vec()));
        let mut shares: Vec<_> = shares.collect();
        shares.sort();
        let is_even = all.iter().all(|it| it.leases.len() == 4 && it.holder.standby_tasks().len() == 2);
        is_even && shares == described(client).await
    })
    .await;
    all
}

#[tokio::test]
async fn task_moves_whole_after_warm_up_and_release() {
    let (broker, client) = start([2, 3]).await;
    let mut old = Process::join(member(&client)).await;
    old.until("all partitions", |it| it.leases.len() == 5).await;
    assert!(old.leases.iter().all(|lease| lease.committed().is_none()));

    let mut new = Process::join(member(&client).readiness([(1, 10_000)])).await;
    new.until("a warm-up", |it| !it.holder.standby_tasks().is_empty()).await;
    assert_eq!(described(&client).await, [(vec![], vec![1]), (vec![0, 1, 2], vec![])]);

    new.holder.report([(1, 9_999)]);
    old.until("the revocation", |it| !it.tasks(LeaseState::Revoked).is_empty()).await;
    assert_eq!((old.tasks(LeaseState::Held), old.tasks(LeaseState::Revoked)), (vec![0, 2], vec![1]));
    let revoked = old.leases.iter().find(|lease| (lease.topic(), lease.partition()) == ("t", 1)).unwrap();
    soon("a commit", revoked.commit(at(0))).await.unwrap();
    // The new owner goes on copying while it waits.
    assert_eq!(described(&client).await, [(vec![0, 2], vec![]), (vec![1], vec![1])]);
    assert!(new.holder.changed().now_or_never().is_none(), "the old owner still has its leases");

    old.release();
    new.until("the task", |it| it.leases.len() == 2).await;
    let granted: BTreeSet<_> =
        new.leases.iter().map(|it| (it.topic(), it.partition(), it.committed().map(|at| at.offset))).collect();
    assert_eq!(granted, [("t", 1, Some(0)), ("u", 1, None)].into());
    assert!(new.holder.standby_tasks().is_empty());
    broker.stop().await;
}

#[tokio::test]
async fn tasks_of_leaving_member_go_to_their_standbys() {
    let (broker, client) = start([6, 6]).await;
    let mut all = balanced(&client, &["a", "b", "c"]).await;
    let Process { holder, leases } = all.remove(0);
    let orphans: BTreeSet<i32> = leases.into_iter().map(|lease| lease.partition()).collect();
    // No member is ready, so no further task moves for the balance.
    let mut wanted = Vec::new();
    for process in &all {
        let copied = process.holder.standby_tasks().iter().copied();
        let inherited: Vec<i32> = copied.filter(|task| orphans.contains(task)).collect();
        process.holder.report(inherited.iter().map(|task| (*task, 20_000)));
        // The answer to a commit shows that the coordinator has read the report before it.
        soon("a commit", process.leases[0].commit(at(0))).await.unwrap();
        wanted.push(process.tasks(LeaseState::Held).into_iter().chain(inherited).collect::<BTreeSet<_>>());
    }
    holder.leave(LEAVE_MAX).await.unwrap();
    for (process, wanted) in all.iter_mut().zip(wanted) {
        let others: Vec<i32> = (0..6).filter(|task| !wanted.contains(task)).collect();
        process.until("its copies' tasks", |it| it.tasks(LeaseState::Held).iter().eq(&wanted)).await;
        process.until("copies of all other tasks", |it| it.holder.standby_tasks() == others).await;
    }
    broker.stop().await;
}

#[tokio::test]
async fn tasks_and_standbys_outlast_restarts_of_member_and_coordinator() {
    let (mut broker, client) = start([6, 6]).await;
    let mut all = balanced(&client, &["a", "b", "c"]).await;
    let before = described(&client).await;

    let (tasks, copies) = (all[0].tasks(LeaseState::Held), all[0].holder.standby_tasks().to_vec());
    let Process { holder, leases } = all.remove(0);
    drop(leases);
    holder.close(LEAVE_MAX).await.unwrap();
    let old_copies = tasks.iter().chain(&copies).map(|task| (*task, 10_000));
    let mut again = Process::join(member(&client).standbys(1).instance_id("a").readiness(old_copies)).await;
    again.until("its tasks", |it| it.leases.len() == 4 && it.holder.standby_tasks() == copies).await;
    assert_eq!(described(&client).await, before);
    again.report_current();
    all.push(again);

    broker.restart().await.unwrap();
    until("the same assignment", async || described(&client).await == before).await;
    assert!(all.iter().flat_map(|it| &it.leases).all(|lease| lease.state() == LeaseState::Held));
    broker.stop().await;
}

#[tokio::test]
async fn transaction_commits_position_only_while_lease_is_held() {
    let proxy = Proxy::start("127.0.0.1:1".parse().unwrap()).await;
    let address = proxy.address.to_string();
    let broker = TestBroker::with_config(&[SETTINGS, &[("advertise.client", &*address)]].concat()).await.unwrap();
    proxy.aim(broker.address().parse().unwrap());
    let client = Client::connect(&address).await.unwrap();
    client.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    let mut producer = soon("a producer", client.producer().transactional_id("id").build()).await.unwrap();
    let mut write = async |lease: &Lease, value: &str, to: Cursor| {
        let open = producer.begin().await?;
        let record = Record::to("t").value(value);
        if open.try_send(&record)?.is_none() {
            drop(open.send(record).await?);
        }
        open.consumed_to(lease, to);
        open.commit().await
    };
    let mut process = Process::join(member(&client).session_timeout(Duration::from_secs(3))).await;
    process.until("a lease", |it| it.leases.len() == 1).await;
    let position = Cursor { offset: 1, leader_epoch: 1 };
    soon("a commit", write(&process.leases[0], "held", position)).await.unwrap();

    proxy.go_silent();
    process.until("the loss", |it| it.leases[0].state() == LeaseState::Lost).await;
    proxy.heal();
    proxy.cut();
    process.until("a new lease", |it| it.leases.len() == 2).await;
    let [lost, new] = &process.leases[..] else { unreachable!() };
    assert_eq!((lost.state(), new.committed()), (LeaseState::Lost, Some(position)));
    let refused = soon("a refusal", write(lost, "lost", position)).await.unwrap_err();
    assert_eq!(refused.code(), ErrorCode::NotAssigned, "{refused}");
    assert_eq!(soon("a refusal", lost.commit(at(0))).await.unwrap_err().code(), ErrorCode::NotAssigned);

    let mut consumer = client.consumer().topic("t").stop_at(StopAt::End).build().await.unwrap();
    let mut values = Vec::new();
    while let Some(batch) = soon("a batch", consumer.next_batch()).await {
        values.extend(batch.unwrap().iter().map(|record| record.value_text().into_owned()));
    }
    assert_eq!(values, ["held"]);
    broker.stop().await;
}

#[tokio::test]
async fn too_many_standbys_or_reported_tasks_are_refused() {
    let (broker, client) = start([1, 1]).await;
    let long = (0..10_001).map(|task| (task, 0));
    for (builder, hint) in [(member(&client).standbys(17), "0 to 16"), (member(&client).readiness(long), "10000")] {
        let error = soon("a refusal", builder.join_for_leases()).await.unwrap_err();
        assert!(error.code() == ErrorCode::InvalidRequest && error.message().contains(hint), "{error}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn group_drops_tasks_when_no_member_requests_it() {
    let (broker, client) = start([1, 1]).await;
    let first = Process::join(member(&client)).await;
    let mut plain = Process::join(client.group("g").topic("t")).await;
    assert_eq!(client.admin().describe_group("g").await.unwrap().assignor, "tasks");
    first.holder.leave(LEAVE_MAX).await.unwrap();
    plain.until("the partition", |it| it.leases.len() == 1).await;
    assert_eq!(client.admin().describe_group("g").await.unwrap().assignor, "cooperative");
    broker.stop().await;
}
