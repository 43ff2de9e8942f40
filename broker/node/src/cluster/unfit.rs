//! Says which brokers must not lead now, and why. Every broker knows this, at most a heartbeat after the controller.

use std::time::{Duration, Instant};

use flowstone_coordination::metadata::degraded::{Evidence, Verdict};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::unfit::{Unfit, UnfitBrokers};
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition, advice, pb};

use super::controller_client::ControllerClient;
use crate::health_notes::note;

/// Returns the brokers that must not lead now. The caller must not hold the lock of the metadata table.
pub fn brokers(control: &ControllerClient) -> UnfitBrokers {
    let mut unfit = by_faults(control);
    unfit.extend(control.verdicts.disks());
    unfit.extend(degraded(control).into_iter().map(|(broker, _)| (broker, Unfit::Degraded)));
    control.table.with(|table| unfit.with_metadata(table))
}

/// Returns the brokers that are on trial or unreachable, whose clock is wrong, or whose disk has failed or hangs.
pub(super) fn by_faults(control: &ControllerClient) -> UnfitBrokers {
    let mut unfit: UnfitBrokers = with_failed_disks(control).map(|broker| (broker, Unfit::FailedDisk)).collect();
    unfit.extend(control.hung_brokers().into_iter().map(|broker| (broker, Unfit::HungDisk)));
    unfit.extend(control.verdicts.unreachable().into_iter().map(|broker| (broker, Unfit::Unreachable)));
    unfit.extend(trials(control).into_iter().map(|(broker, _)| (broker, Unfit::OnTrial)));
    unfit.extend(control.clocks.outvoted().into_iter().map(|broker| (broker, Unfit::WrongClock)));
    unfit
}

/// Returns the brokers whose disks fail or hang. Their replicas are not in sync, even if they lack no entry.
pub fn with_faulty_disks(control: &ControllerClient) -> Vec<BrokerId> {
    with_failed_disks(control).chain(control.hung_brokers()).collect()
}

fn with_failed_disks(control: &ControllerClient) -> impl Iterator<Item = BrokerId> {
    // A broker knows best about its own disk.
    let others = control.verdicts.failed().into_iter().filter(|broker| *broker != control.me);
    others.chain(control.disk.fails().then_some(control.me))
}

/// Returns the brokers that are on trial, each with the time that is left.
pub(crate) fn trials(control: &ControllerClient) -> Vec<(BrokerId, Duration)> {
    control.verdicts.with_trials(|trials| trials.running(Instant::now()).collect())
}

/// Returns the degraded brokers, each with what was slow.
pub fn degraded(control: &ControllerClient) -> Vec<(BrokerId, Evidence)> {
    verdicts(control, Instant::now()).into_iter().map(|(broker, verdict)| (broker, verdict.evidence)).collect()
}

fn verdicts(control: &ControllerClient, now: Instant) -> Vec<(BrokerId, Verdict)> {
    control.verdicts.with_degraded(|verdicts| verdicts.degraded(now).collect())
}

/// Refuses to make `broker` the leader of `tp` if it would hand the leadership on at once. A full disk is no reason,
/// because an operator may just have freed space.
pub(crate) fn check_may_lead(control: &ControllerClient, broker: BrokerId, tp: TopicPartition) -> Result<(), Error> {
    match brokers(control).must_hand_over(broker, tp) {
        None | Some(Unfit::FullDisk) => Ok(()),
        Some(reason) => Err(Error::new(
            ErrorCode::InvalidRequest,
            format!("broker {broker} {reason} and must not lead; see `flowstone cluster health`, or choose another"),
        )),
    }
}

/// Returns a note for the cluster's health about each live broker that is degraded or on trial.
pub(crate) fn notes(control: &ControllerClient, table: &MetadataTable) -> Vec<pb::HealthNote> {
    let now = Instant::now();
    let mut verdicts = verdicts(control, now);
    let is_live = |broker: BrokerId| table.broker(broker).is_some_and(|known| !known.fenced);
    verdicts.retain(|(broker, _)| is_live(*broker));
    let noted = verdicts.into_iter().map(|(broker, verdict)| {
        let what = format!("broker {broker} is degraded and gives up its leaderships: {}", verdict.evidence);
        let remedy = advice!(
            slow_disk_gets_its_speed_back,
            "check its disk and its network, or drain it; it leads again in {} s unless it is slow meanwhile",
            verdict.left_ms(now) / 1_000 + 1
        );
        pb::HealthNote { broker_id: broker.get(), ..note("degraded", what, remedy) }
    });
    let on_trial = trials(control).into_iter().filter(|(broker, _)| is_live(*broker)).map(|(broker, left)| {
        let what = format!(
            "broker {broker} has failed and returned again and again, and is on trial for {} s more: it gets no \
             leaderships and no new replicas",
            left.as_secs() + 1
        );
        let remedy = advice!(
            trial_ends_once_the_broker_stays_up,
            "check its log, its memory and its network, or drain it; each further failure prolongs the trial"
        );
        pb::HealthNote { broker_id: broker.get(), ..note("trial", what, remedy) }
    });
    noted.chain(on_trial).collect()
}
