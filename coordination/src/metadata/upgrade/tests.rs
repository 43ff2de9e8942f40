//! Upgrades of a cluster from feature level 3 to 4, with controllers of both releases.

use std::time::{Duration, Instant};

use flowstone_basics::levels::gates;
use flowstone_basics::random::Random;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{BrokerRegistered, MetadataRecord};
use flowstone_protocol::{BrokerId, ClusterId, DirectoryId, ErrorCode, ReplicaId, Timestamp};

use super::stored::{self, HOLD, Release, WAITED};
use super::{Phase, Stopwatch, check_finish, check_level, is_under_way, phase, phase_with, summary};
use crate::access::Authority;
use crate::coordinator::StateMachine;
use crate::metadata::commands::{AlterClusterConfig, MetadataCommand, MetadataRules, Registration};
use crate::metadata::records::show_broker;
use crate::metadata::table::{MetadataTable, ReplicaLocation};
use crate::metadata::testing::{registration, rules};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);

struct World {
    table: MetadataTable,
    stopwatch: Stopwatch,
    /// The brokers whose disks hang.
    hung: Vec<BrokerId>,
    now: Instant,
    /// Source of incarnations, and of a wall clock that jumps by years.
    random: Random,
}

impl World {
    /// Returns a cluster whose brokers all run a release of this level.
    fn at(level: i32, brokers: i32, upgrade_wait: Duration) -> Self {
        let table = MetadataTable::new(MetadataRules { upgrade_wait, ..rules() });
        let (stopwatch, random) = (Stopwatch::default(), Random::from_seed(1));
        let mut world = Self { table, stopwatch, hung: Vec::new(), now: Instant::now(), random };
        let voter =
            ReplicaLocation { broker: BrokerId::new(1), directory: DirectoryId::new(1), replica: ReplicaId::new(1) };
        world.run(MetadataCommand::Found { cluster: ClusterId::new(9), voters: vec![voter], feature_level: level });
        (1..=brokers).for_each(|id| world.start(id, level));
        world
    }

    /// Returns three brokers that were upgraded a moment ago.
    fn upgraded() -> Self {
        let mut world = Self::at(3, 3, DAY);
        (1..=3).for_each(|id| world.start(id, 4));
        world
    }

    fn apply(&mut self, record: MetadataRecord) {
        self.table.apply(record, self.table.applied().next()).expect("applied");
    }

    fn run(&mut self, command: MetadataCommand) {
        let (records, reply) = self.table.decide(command, Timestamp::new((self.random.bits() >> 22).cast_signed()));
        reply.expect("decided");
        records.into_iter().for_each(|record| self.apply(record));
    }

    fn start(&mut self, id: i32, feature_level: i32) {
        let new = registration(id, id.unsigned_abs().into(), "", self.random.bits());
        self.run(MetadataCommand::RegisterBroker(Registration { feature_level, ..new }));
    }

    /// Restarts a broker while a broker of the older release is the controller.
    fn start_under_older(&mut self, id: i32, feature_level: i32) {
        let known = self.table.broker(BrokerId::new(id)).expect("registered");
        let Kind::BrokerRegistered(known) = show_broker(known) else { panic!("another record") };
        let record = BrokerRegistered { feature_level, incarnation: self.random.bits(), ..known };
        self.apply(MetadataRecord { record: Some(Kind::BrokerRegistered(record)) });
        self.stopwatch = Stopwatch::default();
    }

    fn fence(&mut self, id: i32) {
        let broker = BrokerId::new(id);
        let incarnation = self.table.broker(broker).expect("registered").incarnation;
        self.run(MetadataCommand::FenceBroker { broker, incarnation });
    }

    fn configure(&mut self, set: &[&str], unset: &str) {
        self.run(MetadataCommand::AlterClusterConfig(AlterClusterConfig {
            set: set.iter().map(|key| ((*key).to_owned(), "1".to_owned())).collect(),
            unset: vec![unset.to_owned()],
            authority: Authority::Admin,
            validate_only: false,
        }));
    }

