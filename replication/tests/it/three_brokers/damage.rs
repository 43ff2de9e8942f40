//! Tests damage that no reader comes across: in a follower's active segment, and first segments that are missing.

use flowstone_basics::levels::gates;

use super::*;

fn scanning() -> ShardsConfig {
    ShardsConfig { scrub_every: Duration::from_millis(50), ..config() }
}

impl Cluster {
    /// Writes batches until a checkpoint of each replica covers 200 of them.
    fn write_below_checkpoints(&mut self) {
        until("the checkpoints cover the writes", || {
            self.write_many(100);
            (0..3).all(|at| self.checkpointed(at) >= 200).then_some(())
        });
        self.until_equal(&[0, 1, 2]);
    }
}

#[test]
fn scan_repairs_the_active_segment_of_a_follower() {
    let mut cluster = Cluster::bootstrapped(scanning(), LogConfig::default());
    cluster.write_many(100);
    cluster.until_equal(&[0, 1, 2]);
    let at = (cluster.leader() + 1) % 3;
    damage(&cluster.segments(at)[0], 20_000);
    until("it is repaired", || (cluster.metrics(at).repaired_ranges > 0).then_some(()));
    let repaired_at = Instant::now();
    until("it is checked again", || cluster.handle(at).checked_at().filter(|checked| *checked > repaired_at));
    assert_eq!(cluster.handle(at).unreadable(), None);
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
}

#[test]
fn damage_that_was_known_before_a_restart_is_reported_and_repaired_without_a_scan() {
    let config = ShardsConfig { checkpoint_entries: 10, feature_level: gates::DAMAGE_NOTES.level(), ..scanning() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_below_checkpoints();
    let at = (cluster.leader() + 1) % 3;
    *cluster.network.ranges_left.lock().unwrap() = Some(0);
    damage(&cluster.segments(at)[1], 20_000);
    let known = until("it is found", || cluster.handle(at).unreadable());
    cluster.kill(at, true);
    cluster.config.scrub_bytes_per_second = 0;
    cluster.restart(at);
    cluster.open_initial_voter(at);
    assert_eq!((cluster.handle(at).unreadable(), cluster.handle(at).checked_at()), (Some(known), None));
    *cluster.network.ranges_left.lock().unwrap() = None;
    until("it is repaired", || cluster.handle(at).unreadable().is_none().then_some(()));
    cluster.until_equal(&[0, 1, 2]);
}

#[test]
fn voter_without_its_first_segment_is_lost_and_its_files_are_set_aside_once_it_is_copied() {
    let mut cluster = Cluster::bootstrapped(ShardsConfig { checkpoint_entries: 10, ..config() }, small_segments());
    cluster.write_below_checkpoints();
    let at = (cluster.leader() + 1) % 3;
    let (old, segments) = (replica_id(11 + at as u64), cluster.segments(at));
    let aside = cluster.brokers[at].as_ref().unwrap().data_dir.damaged_dir(TP, old);
    cluster.kill(at, true);
    std::fs::remove_file(&segments[0]).unwrap();
    cluster.restart(at);
    cluster.open_initial_voter(at);
    let health = cluster.status(at).health;
    assert!(matches!(&health, Health::Lost { message, .. } if message.contains("below offset")), "{health:?}");
    assert!(segments[1].exists(), "a recovery may still need the files");

    cluster.kill(at, true);
    cluster.restart(at);
    cluster.replace(at, 99);
    cluster.until_equal(&[0, 1, 2]);
    assert_eq!(cluster.status(at).log_start, Offset::ZERO);
    assert!(aside.join(segments[1].file_name().unwrap()).exists());
}

#[test]
fn suspect_voters_elect_a_leader_beside_a_lost_one_also_after_its_replacement() {
    let mut cluster = Cluster::bootstrapped(ShardsConfig { checkpoint_entries: 10, ..config() }, small_segments());
    cluster.write_below_checkpoints();
    let segments = cluster.segments(0);
    cluster.kill(0, true);
    cluster.write();
    (1..3).for_each(|at| cluster.kill(at, false));
    std::fs::remove_file(&segments[0]).unwrap();
    cluster.config.doubt.set_unproven();
    (0..3).for_each(|at| cluster.restart(at));
    cluster.open_initial_voter(0);
    assert!(matches!(cluster.status(0).health, Health::Lost { .. }));
    ask(|closed| cluster.brokers[0].as_ref().unwrap().shards.close(TP, false, closed));
    cluster.open(0, 99, Start::Learner, &initial_voters());
    (1..3).for_each(|at| cluster.open_initial_voter(at));
    cluster.write();
}

#[test]
fn doubt_that_begins_while_the_replicas_run_deposes_the_leader_until_the_missing_voter_is_excused() {
    let mut cluster = Cluster::bootstrapped(config(), LogConfig::default());
    cluster.write();
    let leader = cluster.leader();
    let missing = (leader + 1) % 3;
    cluster.kill(missing, true);
    cluster.config.doubt.begin_again([]);
    until("it waits", || {
        let states = wait(cluster.brokers[leader].as_ref().unwrap().shards.soft_states().remove(0));
        states.awaited.contains(&broker_id(missing)).then_some(())
    });
    cluster.config.doubt.note_dead([broker_id(missing)]);
    cluster.write();
}

#[test]
fn running_only_replica_is_quarantined_when_its_directory_is_found_outdated() {
    let mut cluster = Cluster::new(config(), LogConfig::default());
    let (doubt, replica) = (Arc::clone(&cluster.config.doubt), replica_id(11));
    doubt.set_unproven();
    doubt.inherit([replica]);
    cluster.open(0, 11, Start::alone(replica), &[(replica, broker_id(0))]);
    cluster.write();
    doubt.end(false);
    doubt.set_outdated();
    wait(cluster.brokers[0].as_ref().unwrap().shards.soft_states().remove(0));
    let health = cluster.status(0).health;
    assert!(matches!(&health, Health::Quarantined { message } if message.contains("older copy")), "{health:?}");
}
