//! Measures memory and time of the metadata in a large cluster, for the figures in `docs/internals/scaling.md`.
//!
//! Run them with
//! `cargo test --profile dist -p flowstone-coordination --lib scaling -- --ignored --nocapture --test-threads 1`.

use std::time::{Duration, Instant};

use flowstone_protocol::peer::{BrokerHeartbeatRequest, Caller, HeartbeatRow, LeaderRow};
use flowstone_protocol::{BrokerId, LeaderEpoch, Offset, Term, Timestamp, TopicId, TopicPartition};
use flowstone_replication::{Commanded, Machine};
use prost::Message;

use super::commands::{
    CreateTopic, Leadership, MetadataCommand, MetadataReply, MetadataRules, MoveProgress, ReplaceBroker,
};
use super::liveness::Liveness;
use super::placement::SeededRandom;
use super::table::{BrokerLoad, MetadataTable};
use super::testing::{Cluster, rules};
use super::usage::Usage;
use super::{balance, upkeep};
use crate::coordinator::{Coordinator, StateMachine};
use crate::partition_machine::PartitionMachine;

#[derive(Clone, Copy, Debug)]
struct Size {
    brokers: usize,
    topics: usize,
    partitions_per_topic: i32,
}

impl Size {
    fn partitions(self) -> usize {
        self.topics * self.partitions_per_topic as usize
    }
}

/// Returns a cluster with ten racks, where each partition has three replicas and a leader.
fn grown(size: Size) -> Cluster {
    let racks: Vec<String> = (0..size.brokers).map(|broker| format!("rack-{}", broker % 10)).collect();
    let racks: Vec<&str> = racks.iter().map(String::as_str).collect();
    let limits = MetadataRules { topics_max: usize::MAX, partitions_max: usize::MAX, ..rules() };
    let mut cluster = Cluster::with_rules(&racks, limits);
    for topic in 0..size.topics {
        cluster.create(&format!("a-topic-with-a-name-{topic}"), size.partitions_per_topic, 3);
    }
    let preferred: Vec<(TopicPartition, BrokerId)> =
        cluster.table().entries().map(|(_, tp, entry)| (tp, entry.replicas()[0].broker)).collect();
    for (tp, broker) in preferred {
        cluster.lead(tp, broker.get(), 1);
    }
    cluster
}

/// Returns the metadata commands that record new leaders for the partitions led by the failed broker `dead`. There is
/// one command for each broker that takes over partitions.
fn taken_over(table: &MetadataTable, dead: BrokerId) -> Vec<MetadataCommand> {
    let mut draws = SeededRandom::from_seed(5);
    let mut by_broker = std::collections::BTreeMap::<BrokerId, Vec<Leadership>>::new();
    for (_, tp, entry) in table.entries() {
        if entry.leader().is_some_and(|leader| leader.broker == dead) {
            let others: Vec<_> = entry.replicas().iter().filter(|place| place.broker != dead).collect();
            let next = others[draws.next() as usize % others.len()];
            let leadership = Leadership { tp, replica: next.replica, epoch: LeaderEpoch::new(2) };
            by_broker.entry(next.broker).or_default().push(leadership);
        }
    }
    by_broker.into_iter().map(|(broker, leaders)| MetadataCommand::LeadersChanged { broker, leaders }).collect()
}

/// Returns the size in bytes of the record batch that `command` would append to the metadata log.
fn batch_bytes(machine: &mut Coordinator<MetadataTable>, command: MetadataCommand) -> usize {
    let Commanded { batch, reply } = machine.command(command, Timestamp::new(1_700_000_000_000));
    reply.expect("decided");
    batch.map_or(0, |batch| batch.len())
}

fn leading(table: &MetadataTable) -> Coordinator<MetadataTable> {
    let (mut machine, _) = Coordinator::new(table.clone());
    machine.lead(Term::new(1));
    machine
}

#[test]
fn checkpoint_and_takeover_records_stay_small() {
    let size = Size { brokers: 40, topics: 10, partitions_per_topic: 200 };
    let mut cluster = grown(size);
    let per_partition = cluster.table().checkpoint().len() / size.partitions();
    assert!(per_partition <= 60, "{per_partition} bytes of checkpoint for each partition");

    let dead = BrokerId::new(17);
    let led = cluster.table().load(dead).leads as usize;
    assert_eq!(led, size.partitions() / size.brokers, "leaders are spread evenly");
    cluster.fence(17);
    let takeovers = taken_over(cluster.table(), dead);
    // The partitions of one broker share their other replicas with many brokers, so no broker takes over a large part.
    assert!(takeovers.len() >= led / 3, "{} brokers for {led} partitions", takeovers.len());
    let mut machine = leading(cluster.table());
    for command in &takeovers {
        let MetadataCommand::LeadersChanged { leaders, .. } = command else { panic!("{command:?}") };
        let bytes = batch_bytes(&mut machine, command.clone());
        assert!(bytes <= 90 + leaders.len() * 32, "{bytes} bytes for {} leaders", leaders.len());
    }
    let before = cluster.log.len();
    cluster.run_all(takeovers.clone());
    assert_eq!(cluster.log.len() - before, takeovers.len());
    assert_eq!(cluster.table().load(dead), BrokerLoad { leads: 0, ..cluster.table().load(dead) });
}

