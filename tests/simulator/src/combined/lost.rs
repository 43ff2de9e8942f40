//! Makes a partition lose its end. Checks that the metadata has that loss and all that a mirror lacks, and that reads by
//! key tell of it.

use std::collections::BTreeMap;

use flowstone_archive::backup::Loaded;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_keys::{Append, PAGE_BYTES_MAX, PageRequest};
use flowstone_protocol::lost::{LossCause, LostRange};
use flowstone_protocol::{Error, ErrorCode, Offset, ReplicaId, TopicPartition};
use futures::future::{self, BoxFuture};

use crate::World;
use crate::broker::host::Host;
use crate::clients::callers::{Caller, To};
use crate::invariants::Held;
use crate::names::Kind;
use crate::transcript::{Committed, Fate};

/// Only a forced recovery raises a term above this.
const RECOVERED_TERMS: u64 = 1 << 19;

/// Cuts one replica of `tp` off, and a little later destroys the others.
pub(super) async fn lose_end(caller: &Caller, tp: TopicPartition) {
    caller.until(|world| world.stops_sending || (world.has_queue() && world.may_damage(0))).await;
    caller.idle(200, 1_000).await;
    caller.tell(move |world| {
        if !world.stops_sending {
            world.lose_entries(world.group_of(tp));
        }
    });
}

impl World {
    /// Returns the lost end that a recovery from `survivor` stores. Only runs with all features store one.
    pub(crate) fn lost_end(&self, tp: TopicPartition, survivor: ReplicaId) -> Option<LostRange> {
        self.plan.combined?;
        let place = self.groups[self.group_of(tp)].places().find(|place| place.replica == survivor)?;
        let broker = &self.brokers[place.broker];
        Some(LostRange::end_at(broker.handle(tp)?.status().end_offset, LossCause::Recovery, broker.clock.wall()))
    }

    /// Judges the lost ranges in the newest metadata, and the keys whose records a recovery has lost.
    pub(super) fn judge_stored_losses(&mut self) -> Held {
        let table = self.archive.table.clone().expect("the cluster has metadata");
        for (source, mirror) in self.mirrored() {
            let (lost, gone) = (table.lost(source), self.gone_batches(source).first().map(|it| it.header.base_offset));
            // The survivor may have had records that were never committed, in the place of the first lost ones.
            if let Some(first) = gone.filter(|first| !lost.iter().any(|it| it.end.is_none() && it.first >= *first)) {
                return Err(format!("unknown loss: {source} has lost its end at offset {first}, and stores {lost:?}"));
            }
            if !lost.is_empty() && !self.may_have_lost(source) {
                return Err(format!("false loss: {source} was never recovered, and stores {lost:?}"));
            }
            let (ends, batches) = self.judge_mirror_losses(&table, (source, mirror), Offset::new(i64::MAX))?;
            self.counts.combined_ends_lost += u64::from(gone.is_some());
            self.counts.combined_ends_mirrored += ends;
            self.counts.combined_batches_skipped += batches;
        }
        let gone = self.gone_batches(Kind::Indexed.first());
        let Some(first) = gone.first().map(|it| it.header.base_offset) else { return Ok(()) };
        let mut keys: BTreeMap<_, _> = self.records_in(gone).map(|it| (it.written.0, it.written.1.is_some())).collect();
        for later in self.visible_records().filter(|it| it.offset >= first) {
            keys.entry(later.written.0).and_modify(|has_lost_value| *has_lost_value = false);
        }
        self.judge_lost_keys(Kind::Indexed.first(), keys);
        Ok(())
    }

    /// Checks that the metadata of a backup has the losses of its cuts.
    pub(crate) fn judge_losses_in(&self, loaded: &Loaded) -> Held {
        for (source, mirror) in self.mirrored() {
            let is_recovered = loaded.cuts.get(&source).is_some_and(|cut| cut.term.get() > RECOVERED_TERMS);
            if is_recovered && !self.gone_batches(source).is_empty() && loaded.table.lost(source).is_empty() {
                return Err(format!("unknown loss: it has {source} after its recovery, without a lost range"));
            }
            let end = loaded.cuts.get(&mirror).map_or(Offset::ZERO, |cut| cut.end);
            self.judge_mirror_losses(&loaded.table, (source, mirror), end)?;
        }
        Ok(())
    }

    /// Returns the committed batches that the recovery of `tp` has lost.
    fn gone_batches(&self, tp: TopicPartition) -> &[Committed] {
        let log = self.transcripts.of(tp);
        let Some(before) = log.before_recoveries.first().filter(|_| !log.has_gap) else { return &[] };
        &before[before.iter().zip(&log.batches).take_while(|(old, new)| old.at == new.at).count()..]
    }

