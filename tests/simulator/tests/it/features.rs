//! Scenarios of mirrors and of the key index that random seeds cannot reach. Each returns the guarantee that was
//! violated, if any, so that `feature_bugs` can run it with its rule broken.

use std::time::Duration;

use flowstone_simulator::{Cleanup, IndexPlan, Plan, World};

const SECOND: Duration = Duration::from_secs(1);
/// The partition of the indexed topic.
const INDEXED: usize = 1;

/// Starts a cluster without faults, lets it write, and then hands the indexed partition to these brokers in turn.
fn indexed_cluster(seed: u64, leaders: &[usize]) -> World {
    let mut index = Plan::with_features(0, false, true).index.expect("the plan has an index");
    index.settings.table_log_bytes = 500;
    let index = IndexPlan { cleanup: Cleanup::None, slow_reads_permille: 0, begins_at: Duration::ZERO, ..index };
    let mut world = World::new(Plan { producers: 0, readers: 0, index: Some(index), ..Plan::calm(seed) });
    world.wait_until("appends are stored", |world| world.counts().key_appends >= 3);
    let first = world.wait_for_leader(INDEXED);
    for leader in leaders {
        world.hand_over_to(INDEXED, (first + leader) % 3);
    }
    let before = world.counts().key_appends;
    world.run_for(SECOND);
    world.wait_until("the last leader has stored appends", |world| world.counts().key_appends >= before + 10);
    world
}

/// A replica finds runs of a log that began like its own, and went on differently under another leader. A forced
/// recovery can leave such runs.
pub(crate) fn runs_are_of_another_log() -> Option<String> {
    // Whether wrong runs lead to a wrong answer depends on the keys that the clients draw.
    (1..=5).find_map(use_runs_of_another_log)
}

fn use_runs_of_another_log(seed: u64) -> Option<String> {
    let other = indexed_cluster(seed, &[1]);
    let mut world = indexed_cluster(seed, &[1, 2]);
    let broker = (world.wait_for_leader(INDEXED) + 1) % 3;
    world.kill_process(broker);
    assert_ne!(world.runs(broker), other.runs(broker));
    world.replace_runs(broker, other.runs(broker));
    world.start_broker(broker);
    world.run_for(SECOND);
    world.hand_over_to(INDEXED, broker);
    world.run_for(SECOND / 2);
    world.finish().broken
}

#[test]
fn runs_of_another_log_are_rebuilt() {
    assert_eq!(runs_are_of_another_log(), None);
}
