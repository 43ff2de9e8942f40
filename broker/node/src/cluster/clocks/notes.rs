//! The notes about clocks in the cluster's health.

use std::time::Duration;

use flowstone_coordination::clocks::{ANSWER_MAX, Comparison, Doubt, distance};
use flowstone_protocol::peer::BrokerNote;
use flowstone_protocol::{BrokerId, advice, pb};

use super::known::KnownClocks;
use crate::health_notes::note;

/// Returns a note for each clock that is far from the others, or is ignored although it is not.
pub(crate) fn of_cluster(known: &KnownClocks) -> Vec<pb::HealthNote> {
    let comparison = known.with(|clocks| clocks.comparison().clone()).unwrap_or_default();
    let noted = |broker: &BrokerId| Some(pb::HealthNote { broker_id: broker.get(), ..compared(&comparison, *broker)? });
    comparison.times.keys().filter_map(noted).collect()
}

fn compared(comparison: &Comparison, broker: BrokerId) -> Option<pb::HealthNote> {
    let median = comparison.median?;
    let time = comparison.times[&broker];
    let is_ignored = comparison.ignored.contains(&broker);
    if !comparison.apart.contains(&broker) {
        let what = format!("the clock of broker {broker} is ignored, although it agrees with the others");
        let remedy = advice!(
            clock_that_is_behind_is_named_and_delays_deletions_until_it_is_ignored,
            "once all brokers reach it, let it count again: flowstone cluster clock ignore {broker} --undo"
        );
        return is_ignored.then(|| note("clock_ignored", what, remedy));
    }
    let others = comparison.times.keys().filter(|other| !comparison.apart.contains(*other));
    let others: Vec<String> = others.map(BrokerId::to_string).collect();
    let mut what = format!(
        "the clock of broker {broker} is {} {} that of broker{} {}",
        roughly(distance(time, median)),
        if time < median { "behind" } else { "ahead of" },
        if others.len() == 1 { "" } else { "s" },
        others.join(", ")
    );
    if comparison.has_majority {
        what.push_str(", so it gives up its leaderships");
    }
    what.push_str(match is_ignored {
        true => "; it is ignored",
        false => "; deletion by age goes by the earlier time, and disks fill up if that is the wrong one",
    });
    // The majority may be wrong. Ignoring the only right clock would delete early, so the advice names no broker.
    let remedy = advice!(
        clock_that_is_behind_is_named_and_delays_deletions_until_it_is_ignored,
        "see with `flowstone doctor` which clock is wrong, and correct it; if it is behind and that takes long: \
         flowstone cluster clock ignore BROKER"
    );
    Some(note("clock", what, remedy))
}

/// Returns the notes that only this broker can give: about a leap of its clock, and about answers that it lacks.
pub(super) fn of_this_broker(known: &KnownClocks, me: BrokerId) -> Vec<pb::HealthNote> {
    let doubt = known.with(|clocks| clocks.last_run().doubt()).flatten();
    let awaited = known.with(|clocks| clocks.comparison().awaited.clone()).unwrap_or_default();
    let overdue = awaited.into_iter().filter(|(_, waited)| *waited > ANSWER_MAX).map(|(broker, _)| {
        let what = format!("broker {me} deletes nothing by age, because it cannot read the clock of broker {broker}");
        let remedy = advice!(
            broker_that_cannot_read_a_live_clock_deletes_nothing_until_it_is_ignored,
            "check the network between the two; until it works: flowstone cluster clock ignore {broker}"
        );
        note("clock_unknown", what, remedy)
    });
    doubt.map(|doubt| leapt(me, doubt)).into_iter().chain(overdue).collect()
}

/// Returns [`of_this_broker`] for the controller.
pub(crate) fn reported(known: &KnownClocks, me: BrokerId) -> Vec<BrokerNote> {
    let notes = of_this_broker(known, me).into_iter();
    notes.map(|pb::HealthNote { kind, what, remedy, .. }| BrokerNote { kind, what, remedy }).collect()
}

fn leapt(me: BrokerId, doubt: Doubt) -> pb::HealthNote {
    let what = match doubt {
        Doubt::Ahead { by, left } => format!(
            "the clock of broker {me} is {} ahead of its last run, after a long pause or because it is wrong: the broker \
             {}",
            roughly(by),
            match left.is_zero() {
                true => "does not count that time as age, so older data stays that much longer".to_owned(),
                false => format!("deletes nothing by age for another {}", roughly(left)),
            }
        ),
        Doubt::SetBack { by } => format!(
            "the clock of broker {me} is {} behind its last run: if it is wrong now, records with the right time may be \
             refused",
            roughly(by)
        ),
    };
    let remedy = advice!(
        start_far_from_the_last_run_is_doubted_across_restarts_until_it_is_confirmed,
        "correct the clock if it is wrong; if it is right: flowstone cluster clock confirm"
    );
    note("clock_leap", what, remedy)
}

/// Rounds to the largest unit of which there are about two or more.
fn roughly(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let units = [("days", 24 * 60 * 60), ("hours", 60 * 60), ("minutes", 60)];
    let (unit, length) = units.into_iter().find(|(_, length)| seconds >= length * 7 / 4).unwrap_or(("s", 1));
    format!("{} {unit}", (seconds + length / 2) / length)
}
