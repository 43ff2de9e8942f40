//! Healing and a drain measure the brokers separately, and must still choose the same one.

use flowstone_basics::random::Random;
use flowstone_coordination::metadata::placement::{Placement, SeededRandom};
use flowstone_protocol::BrokerId;

use super::world::{GIB, World};
use crate::Rule;

/// Returns a cluster whose last broker is dead, and has only the last replica of partition 0 of the topic `t`.
///
/// It leaves out what the two rankings treat differently on purpose: loads and sizes, brokers in maintenance, and
/// degraded brokers in a cluster with racks.
fn random_world(random: &mut Random) -> World {
    let names = &["a", "b", "c", "d"][..random.within(1, 4) as usize];
    let live = random.within(4, 7) as i32;
    let mut racks: Vec<&str> = (0..live).map(|_| random.one_of(names)).collect();
    racks.push(racks[0]);
    let mut world = World::of_racks(&racks);
    world.set("autopilot.dead_after", "4m");
    for topic in ["t", "other"] {
        let mut three = || {
            let mut brokers: Vec<i32> = (1..=live).collect();
            [(); 3].map(|()| random.take(&mut brokers).expect("at least four brokers"))
        };
        let mut partitions = [(); 4].map(|()| three());
        if topic == "t" {
            partitions[0][2] = live + 1;
        }
        world.create_pinned(topic, &Vec::from_iter(partitions.iter().map(|it| &it[..])), 0, 0);
    }
    for id in 1..=live {
        if random.one_in(3) {
            world.foreign.insert(id, 850 * GIB);
        }
        if names.len() == 1 && random.one_in(3) {
            world.degraded.insert(id);
        }
    }
    world.full.insert(random.within(1, 2 * live as u64) as i32);
    world.kill(live + 1);
    world
}

#[test]
fn healing_chooses_the_same_broker_as_a_drain() {
    for seed in 0..100 {
        let mut world = random_world(&mut Random::from_seed(seed));
        let healing = (0..10).find_map(|_| world.plan_minute().into_iter().find(|action| action.rule == Rule::Heal));
        let healing = healing.unwrap_or_else(|| panic!("seed {seed}: nothing is healed"));

        let mut placement = Placement::of(&world.table).knowing(&world.table, &world.usage());
        placement.focus(world.table.topic_named("t").expect("created"));
        // A drain draws one of the best brokers, and healing takes the one with the lowest id.
        let mut draws = SeededRandom::from_seed(seed);
        let drawn =
            (0..100).filter_map(|_| placement.clone().choose(&healing.from[..2], &healing.from, false, &mut draws));
        let lowest: Option<BrokerId> = drawn.map(|chosen| chosen.broker).min();
        assert_eq!(lowest, Some(healing.to[2]), "seed {seed}: {healing:?}");
    }
}