    fn tick(&mut self) {
        if let Some(advance) = self.stopwatch.due(&self.table, &self.hung, self.now) {
            self.run(MetadataCommand::AdvanceUpgrade(advance));
        }
    }

    /// Lets the controller work for this long. Returns the cluster's level.
    fn pass(&mut self, time: Duration) -> i32 {
        self.tick();
        for _ in 0..time.as_secs() / MINUTE.as_secs() {
            self.now += MINUTE;
            self.tick();
        }
        self.tick();
        self.table.feature_level()
    }

    /// Returns whether a controller of the older release would raise the level.
    fn tempts_older(&self) -> bool {
        self.table.brokers().all(|broker| broker.feature_level > self.table.feature_level())
    }

    fn said(&self) -> String {
        summary(&self.table, &self.hung).map(|summary| summary.what).unwrap_or_default()
    }
}

#[test]
fn level_rises_after_a_day_despite_restarts_and_new_controllers() {
    let mut world = World::upgraded();
    let since = |world: &World| stored::release(&world.table, world.table.broker(BrokerId::new(2))?).map(|it| it.since);
    let first = since(&world).expect("stored");
    assert!(world.said().contains("rises to 4 in about 24 h"), "{}", world.said());
    assert_eq!(world.pass(12 * HOUR), 3);
    world.start(2, 4);
    let checkpoint = world.table.checkpoint();
    world.table.restore(&checkpoint).expect("restored");
    world.stopwatch = Stopwatch::default();
    assert_eq!(world.pass(12 * HOUR - MINUTE), 3);
    assert_eq!((phase(&world.table), since(&world)), (Phase::Waiting { left: MINUTE }, Some(first)));
    assert_eq!(world.pass(MINUTE), 4);
    assert_eq!((phase(&world.table), is_under_way(&world.table)), (Phase::Finished, false));
    assert!(!world.table.config().settings().keys().any(|key| stored::is_key(key)));
    assert_eq!(world.stopwatch.due(&world.table, &[], world.now + DAY), None);
}

#[test]
fn broker_that_goes_back_or_joins_restarts_the_day() {
    let changes: [fn(&mut World); 3] = [
        |world| [3, 4].into_iter().for_each(|level| world.start(2, level)),
        // No controller of the new release sees the broker while it is old.
        |world| [3, 4].into_iter().for_each(|level| world.start_under_older(2, level)),
        |world| world.start(4, 4),
    ];
    for change in changes {
        let mut world = World::upgraded();
        world.pass(23 * HOUR);
        change(&mut world);
        world.tick();
        assert_eq!(world.pass(DAY - MINUTE), 3);
        assert_eq!(world.pass(MINUTE), 4);
    }
}

#[test]
fn time_with_a_fenced_broker_or_a_paused_controller_does_not_count() {
    let mut world = World::upgraded();
    world.pass(HOUR);
    world.fence(3);
    assert_eq!((world.pass(2 * DAY), phase(&world.table)), (3, Phase::Paused { left: 23 * HOUR }));
    assert!(check_finish(&world.table).is_ok_and(|warning| warning.is_some_and(|it| it.contains("down: broker 3"))));
    world.start(3, 4);
    world.tick();
    world.now += 2 * DAY;
    world.tick();
    assert_eq!(phase(&world.table), Phase::Waiting { left: 23 * HOUR - 2 * MINUTE });

    // A broker restarts between the measurement and its command.
    let advance = world.stopwatch.due(&world.table, &[], world.now + MINUTE).expect("a minute has passed");
    world.start(1, 4);
    world.run(MetadataCommand::AdvanceUpgrade(advance));
    assert_eq!(phase(&world.table), Phase::Waiting { left: 23 * HOUR - 2 * MINUTE });
}

#[test]
fn hung_disk_pauses_the_wait_and_is_named() {
    let mut world = World::upgraded();
    world.pass(HOUR);
    world.hung.push(BrokerId::new(2));
    assert_eq!((world.pass(2 * DAY), phase_with(&world.table, &world.hung)), (3, Phase::Paused { left: 23 * HOUR }));
    assert!(world.said().ends_with("paused, with about 23 h left, while a disk hangs on broker 2"), "{}", world.said());
    world.hung.clear();
    assert_eq!((world.pass(23 * HOUR - MINUTE), world.pass(MINUTE)), (3, 4));
}

