//! Upgrades of a cluster from feature level 6 to 7, and migrations of older ones.

use std::time::{Duration, Instant};

use flowstone_basics::levels::gates;
use flowstone_basics::random::Random;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{ClusterConfigChanged, ClusterFounded, MetadataRecord};
use flowstone_protocol::{BrokerId, ClusterId, DirectoryId, ErrorCode, ReplicaId, Timestamp};

use super::stored::{self, HOLD, Release, WAITED};
use super::{Advance, Phase, Stopwatch, check_finish, check_level, is_under_way, phase, phase_with, summary};
use crate::access::Authority;
use crate::config::given;
use crate::config::guards::{BEFORE_MAX, FLUSH_MS, Guard};
use crate::config::topic::TopicOverrides;
use crate::coordinator::StateMachine;
use crate::metadata::commands::{AlterClusterConfig, MetadataCommand, MetadataRules, Registration};
use crate::metadata::records::{show_configs, show_place};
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
        let table = MetadataTable::new(MetadataRules { upgrade_wait, undelete_window: DAY, ..rules() });
        let (stopwatch, random) = (Stopwatch::default(), Random::from_seed(1));
        let mut world = Self { table, stopwatch, hung: Vec::new(), now: Instant::now(), random };
        let voter =
            ReplicaLocation { broker: BrokerId::new(1), directory: DirectoryId::new(1), replica: ReplicaId::new(1) };
        let founded = ClusterFounded {
            cluster_id: ClusterId::new(9).to_bytes().to_vec().into(),
            feature_level: level,
            voters: vec![show_place(&voter)],
            // Releases before 0.5.0 stored no window.
            undelete_window_ms: (level >= 6).then_some(DAY.as_millis() as u64),
        };
        world.apply(MetadataRecord { record: Some(Kind::ClusterFounded(founded)) });
        (1..=brokers).for_each(|id| world.start(id, level));
        world
    }

    /// Returns three brokers that were upgraded a moment ago.
    fn upgraded() -> Self {
        let mut world = Self::at(6, 3, DAY);
        (1..=3).for_each(|id| world.start(id, 7));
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

    /// Stores settings as an older release has done.
    fn store(&mut self, set: &TopicOverrides) {
        let changed = ClusterConfigChanged { set: show_configs(set), unset: Vec::new() };
        self.apply(MetadataRecord { record: Some(Kind::ClusterConfigChanged(changed)) });
    }

    fn migrate(&mut self) {
        self.run(MetadataCommand::AdvanceUpgrade(Advance::default()));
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

    fn said(&self) -> String {
        summary(&self.table, &self.hung).map(|summary| summary.what).unwrap_or_default()
    }
}

#[test]
fn level_rises_after_a_day_despite_restarts_and_new_controllers() {
    let mut world = World::upgraded();
    let since = |world: &World| stored::release(&world.table, world.table.broker(BrokerId::new(2))?).map(|it| it.since);
    let first = since(&world).expect("stored");
    assert!(world.said().contains("rises to 7 in about 24 h"), "{}", world.said());
    assert_eq!(world.pass(12 * HOUR), 6);
    world.start(2, 7);
    let checkpoint = world.table.checkpoint();
    world.table.restore(&checkpoint).expect("restored");
    world.stopwatch = Stopwatch::default();
    assert_eq!(world.pass(12 * HOUR - MINUTE), 6);
    assert_eq!((phase(&world.table), since(&world)), (Phase::Waiting { left: MINUTE }, Some(first)));
    assert_eq!(world.pass(MINUTE), 7);
    assert_eq!((phase(&world.table), is_under_way(&world.table)), (Phase::Finished, false));
    assert!(!world.table.config().settings().keys().any(|key| stored::is_key(key)));
    assert_eq!(world.stopwatch.due(&world.table, &[], world.now + DAY), None);
}

#[test]
fn broker_that_goes_back_or_joins_restarts_the_day() {
    let changes: [fn(&mut World); 2] =
        [|world| [6, 7].into_iter().for_each(|level| world.start(2, level)), |world| world.start(4, 7)];
    for change in changes {
        let mut world = World::upgraded();
        world.pass(23 * HOUR);
        change(&mut world);
        world.tick();
        assert_eq!(world.pass(DAY - MINUTE), 6);
        assert_eq!(world.pass(MINUTE), 7);
    }
}

#[test]
fn time_with_a_fenced_broker_or_a_paused_controller_does_not_count() {
    let mut world = World::upgraded();
    world.pass(HOUR);
    world.fence(3);
    assert_eq!((world.pass(2 * DAY), phase(&world.table)), (6, Phase::Paused { left: 23 * HOUR }));
    assert!(check_finish(&world.table).is_ok_and(|warning| warning.is_some_and(|it| it.contains("down: broker 3"))));
    world.start(3, 7);
    world.tick();
    world.now += 2 * DAY;
    world.tick();
    assert_eq!(phase(&world.table), Phase::Waiting { left: 23 * HOUR - 2 * MINUTE });

    // A broker restarts between the measurement and its command.
    let advance = world.stopwatch.due(&world.table, &[], world.now + MINUTE).expect("a minute has passed");
    world.start(1, 7);
    world.run(MetadataCommand::AdvanceUpgrade(advance));
    assert_eq!(phase(&world.table), Phase::Waiting { left: 23 * HOUR - 2 * MINUTE });
}

#[test]
fn hung_disk_pauses_the_wait_and_is_named() {
    let mut world = World::upgraded();
    world.pass(HOUR);
    world.hung.push(BrokerId::new(2));
    assert_eq!((world.pass(2 * DAY), phase_with(&world.table, &world.hung)), (6, Phase::Paused { left: 23 * HOUR }));
    assert!(world.said().ends_with("paused, with about 23 h left, while a disk hangs on broker 2"), "{}", world.said());
    world.hung.clear();
    assert_eq!((world.pass(23 * HOUR - MINUTE), world.pass(MINUTE)), (6, 7));
}

#[test]
fn hold_lasts_until_it_is_ended_or_the_upgrade_is_finished() {
    for brokers in [1, 3] {
        let mut world = World::at(6, brokers, DAY);
        world.configure(&[HOLD], WAITED);
        assert!(world.said().contains("the next upgrade is held"), "{}", world.said());
        for level in [7, 6, 7] {
            (1..=brokers).for_each(|id| world.start(id, level));
            assert_eq!(world.pass(2 * DAY), 6);
        }
        assert_eq!(phase(&world.table), Phase::Held);
        assert!(world.table.config().entries().all(|(key, ..)| !stored::is_key(&key)));
        world.run(MetadataCommand::RaiseFeatureLevel);
        assert_eq!((world.table.feature_level(), summary(&world.table, &[])), (7, None));
    }
    let mut world = World::upgraded();
    world.pass(23 * HOUR);
    world.configure(&[HOLD], WAITED);
    world.pass(2 * HOUR);
    world.configure(&[], HOLD);
    assert_eq!((world.pass(DAY - MINUTE), world.pass(MINUTE)), (6, 7));
}

#[test]
fn single_brokers_and_a_wait_of_zero_rise_at_once() {
    for (brokers, wait, reached) in [(3, DAY, 6), (1, DAY, 7), (3, Duration::ZERO, 7)] {
        let mut world = World::at(6, brokers, wait);
        (1..=brokers).for_each(|id| world.start(id, 7));
        world.tick();
        assert_eq!(world.table.feature_level(), reached, "{brokers} brokers that wait for {wait:?}");
    }
}

#[test]
fn migration_waits_for_no_broker_and_no_hold_and_ends_the_old_sessions() {
    for level in 1..=5 {
        let mut world = World::at(level, 3, DAY);
        world.store(&[(HOLD.to_owned(), "1".to_owned())].into());
        world.fence(3);
        let before: Vec<u64> = world.table.brokers().map(|broker| broker.incarnation).collect();
        assert_eq!(world.table.default_undelete_window(), None);
        world.migrate();
        assert_eq!((world.table.feature_level(), summary(&world.table, &[])), (7, None), "from level {level}");
        assert_eq!(world.table.default_undelete_window(), Some(DAY));
        assert!(world.table.brokers().all(|broker| !before.contains(&broker.incarnation)));
        assert_eq!(world.table.brokers().map(|broker| broker.fenced).collect::<Vec<_>>(), [false, false, true]);

        let late = Registration { feature_level: 6, ..registration(3, 3, "", 1) };
        let (_, reply) = world.table.decide(MetadataCommand::RegisterBroker(late), Timestamp::new(0));
        assert!(reply.is_err_and(|error| error.message.contains("start it with a newer release")));

        // A new controller may repeat the command.
        world.start(1, 7);
        let applied = world.table.applied();
        world.migrate();
        assert_eq!(world.table.applied(), applied);
    }
}

#[test]
fn migration_wakes_only_the_guards_that_refuse_nothing() {
    let guards = [FLUSH_MS, BEFORE_MAX].map(|name| Guard::named(name).expect("a guard"));
    let texts = guards.map(|guard| (given::key_of(guard.in_broker.expect("a name")), "1000".to_owned()));
    let dormant = |world: &World| guards.map(|guard| guard.dormant_in_brokers(world.table.config(), None).is_some());

    let mut migrated = World::at(5, 1, DAY);
    migrated.store(&texts.clone().into());
    migrated.migrate();
    assert_eq!(dormant(&migrated), [false, true]);

    let mut upgraded = World::at(6, 1, DAY);
    upgraded.store(&texts.into());
    upgraded.start(1, 7);
    upgraded.tick();
    assert_eq!(dormant(&upgraded), [false, false]);
}

#[test]
fn finish_is_refused_while_a_broker_is_old_and_refusals_name_it() {
    let mut world = World::upgraded();
    world.start(2, 6);
    world.run(MetadataCommand::RaiseFeatureLevel);
    assert_eq!((world.pass(2 * DAY), phase(&world.table)), (6, Phase::Mixed));
    let refusal = |world: &World| check_finish(&world.table).expect_err("refused").message;
    assert!(refusal(&world).contains("not supported by broker 2") && !refusal(&world).contains("decommission"));
    world.fence(2);
    assert!(refusal(&world).contains("decommission") && !is_under_way(&world.table));

    let error = check_level(&world.table, gates::OWNERS, "a second password").expect_err("refused");
    assert!(error.code == ErrorCode::Unsupported && error.message.ends_with("`flowstone cluster upgrade finish`"));
    assert_eq!(check_level(&World::at(7, 1, DAY).table, gates::OWNERS, "a second password"), Ok(()));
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
