//! The calls between brokers about lost objects: a broker reports what its reads have missed, and the controller has
//! one replica after another try to repair each lost object.

use std::cmp::Reverse;
use std::pin::pin;

use bytes::Bytes;
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition};
use flowstone_storage::ArchivedObject;
use futures::future::{join_all, select};
use futures::{StreamExt, stream};
use prost::Message;

use crate::backup::calls::{LossRequest, LossResponse};
use crate::backup::cluster::deposed;
use crate::backup::controller::Controller;
use crate::backup::wire::parse_partition;
use crate::env::timeout;
use crate::upload::{Repair, Ways};
use crate::{Uploads, names};

/// Maximum number of partitions that are repaired at once.
const PARTITIONS_AT_ONCE: usize = 8;
/// A repair may take this many times as long as a broker's part of a backup. It may upload a whole compacted partition.
const REPAIR_PARTS: u32 = 30;

/// Brings what this broker's reads have missed to the controller. Never returns.
pub(crate) async fn report_regularly(controller: &Controller, uploads: &Uploads) {
    let (noticed, timing) = (uploads.noticed(), controller.timing());
    loop {
        noticed.wait().await;
        let objects = noticed.take();
        let request =
            LossRequest { noticed: objects.iter().map(ArchivedObject::encode).collect(), ..Default::default() };
        // Only the controller accepts the report.
        let brokers: Vec<BrokerId> = controller.with_table(|table| table.brokers().map(|broker| broker.id).collect());
        let mut calls = Vec::new();
        for to in brokers {
            calls.push(timeout(controller.env(), timing.call, call(controller, uploads, to, request.clone())));
        }
        if !join_all(calls).await.iter().any(|answer| matches!(answer, Some(Ok(_)))) {
            objects.into_iter().for_each(|object| noticed.add(object));
        }
        controller.env().sleep(timing.retry).await;
    }
}

/// Answers a report on the controller, or a request for a repair on any broker.
pub(crate) async fn answer(controller: &Controller, uploads: &Uploads, request: LossRequest) -> Result<Bytes, Error> {
    let malformed = || Error::new(ErrorCode::InvalidRequest, "malformed call about a lost object");
    if request.tp.is_none() {
        controller.check()?;
        let findings = controller.watch.findings.lock();
        for object in &request.noticed {
            let object = ArchivedObject::decode(object).ok_or_else(malformed)?;
            if findings.as_ref().is_none_or(|findings| !findings.names.contains(&object.name)) {
                controller.watch.reported.add(object);
            }
        }
        return Ok(Bytes::new());
    }
    let tp = parse_partition(request.tp.as_ref()).map_err(|_| malformed())?;
    let object = ArchivedObject::decode(&request.lost).ok_or_else(malformed)?;
    controller.cluster().check_store()?;
    let ways = Ways { puts_again: request.puts_again, replaces: request.replaces };
    let repair = match controller.cluster().replica(tp) {
        Some(replica) => uploads.repair(replica, object, ways).await?,
        None => Repair::NotLocal,
    };
    Ok(LossResponse { repair: repair.into() }.encode_to_vec().into())
}

/// Sends a request, and waits for as long as this broker runs as the controller and the other one is up.
async fn call(controller: &Controller, uploads: &Uploads, to: BrokerId, request: LossRequest) -> Result<Repair, Error> {
    let (cluster, timing, is_repair) = (controller.cluster(), controller.timing(), request.tp.is_some());
    let answered = async {
        if to == cluster.me() {
            return answer(controller, uploads, request).await;
        }
        cluster.call(to, request.encode_to_vec().into(), timing.part * REPAIR_PARTS).await
    };
    let abandoned = async {
        for _ in 0..REPAIR_PARTS * 4 {
            if !is_up(controller, to) || (is_repair && !cluster.is_controller()) {
                break;
            }
            controller.env().sleep(timing.part / 4).await;
        }
        Err(Error::new(ErrorCode::TimedOut, "it is down, or did not answer in time"))
    };
    let response = select(pin!(answered), pin!(abandoned)).await.factor_first().0?;
    LossResponse::decode(response).map(|response| response.repair()).map_err(|_| deposed())
}

fn is_up(controller: &Controller, broker: BrokerId) -> bool {
    broker == controller.cluster().me()
        || controller.with_table(|table| table.broker(broker).is_some_and(|it| !it.fenced))
}

/// Tries to repair all objects that the latest check has found lost, and updates the status.
pub(crate) async fn repair(controller: &Controller, uploads: &Uploads) {
    let lost = controller.watch.findings.lock().as_ref().map(|findings| findings.lost.clone());
    let mut lost = Vec::from_iter(lost.unwrap_or_default());
    lost.sort_by_key(|((_, is_needed), _)| !is_needed);
    let mut repairs = Vec::new();
    for ((tp, is_needed), objects) in lost {
        repairs.push(repair_partition(controller, uploads, tp, objects, is_needed));
    }
    let errors: Vec<Option<String>> = stream::iter(repairs).buffer_unordered(PARTITIONS_AT_ONCE).collect().await;
    controller.status.lock().repair_error = errors.into_iter().flatten().min();
}

/// Repairs the `objects` of one partition. Returns the last failure of an object that stays lost.
async fn repair_partition(
    controller: &Controller,
    uploads: &Uploads,
    tp: TopicPartition,
    mut objects: Vec<ArchivedObject>,
    is_needed: bool,
) -> Option<String> {
    let (mut brokers, own, recovered_at) = controller.with_table(|table| {
        let places = table.partition(tp).into_iter().flat_map(|entry| entry.places());
        let recovered_at = table.recoveries().filter(|it| it.tp == tp).map(|it| it.at).max();
        (places.map(|place| place.broker).collect::<Vec<_>>(), table.cluster_id(), recovered_at)
    });
    brokers.retain(|broker| is_up(controller, *broker));
    objects.sort_unstable_by_key(|object| Reverse(object.first()));
    let mut failure = None;
    'objects: for object in objects {
        // After a forced recovery, the offsets of an older backup may have other records.
        let is_same_log = is_needed || recovered_at.is_none_or(|at| at < object.uploaded_at);
        let puts_again = Some(object.name.cluster) == own && object.name.tp == tp && is_same_log;
        let request = LossRequest {
            tp: Some(tp.into()),
            lost: object.encode(),
            puts_again,
            replaces: is_needed,
            ..Default::default()
        };
        let (mut is_anywhere, mut failed) = (false, None);
        for broker in brokers.clone() {
            match call(controller, uploads, broker, request.clone()).await {
                Ok(Repair::NotLocal) => continue,
                Ok(Repair::Nothing) => {}
                Ok(repair) => {
                    let object = names::object(&object.name);
                    tracing::info!(object, %broker, "the records of a lost object are uploaded again");
                    match repair {
                        Repair::Replaced => controller.hasten_backup(true),
                        _ => controller.watch.check_soon(),
                    }
                    continue 'objects;
                }
                Err(error) => {
                    // Other failures would only repeat themselves with each object.
                    brokers.retain(|it| *it != broker || error.code == ErrorCode::CorruptLog);
                    failed = Some(format!("broker {broker}: {}", error.message));
                }
            }
            is_anywhere = true;
        }
        failure = failed.or(failure);
        // Disks lose their oldest records first.
        if !is_anywhere {
            break;
        }
    }
    failure
}