    /// Checks that `table` has all that a mirror lacks below `end`. Returns the numbers of lost ends and skipped batches.
    fn judge_mirror_losses(
        &self,
        table: &MetadataTable,
        (source, mirror): (TopicPartition, TopicPartition),
        end: Offset,
    ) -> Result<(u64, u64), String> {
        let (log, copy, lost) = (self.transcripts.of(source), self.transcripts.of(mirror), table.lost(mirror));
        let copied = &copy.batches[..copy.batches.partition_point(|it| it.header.base_offset < end)];
        let originals = || log.batches.iter().filter(|it| it.fate == Fate::Visible).map(|it| it.header);
        let (mut ends, mut batches) = (0, 0);
        for range in self.archive.table.as_ref().map(|newest| newest.lost(source)).unwrap_or_default().iter() {
            // A producer may send a lost batch again. The mirror can have that one from before the loss.
            let is_resent = |crc| self.gone_batches(source).iter().any(|gone| gone.header.crc == crc);
            let mut later = originals().filter(|it| it.base_offset >= range.first && !is_resent(it.crc));
            let is_passed = later.any(|original| copied.iter().any(|it| it.header.crc == original.crc));
            if is_passed && !lost.iter().any(|it| (it.first, it.end) == (range.first, None)) {
                return Err(format!("unknown loss: the mirror {mirror} has passed {range:?}, and stores {lost:?}"));
            }
            ends += u64::from(is_passed);
        }
        if log.has_gap || copy.has_gap || self.is_compacted(source) || self.may_have_lost(source) {
            return Ok((ends, 0));
        }
        // A mirror begins with its first record. What the source had deleted by then is no loss.
        for hole in copied.iter().skip_while(|it| it.header.data_records() == 0).filter(|it| it.fate == Fate::Empty) {
            let offsets = hole.header.base_offset..hole.header.next_offset();
            for first in originals().map(|it| it.base_offset).filter(|first| offsets.contains(first)) {
                if !lost.contains(first) {
                    return Err(format!("unknown loss: the mirror {mirror} lacks offset {first}, and stores {lost:?}"));
                }
                batches += 1;
            }
        }
        Ok((ends, batches))
    }

    /// Reads `keys`, of which `tp` has lost records. Each comes with whether its newest record is a lost value.
    pub(super) fn judge_lost_keys(&mut self, tp: TopicPartition, keys: BTreeMap<u64, bool>) {
        for (key, has_lost_value) in keys {
            self.add_finite_caller(async move |caller| {
                let ask = async move |host: Host| host.claims_about(tp, key).await;
                let claims = caller.insist(To::Leader(tp), ask).await;
                caller.tell(move |world| {
                    world.counts.combined_keys_unknown += u64::from(has_lost_value && !claims.has_value);
                    if claims.is_complete || (has_lost_value && claims.is_absent) {
                        world.fail(&format!(
                            "unknown loss: key {key} has lost records, and its index claims {claims:?}"
                        ));
                    }
                });
            });
        }
        self.wait_for_callers("a key with lost records cannot be read");
    }
}

/// What an index says of a key.
#[derive(Debug)]
struct Claims {
    has_value: bool,
    /// Whether a read or the condition of an append takes the key for absent.
    is_absent: bool,
    /// Whether its history is complete.
    is_complete: bool,
}

impl Host {
    async fn claims_about(&self, tp: TopicPartition, key: u64) -> Result<Claims, Error> {
        let (index, key) = (self.indexes.get(tp)?, key.to_string().into_bytes());
        let request = PageRequest {
            from: Offset::ZERO,
            until: None,
            is_newest_first: false,
            records_max: 1_000,
            bytes_max: PAGE_BYTES_MAX,
            sought: None,
        };
        let is_complete = index.history(&key, request).await?.complete_from == Offset::ZERO;
        let newest = index.get(&key).await?;
        if newest.record.is_some() {
            return Ok(Claims { has_value: true, is_absent: false, is_complete });
        }
        let version = newest.version;
        let append = Append { key: &key, version, id: b"", is_resent: false, deletes: false, ignores_losses: false };
        let pretend = |end| -> BoxFuture<'_, Result<Offset, Error>> { Box::pin(future::ok(end)) };
        let is_absent = match index.append(append, &pretend).await {
            Err(error) if error.code == ErrorCode::RecordsLost => newest.losses.check_absent().is_ok(),
            appended => appended.map(|_| true)?,
        };
        Ok(Claims { has_value: false, is_absent, is_complete })
    }
}
