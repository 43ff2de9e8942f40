//! The autopilot's notes in the cluster's health.

use std::time::Duration;

use flowstone_autopilot::{Mode, ObstacleKind, Status};
use flowstone_broker_node::health_notes::note;
use flowstone_coordination::config::units::show_duration;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, Timestamp, advice, pb};

const KIND: &str = "autopilot";

/// Returns the notes, the most urgent first. `seen` is the status after this controller's last step.
pub(crate) fn of(table: &MetadataTable, seen: Option<&Status>, now: Timestamp) -> Vec<pb::HealthNote> {
    let (mode, is_paused) = (table.autopilot_settings().mode, table.autopilot().is_paused);
    let obstacles = seen.filter(|_| mode != Mode::Off).into_iter().flat_map(|seen| &seen.obstacles);
    let unhealed = obstacles.filter(|it| it.kind == ObstacleKind::CannotHeal).map(|it| pb::HealthNote {
        broker_id: it.broker.map_or(-1, BrokerId::get),
        ..note(
            KIND,
            format!("the autopilot cannot heal: {}", it.text),
            advice!(autopilot_gets_a_broker_and_may_act, "see `flowstone autopilot`"),
        )
    });
    let mut notes: Vec<_> = unhealed.collect();

    let advice = seen.map_or(&[][..], |seen| &seen.advice);
    let advised = advice.first().map(|first| {
        let plural = if advice.len() == 1 { "" } else { "s" };
        format!("would change {} partition{plural}, first because {}", advice.len(), first.reason)
    });
    match (mode, advised) {
        (Mode::On, advised) if is_paused => {
            let what = format!("the autopilot is paused, and {}", advised.as_deref().unwrap_or("begins no moves"));
            notes.push(note(
                KIND,
                what,
                advice!(pause_maintenance_and_hold_are_ended, "`flowstone autopilot resume` lets it continue"),
            ));
        }
        (Mode::Advise, Some(advised)) => {
            let remedy = advice!(
                autopilot_gets_a_broker_and_may_act,
                "see `flowstone autopilot`; to let it act, run `flowstone cluster config set autopilot.mode=on`"
            );
            notes.push(note(KIND, format!("the autopilot {advised}"), remedy));
        }
        _ => {}
    }

    notes.extend(table.autopilot().maintained.iter().map(|(broker, until)| {
        let minutes = u64::try_from(until.get() - now.get()).unwrap_or(0).div_ceil(60_000).max(1);
        let left = show_duration(Duration::from_secs(60 * minutes));
        let what = format!(
            "broker {broker} is in maintenance for up to {left}: it hands its leaderships over, and is not healed"
        );
        let remedy = advice!(
            pause_maintenance_and_hold_are_ended,
            "`flowstone broker-admin maintain {broker} --end` ends that now"
        );
        pb::HealthNote { broker_id: broker.get(), ..note("maintenance", what, remedy) }
    }));
    notes
}