#[test]
fn hold_lasts_until_it_is_ended_or_the_upgrade_is_finished() {
    for brokers in [1, 3] {
        let mut world = World::at(3, brokers, DAY);
        world.configure(&[HOLD], WAITED);
        assert!(world.said().contains("the next upgrade is held"), "{}", world.said());
        for level in [4, 3, 4] {
            (1..=brokers).for_each(|id| world.start(id, level));
            assert_eq!(world.pass(2 * DAY), 3);
        }
        assert_eq!(phase(&world.table), Phase::Held);
        assert!(world.table.config().entries().all(|(key, ..)| !stored::is_key(&key)));
        world.run(MetadataCommand::RaiseFeatureLevel);
        assert_eq!((world.table.feature_level(), summary(&world.table, &[])), (4, None));
    }
    let mut world = World::upgraded();
    world.pass(23 * HOUR);
    world.configure(&[HOLD], WAITED);
    world.pass(2 * HOUR);
    world.configure(&[], HOLD);
    assert_eq!((world.pass(DAY - MINUTE), world.pass(MINUTE)), (3, 4));
}

#[test]
fn old_levels_single_brokers_and_a_wait_of_zero_rise_at_once() {
    for (from, brokers, wait, release, reached) in [
        (1, 3, DAY, 3, 3),
        (1, 3, DAY, 4, 3),
        (1, 1, DAY, 4, 4),
        (3, 1, DAY, 4, 4),
        (2, 3, Duration::ZERO, 4, 4),
        (3, 3, Duration::ZERO, 4, 4),
    ] {
        let mut world = World::at(from, brokers, wait);
        (1..=brokers).for_each(|id| world.start(id, release));
        world.tick();
        assert_eq!((world.table.feature_level(), world.tempts_older()), (reached, false), "{from} to {release}");
    }
}

#[test]
fn older_controller_never_finds_all_brokers_registered_above_the_level() {
    let mut world = World::at(3, 3, DAY);
    world.start_under_older(1, 4);
    world.start_under_older(2, 4);
    assert!(is_under_way(&world.table));
    world.start(3, 4);
    assert!(!world.tempts_older() && !is_under_way(&world.table));
    world.tick();
    assert!(world.table.brokers().all(|broker| broker.feature_level == 3));
    assert_eq!(phase(&world.table), Phase::Waiting { left: DAY });
}

#[test]
fn finish_is_refused_while_a_broker_is_old_and_refusals_name_it() {
    let mut world = World::upgraded();
    world.start(2, 3);
    world.run(MetadataCommand::RaiseFeatureLevel);
    assert_eq!((world.pass(2 * DAY), phase(&world.table)), (3, Phase::Mixed));
    let refusal = |world: &World| check_finish(&world.table).expect_err("refused").message;
    assert!(refusal(&world).contains("not supported by broker 2") && !refusal(&world).contains("decommission"));
    world.fence(2);
    assert!(refusal(&world).contains("decommission") && !is_under_way(&world.table));

    let error = check_level(&world.table, gates::ERASURE, "erasing").expect_err("refused");
    assert!(error.code == ErrorCode::Unsupported && error.message.ends_with("`flowstone cluster upgrade finish`"));
    assert_eq!(check_level(&world.table, gates::ARCHIVE, "the archive"), Ok(()));
}

#[test]
fn release_is_read_back_and_a_cut_text_is_another_or_none() {
    let mut random = Random::from_seed(7);
    for _ in 0..200 {
        let since = Timestamp::new(random.bits().cast_signed());
        let release = Release { level: (random.bits() >> 33) as i32, incarnation: random.bits(), since };
        let text = release.to_string();
        assert_eq!(Release::parse(&text), Some(release));
        assert_eq!(Release::parse(&format!("{text} more")), Some(release), "a later release may add fields");
        assert!((0..text.len()).all(|end| Release::parse(&text[..end]) != Some(release)));
    }
}