#[test]
fn captured_state_is_encoded_without_later_changes() {
    let mut cluster = grown(Size { brokers: 3, topics: 2, partitions_per_topic: 3 });
    let (mut machine, before) = (leading(cluster.table()), cluster.table().checkpoint());
    let captured = machine.capture();
    cluster.run_all(taken_over(cluster.table(), BrokerId::new(1)));
    machine.restore(&cluster.table().checkpoint()).expect("own bytes");
    assert_ne!(machine.capture().encode(), before);
    assert_eq!(captured.encode(), before);
}

/// Returns the resident memory of this process in bytes.
fn resident() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
    kib.and_then(|kib| kib.trim().parse::<usize>().ok()).expect("a number") << 10
}

/// Returns the processor time of this thread. The kernel updates it every few milliseconds.
fn on_processor() -> Duration {
    let schedstat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
    let nanoseconds = schedstat.split(' ').next().and_then(|nanoseconds| nanoseconds.parse().ok());
    Duration::from_nanos(nanoseconds.expect("a number"))
}

/// Runs `run` and returns its result and duration. Uses CPU time, which excludes other programs, or elapsed time if the
/// run is too short to measure that way.
fn timed<T>(run: impl FnOnce() -> T) -> (T, Duration) {
    let (start, started) = (on_processor(), Instant::now());
    let result = run();
    let (took, elapsed) = (on_processor() - start, started.elapsed());
    (result, if took > Duration::from_millis(20) { took } else { elapsed })
}

#[test]
#[ignore = "measures, with an optimised build and alone; see the top of the file"]
fn measure_wait_for_checkpoint() {
    let cluster = grown(Size { brokers: 500, topics: 2_000, partitions_per_topic: 100 });
    let machine = PartitionMachine::Metadata(leading(cluster.table()).into());
    let turns = [(); 3].map(|()| {
        let (captured, waited) = timed(|| machine.capture());
        [waited, timed(|| captured.encode()).1]
    });
    let [waited, encoded] = [0, 1].map(|part| {
        let mut times = turns.map(|turn| turn[part]);
        times.sort_unstable();
        times[1]
    });
    eprintln!("a checkpoint: its thread's partitions wait {waited:?}, and another thread encodes for {encoded:?}");
    assert!(waited < encoded / 10);
}

