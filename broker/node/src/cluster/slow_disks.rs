//! Compares the speeds of the brokers' disks on the controller, and words the health's note about them.

use std::time::Instant;

use flowstone_coordination::metadata::slow_disks::{DiskSpeed, SlowDisks};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{advice, pb};

use super::controller_client::ControllerClient;
use crate::health_notes::note;

/// Returns the disks of the live brokers, by their last heartbeats.
pub(crate) fn gather(control: &ControllerClient, table: &MetadataTable) -> SlowDisks {
    let stalled = control.state.slow(table);
    let now = Instant::now();
    let speeds = table.brokers().filter(|broker| !broker.fenced).map(|broker| {
        // A single broker sends no heartbeats.
        let slow_flush = match broker.id == control.me {
            true => control.disk.lasting_slow_flush(),
            false => control.state.of(broker.id, now).1.slow_flush,
        };
        DiskSpeed { broker: broker.id, slow_flush, has_stalled: stalled.contains(&broker.id) }
    });
    SlowDisks(speeds.collect())
}

/// Returns a note if so many disks are slow that writes cannot avoid them.
pub(crate) fn health_note(disks: &SlowDisks) -> Option<pb::HealthNote> {
    disks.majority_flush()?;
    let describe =
        |disk: &DiskSpeed| Some(format!("{:.1} s on broker {}", disk.slow_flush?.as_secs_f64(), disk.broker));
    let flushes: Vec<String> = disks.0.iter().filter_map(describe).collect();
    let what = format!("the disks are slow, and writes wait for them: a flush takes {}", flushes.join(", "));
    let remedy = advice!(
        slow_disks_are_named_blame_no_broker_and_elect_leaders,
        "lift the limits of the volumes, or lower the load; restart no broker, since the cluster recovers by itself"
    );
    Some(note("slow_disks", what, remedy))
}
