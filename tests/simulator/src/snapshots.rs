//! Puts the disk of one broker of three back to an earlier state, with or without a reboot.
//!
//! Nobody tells the cluster, and no broker knows another's generation. All invariants stay in force, and the cluster
//! must heal by itself once all brokers run.

use std::path::{Path, PathBuf};
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{Disk, OpenMode, SimDisk};

use crate::World;
use crate::broker::DATA_DIR;
use crate::names::broker_id;
use crate::plan::Plan;
use crate::world::Report;

/// Time within which two brokers elect leaders and commit records.
const PROGRESS: Duration = Duration::from_secs(4);

/// The folders and files of a data directory at one instant. A folder has no bytes, and precedes its content.
struct Snapshot(Vec<(PathBuf, Option<Vec<u8>>)>);

impl Snapshot {
    fn of(disk: &SimDisk) -> Self {
        let mut found = vec![(PathBuf::from(DATA_DIR), None)];
        let mut next = 0;
        while let Some((path, bytes)) = found.get(next) {
            let names = if bytes.is_none() { disk.read_dir(path).unwrap_or_default() } else { Vec::new() };
            let paths: Vec<PathBuf> = names.iter().map(|name| path.join(name)).collect();
            found.extend(paths.into_iter().map(|path| (path.clone(), disk.bytes(&path))));
            next += 1;
        }
        Self(found)
    }

    fn write_to(&self, disk: &SimDisk) -> std::io::Result<()> {
        for (path, bytes) in &self.0 {
            match bytes {
                None => disk.create_dir_all(path)?,
                Some(bytes) => {
                    let file = disk.open(path, OpenMode::CreateNew)?;
                    file.write_at(bytes, 0)?;
                    file.sync_data()?;
                }
            }
            disk.sync_dir(path.parent().unwrap_or(Path::new("/")))?;
        }
        Ok(())
    }
}

impl World {
    /// Simulates a cluster in which one broker's disk is put back, and returns the result.
    ///
    /// # Panics
    /// The cluster does not start.
    pub fn run_with_snapshot(seed: u64) -> Report {
        let mut world = Self::new(Plan { groups: 2, produce_gap: Duration::from_millis(100), ..Plan::calm(seed) });
        for broker in &mut world.brokers {
            broker.memory = Some(SimDisk::new(0));
        }
        let mut random = Random::for_purpose(seed, 230);
        // Some snapshots are from before the topics, or from before the first election.
        let early = random.one_in(4).then(|| {
            world.run_for(random.millis(2, 1_500));
            [0, 1, 2].map(|broker| Snapshot::of(&world.brokers[broker].disk))
        });
        world.wait_for_acknowledgements(5);
        let controller = world.wait_for_leader(world.metadata());
        let story = random.index(3);
        // The broker that misses what the other two commit.
        let absent = if story == 0 { controller } else { random.index(3) };
        let restored = (absent + 1 + random.index(2)) % 3;
        let keeper = 3 - absent - restored;
        let take = |world: &Self| match early {
            Some(early) => early.into_iter().nth(restored).expect("there are three"),
            None => Snapshot::of(&world.brokers[restored].disk),
        };
        match story {
            // A leader is deposed in its sleep, and then hears only the broker that has forgotten that.
            0 => {
                world.pause(absent, 2 * PROGRESS);
                world.cut_brokers_off(&[absent]);
                world.run_for(random.millis(10, 1_200));
                let snapshot = take(&world);
                world.run_for(PROGRESS);
                world.mend_everything();
                world.cut_brokers_off(&[keeper]);
                world.put_back(restored, &snapshot, &mut random);
                world.run_for(Duration::from_millis(100));
                world.resume(absent);
            }
            // The only other broker with the newest records is down.
            1 => {
                world.die(absent, random.one_of(&[Crash::Process, Crash::Power]));
                world.run_for(random.millis(0, 3_000));
                let snapshot = take(&world);
                world.run_for(random.millis(0, 4_000));
                world.die(keeper, random.one_of(&[Crash::Process, Crash::Power]));
                world.put_back(restored, &snapshot, &mut random);
                world.start_broker(absent);
            }
            // All brokers run, and the disk goes back a second time while it catches up. Before that, another broker
            // comes into doubt while it runs, as after a pause.
            _ => {
                world.brokers[keeper].running.iter().for_each(|running| running.doubt.begin_again([]));
                world.run_for(PROGRESS);
                let snapshot = take(&world);
                for _ in 0..2 {
                    world.run_for(random.millis(0, 2_000));
                    world.put_back(restored, &snapshot, &mut random);
                }
            }
        }
        world.run_for(PROGRESS);
        world.finish()
    }

    /// Kills `broker`, perhaps with its machine, and starts it again on `snapshot`.
    fn put_back(&mut self, broker: usize, snapshot: &Snapshot, random: &mut Random) {
        self.die(broker, random.one_of(&[Crash::Process, Crash::Power]));
        for who in self.places_on(broker) {
            self.damage(who);
        }
        let disk = SimDisk::new(random.bits());
        snapshot.write_to(&disk).expect("a new disk works");
        self.brokers[broker].disk = disk;
        self.note("put back", &[broker as u64], || format!("broker {}", broker_id(broker)));
        self.start_broker(broker);
    }
}