#[test]
#[ignore = "measures, with an optimised build and alone; see the top of the file"]
fn measure_large_cluster() {
    let size = Size { brokers: 500, topics: 2_000, partitions_per_topic: 100 };
    let (mut cluster, took) = timed(|| grown(size));
    eprintln!("{size:?}: {} partitions, made in {took:?}, {} records", size.partitions(), cluster.log.len());

    // Measures the memory of tables that were read from a checkpoint. The first tables are not counted: they leave free
    // memory behind that later ones use again.
    let (checkpoint, wrote) = timed(|| cluster.table().checkpoint());
    eprintln!(
        "checkpoint: {:.1} MB, {:.1} bytes per partition, written in {wrote:?}",
        checkpoint.len() as f64 / 1e6,
        checkpoint.len() as f64 / size.partitions() as f64
    );
    let mut tables = Vec::new();
    let mut before = 0;
    let mut read = Duration::ZERO;
    for round in 0..6 {
        if round == 2 {
            before = resident();
        }
        let mut table = MetadataTable::new(rules());
        read = timed(|| table.restore(&checkpoint).expect("own bytes")).1;
        tables.push(table);
    }
    let each = (resident() - before) as f64 / 4.0;
    eprintln!(
        "memory: {:.1} MB a table, {:.0} bytes per partition; read from the checkpoint in {read:?}",
        each / 1e6,
        each / size.partitions() as f64
    );
    let before = resident();
    let (copies, took) = timed(|| (0..10).map(|_| tables[0].clone()).collect::<Vec<_>>());
    eprintln!(
        "a copy (taken when a controller begins to lead): {:?}, {:.2} MB",
        took / 10,
        (resident() - before) as f64 / 10e6
    );
    drop(copies);

    // Commands after the death of a broker.
    let dead = BrokerId::new(123);
    let load = cluster.table().load(dead);
    let fence = MetadataCommand::FenceBroker { broker: dead, incarnation: cluster.incarnation(123) };
    let takeovers = taken_over(cluster.table(), dead);
    let mut machine = leading(cluster.table());
    let rows: usize = takeovers
        .iter()
        .map(|command| match command {
            MetadataCommand::LeadersChanged { leaders, .. } => leaders.len(),
            other => panic!("{other:?}"),
        })
        .sum();
    let bytes: usize = takeovers.iter().map(|command| batch_bytes(&mut machine, command.clone())).sum();
    eprintln!(
        "death of a broker with {} replicas, {} of them leaders: {} records with {rows} leaders, {bytes} bytes as batches",
        load.replicas,
        load.leads,
        takeovers.len() + 1
    );
    // The second time, a reader holds all topics, as a reply about all topics does. This is the worst case for copying.
    for held in [false, true] {
        let mut cluster_table = tables[usize::from(held)].clone();
        let reader = held.then(|| cluster_table.topics().cloned().collect::<Vec<_>>());
        let (applied, took) = timed(|| {
            let mut applied = 0;
            for command in std::iter::once(fence.clone()).chain(takeovers.clone()) {
                let (records, reply) = cluster_table.decide(command, Timestamp::new(1));
                reply.expect("decided");
                for record in records {
                    cluster_table.apply(record, Offset::new(10_000_000 + applied)).expect("decided here");
                    applied += 1;
                }
            }
            applied
        });
        eprintln!("  decided and applied, topics held by a reader: {held}: {:?} a record", took / applied as u32);
        drop(reader);
    }

    // Command that moves the dead broker's replicas to another broker.
    cluster.run(fence).expect("fenced");
    cluster.register_in(501, "rack-2");
    let mut machine = leading(cluster.table());
    let replace = |seed| {
        MetadataCommand::ReplaceBroker(ReplaceBroker { old: dead, new: BrokerId::new(501), seed, validate_only: false })
    };
    let (bytes, took) = timed(|| batch_bytes(&mut machine, replace(7)));
    eprintln!("replacing it: {bytes} bytes for 500 partitions, decided in {took:?}");
    let before = cluster.log.len();
    loop {
        let seed = cluster.draw();
        match cluster.run(replace(seed)).expect("decided") {
            MetadataReply::Moves { more: true, .. } => {}
            _ => break,
        }
    }
    let began = cluster.log.len() - before;
    let (tp, entry) = cluster.table().changing().next().map(|(tp, entry)| (tp, entry.clone())).expect("under way");
    let progress = MoveProgress {
        tp,
        may_remove: true,
        removed: entry.leaving().iter().map(|place| place.replica).collect(),
        wanted: entry.replicas().iter().map(|place| place.replica).collect(),
        seed: 1,
    };
    let mut machine = leading(cluster.table());
    let done = batch_bytes(&mut machine, MetadataCommand::MoveProgress(progress));
    eprintln!("  {began} records to begin, as many of {done} bytes to end");
    cluster.finish_moves();

    // Work that the controller repeats for ever: liveness and upkeep.
    let start = Instant::now();
    let mut liveness = Liveness::new(Duration::from_secs(6), start);
    let incarnations: Vec<(BrokerId, u64)> =
        cluster.table().brokers().map(|broker| (broker.id, broker.incarnation)).collect();
    let ((), heard) = timed(|| {
        for (broker, incarnation) in &incarnations {
            liveness.heard(*broker, *incarnation, false, start);
        }
    });
    let (_, due) = timed(|| liveness.due(cluster.table(), start));
    let (_, kept) = timed(|| upkeep::due(cluster.table(), &Usage::default(), 20, 1));
    eprintln!("all heartbeats handled: {heard:?}; dead brokers found: {due:?}; upkeep: {kept:?}");
    let caller = Caller {
        protocol_version: 1,
        cluster_id: vec![1; 16].into(),
        broker_id: 499,
        directory_id: vec![1; 16].into(),
        incarnation: 1,
        to_broker_id: 3,
        known_generation: None,
        dead_broker_ids: Vec::new(),
        unheard_ms: 0,
    };
    let idle = BrokerHeartbeatRequest {
        caller: Some(caller),
        metadata_applied: 1_000_000,
        disk_free_bytes: 1 << 42,
        disk_total_bytes: 1 << 43,
        ..Default::default()
    };
    let row = LeaderRow { topic_id: vec![1; 16].into(), partition: 99, leader_epoch: 9, replica_id: 1 };
    let heartbeat = HeartbeatRow {
        topic_high: 1,
        topic_low: 1,
        partition: 99,
        from: 1,
        to: 1,
        term: 9,
        commit: 1_000_000_000,
        lane: 0,
    };
    eprintln!(
        "bytes: a broker's heartbeat {}, each leader in it {}, a row of a group's heartbeat {}",
        idle.encoded_len(),
        row.encoded_len() + 2,
        heartbeat.encoded_len() + 2
    );

    // Commands of operators.
    let create = CreateTopic {
        name: "one-more".to_owned(),
        partitions: 100,
        replication_factor: 3,
        configs: Vec::new(),
        topic_id: TopicId::new(7),
        seed: 3,
        validate_only: true,
    };
    let (_, created) = timed(|| cluster.run(MetadataCommand::CreateTopic(create)).expect("decided"));
    let (usage, mut draws) = (Usage::default(), SeededRandom::from_seed(1));
    let (_, emptied) = timed(|| balance::emptied(cluster.table(), &usage, BrokerId::new(5), usize::MAX, &mut draws));
    eprintln!("a topic of 100 partitions placed in {created:?}; a drain planned in {emptied:?}");
}
