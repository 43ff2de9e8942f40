//! Checks that a promoted topic continues the log of its former source, before that source becomes its mirror.
//!
//! A copier would find a difference too, but only once the topic follows the promoted one's log start, and could not
//! tell which side has caused it.

use std::collections::btree_map::{BTreeMap, Entry};
use std::ops::Range;
use std::time::Duration;

use flowstone_client::Client;
use flowstone_protocol::Offset;

use super::mirror_records::read;
use crate::batches::decode;
use crate::compare::{Comparison, Seam, Step, Verdict};
use crate::settings::Settings;
use crate::source::{Bound, Broker, FetchFrom, Link, Partition, Source, Topic};

/// Time for which a fetch waits. A broker that must load the records from its archive has none to send at once.
const FETCH_WAIT: Duration = Duration::from_secs(10);
const SAVE_FIRST: &str = "it may have the only copy of records that it took after the promotion, so save them with \
    `flowstone consume` before you delete it to copy it from the start";

/// Returns why the destination's frozen topic `name` is not the beginning of the `promoted` one, or why that is unknown.
pub(super) async fn check(source: &Source, promoted: &Topic, destination: &Client, name: &str) -> Result<(), String> {
    let frozen = destination.admin().describe_topic(name).await.map_err(|error| error.to_string())?;
    // An earlier call has reversed it, and a copier may fill it.
    if frozen.mirror.is_some_and(|origin| origin.promoted_at_ms.is_none()) {
        return Ok(());
    }
    let partitions = Vec::from_iter(&promoted.partitions);
    let (starts, ends) =
        (source.offsets(&partitions, Bound::Start).await, source.offsets(&partitions, Bound::End).await);
    let (mut theirs, mut links) = (partitions.into_iter().zip(starts).zip(ends), BTreeMap::new());
    for own in frozen.partitions {
        let (index, own_end) = (own.partition, Offset::new(own.high_watermark));
        if let Some(why) = own.error {
            return Err(format!("its partition {index} cannot be compared: {why}"));
        }
        let Some(((partition, start), end)) = theirs.next() else {
            return Err(format!("the promoted topic has no partition {index}; {SAVE_FIRST}"));
        };
        let (start, end) = (start.map_err(|error| error.message)?, end.map_err(|error| error.message)?);
        if own_end > end {
            return Err(format!(
                "its partition {index} ends at offset {own_end}, and the promoted one at {end}; {SAVE_FIRST}"
            ));
        }
        if own.log_start == own.high_watermark {
            continue;
        }
        let link = link_to(source, partition, &mut links).await?;
        match compare(link, partition, destination, name, start..own_end).await? {
            None => {
                return Err(format!(
                    "its partition {index} ends at offset {own_end} and the promoted one begins at {start}, so they \
                     cannot be compared; save the records that it took after the promotion, if any, and then run \
                     `flowstone topic trim {name} {index} end` there"
                ));
            }
            Some(Verdict::Differs(at)) => {
                return Err(format!("its partition {index} and the promoted one differ at offset {at}; {SAVE_FIRST}"));
            }
            // Where compaction may explain a difference, the copier compares the keys.
            Some(_) => {}
        }
    }
    Ok(())
}

async fn link_to<'a>(
    source: &Source,
    partition: &Partition,
    links: &'a mut BTreeMap<Broker, Link>,
) -> Result<&'a mut Link, String> {
    let leader =
        partition.leader.clone().ok_or_else(|| format!("the promoted partition {} has no leader", partition.index))?;
    Ok(match links.entry(leader) {
        Entry::Occupied(open) => open.into_mut(),
        Entry::Vacant(place) => {
            let link = source.connect(place.key()).await.map_err(|error| error.message)?;
            place.insert(link)
        }
    })
}

/// Compares the last records of the offsets that both logs have. Returns `None` if there are no such offsets.
async fn compare(
    link: &mut Link,
    partition: &Partition,
    destination: &Client,
    name: &str,
    shared: Range<Offset>,
) -> Result<Option<Verdict>, String> {
    let (Settings { seam_bytes, fetch_bytes, .. }, end) = (Settings::default(), shared.end);
    let Some(mut seam) = Seam::new(shared, seam_bytes).map(Comparison::Seam) else { return Ok(None) };
    loop {
        let verdict = match seam.step() {
            Step::Mirror(offsets) => {
                let records = read(destination, name, partition.index.get(), offsets).await;
                seam.mirror_read(&records.map_err(|error| error.to_string())?.map_err(|error| error.message)?)
            }
            Step::Source(offset) => {
                let asked = [FetchFrom { partition, offset, bytes_max: fetch_bytes }];
                let answers = link.fetch(&asked, fetch_bytes, FETCH_WAIT).await.map_err(|error| error.message)?;
                let fetched = answers.into_iter().next().transpose().map_err(|error| error.message)?;
                let decoded =
                    fetched.map(|it| decode(&it, offset..end)).transpose().map_err(|stop| stop.to_string())?;
                let unread =
                    || format!("the promoted partition {} cannot be read at offset {offset} now", partition.index);
                seam.source_read(&decoded.filter(|it| it.next > offset).ok_or_else(unread)?)
            }
        };
        if verdict.is_some() {
            return Ok(verdict);
        }
    }
}
