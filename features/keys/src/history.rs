//! Reads one page of a key's records.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::{Error, Offset, Record};

use crate::cache::Era;
use crate::entry::{Entry, KeyHash, Wanted};
use crate::lookup::{ATTEMPTS_MAX, Call, Version};
use crate::losses::KeyLosses;
use crate::requests::SoughtIds;
use crate::shared::Shared;

/// Size after which a page ends. Its last record may reach beyond.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of batches from which a page is taken, and their size after which it ends.
const PAGE_BATCHES_MAX: usize = 4096;
const PAGE_READ_BYTES: usize = 64 << 20;
/// Bytes that are counted for a record and for a header, besides their contents.
const RECORD_BYTES: usize = 32;
/// Least and greatest number of batches that are requested together, and the size that they should have. Up to two such
/// windows are under way.
const WINDOW: (usize, usize) = (8, 24);
const WINDOW_BYTES: usize = 1 << 20;

/// The part of a key's history that a page should have.
#[derive(Clone, Copy, Debug)]
pub struct PageRequest {
    /// Lowest offset to return.
    pub from: Offset,
    /// Only records below this offset are returned.
    pub until: Option<Offset>,
    /// Whether the page begins with the newest record.
    pub is_newest_first: bool,
    /// Maximum number of records; 0 counts as 1.
    pub records_max: usize,
    /// Size after which the page ends; at most [`PAGE_BYTES_MAX`] is used.
    pub bytes_max: usize,
    /// If set, a page that begins with the newest record may leave out those that are known to have none of these ids.
    pub sought: Option<SoughtIds>,
}

/// A part of a key's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The records, tombstones included. There may be none although another page follows.
    pub records: Vec<Record>,
    /// `from` of the next page, or its `until` if the newest record is first. `None` on the last page.
    pub next: Option<Offset>,
    /// The key's version now. It belongs to the records up to the last page, if the oldest record is first.
    pub version: Version,
    /// Offset below which records may be removed or lost. For a history, take its pages' maximum.
    pub complete_from: Offset,
    /// Offset below which the key's records are erased; 0 if it never was. If it rises between two pages, the earlier
    /// ones are void.
    pub erased_to: Offset,
    /// The losses that may have had records of the key.
    pub losses: KeyLosses,
}

/// What a page will be made of.
struct Plan {
    offsets: Range<Offset>,
    /// In the page's order.
    entries: Vec<Entry>,
    has_more: bool,
    /// The key's newest entry, if its record has a value.
    newest: Option<Entry>,
    generation: u64,
}

/// Returns a page of the records of `key`.
pub(crate) async fn page(shared: &Shared, key: &[u8], request: PageRequest) -> Result<Page, Error> {
    let mut call = Call::on_leader(shared).await?;
    let (hash, key) = (KeyHash::of(key), Bytes::copy_from_slice(key));
    let request = PageRequest { sought: request.sought.filter(|_| request.is_newest_first), ..request };
    for _ in 0..ATTEMPTS_MAX {
        if let Some((plan, empty)) = plan(&mut call, hash, &request).await?
            && let Some(mut page) = fill(&mut call, &key, &request, &plan, empty).await?
        {
            if request.sought.is_some() && !page.records.is_empty() {
                let (offsets, era) =
                    (page.next.unwrap_or(plan.offsets.start)..plan.offsets.end, (plan.generation, call.term));
                shared.cache.extend_searched(call.ticket, hash, era, |searched| searched.add(offsets, &page.records));
            }
            page.complete_from = page.losses.limit(page.complete_from);
            return Ok(page);
        }
    }
    Err(call.outrun())
}

/// Returns the part of `offsets` that a search for ids must read, if it covers the key's newest `records_max` records.
fn unsearched(
    shared: &Shared,
    (hash, era): (KeyHash, Era),
    sought: SoughtIds,
    offsets: Range<Offset>,
    records_max: usize,
) -> Range<Offset> {
    let without_ids = shared.state.lock().without_ids.clone();
    let start = if without_ids.contains(&offsets.start) { without_ids.end } else { offsets.start };
    let known_to = shared.cache.searched(hash, era, |it| it.rules_out_to(sought, &(start..offsets.end), records_max));
    known_to.map_or(start, |to| to.max(start)).min(offsets.end)..offsets.end
}

/// Finds the entries of a page, and returns them with the empty page. Returns `None` if the log start has moved, or
/// the key was erased.
async fn plan(call: &mut Call<'_>, hash: KeyHash, request: &PageRequest) -> Result<Option<(Plan, Page)>, Error> {
    let log_start = call.status()?.log_start;
    let high_watermark = call.confirm().await?;
    let newest = call.find(call.confirmed(high_watermark)?, &Wanted::newest(hash)).await?;
    let end = newest.span.to;
    let erased_to = call.shared.erased_to(hash);
    let start = log_start.max(erased_to);
    let mut offsets = request.from.max(start)..request.until.map_or(end, |until| until.min(end));
    if let Some(sought) = request.sought {
        // If this is of a later generation, the next search is too, and the page is planned again.
        offsets = unsearched(
            call.shared,
            (hash, (newest.generation, call.term)),
            sought,
            offsets,
            request.records_max.max(1),
        );
    }

    let count = request.records_max.clamp(1, PAGE_BATCHES_MAX);
    let wanted =
        Wanted { hash, offsets: offsets.clone(), is_newest_first: request.is_newest_first, count_max: count + 1 };
    let mut found = call.find(end, &wanted).await?;
    let has_more = found.entries.len() > count;
    let mut entries = std::mem::take(&mut found.entries);
    entries.truncate(count);
    // An entry names the key's last record in a batch. So the batch of the next entry may begin before `until`.
    if !offsets.is_empty() && offsets.end < end && (request.is_newest_first || !has_more) {
        found = call.find(end, &Wanted::first_in(hash, offsets.end..end)).await?;
        let at = if request.is_newest_first { 0 } else { entries.len() };
        entries.splice(at..at, found.entries.first().copied());
    }
    if found.span.start > log_start || found.generation != newest.generation || call.shared.erased_to(hash) > erased_to
    {
        return Ok(None);
    }
    let losses = newest.losses(call.shared, start);
    let (generation, newest) = (newest.generation, newest.live(start));
    let version = Version { last: newest.map(Entry::offset), since: end.max(erased_to) };
    let mut complete_from = call.complete_from(&found.span, log_start).await?;
    // An erased key has a new history. But a caller that continues an earlier read must drop what it has.
    if Offset::ZERO < request.from && request.from < erased_to {
        complete_from = complete_from.max(erased_to);
    }
    let page = Page { records: Vec::new(), next: None, version, complete_from, erased_to, losses };
    Ok(Some((Plan { offsets, entries, has_more, newest, generation }, page)))
}

/// Reads the batches of a page. Returns `None` if the page must be planned again.
async fn fill(
    call: &mut Call<'_>,
    key: &Bytes,
    request: &PageRequest,
    plan: &Plan,
    mut page: Page,
) -> Result<Option<Page>, Error> {
    let (shared, is_newest_first) = (call.shared, request.is_newest_first);
    let ends_at = shared.parts.env.elapsed() + shared.parts.settings.wait_max;
    let is_full = |page: &Page, bytes: usize| {
        page.records.len() >= request.records_max.max(1) || bytes >= request.bytes_max.clamp(1, PAGE_BYTES_MAX)
    };
    // The records on one side of `next` are on the page.
    let mut next = if is_newest_first { plan.offsets.end } else { plan.offsets.start };
    let pass = |next: Offset, offset: Offset| if is_newest_first { next.min(offset) } else { next.max(offset.next()) };
    let (mut bytes, mut read_bytes, mut largest) = (0, 0, 1);
    let (mut unread, mut window) =
        (plan.entries.iter().map(|&entry| (entry, shared.read_batch(entry.offset()))), WINDOW.0);
    let mut readings: VecDeque<_> = unread.by_ref().take(window).collect();
    while let Some((entry, reading)) = readings.pop_front() {
        let Some(mut picked) = call.pick(reading, key, entry, plan.offsets.clone()).await? else { return Ok(None) };
        if picked.is_gone && shared.erased_to(entry.hash()) > page.erased_to {
            return Ok(None);
        }
        if picked.is_gone && plan.newest == Some(entry) {
            call.note_gone(entry, plan.generation);
            return Ok(None);
        }
        if picked.is_gone || picked.is_thinned {
            page.complete_from = page.complete_from.max(entry.offset().plus(picked.is_gone.into()));
        }
        (read_bytes, largest) = (read_bytes + picked.batch_bytes, largest.max(picked.batch_bytes));
        if is_newest_first {
            picked.records.reverse();
        }
        for record in picked.records {
            if is_full(&page, bytes) {
                return Ok(Some(Page { next: Some(next), ..page }));
            }
            (next, bytes) = (pass(next, record.offset), bytes + size(&record));
            page.records.push(record);
        }
        next = pass(next, entry.offset());
        if is_full(&page, bytes) || read_bytes >= PAGE_READ_BYTES || shared.parts.env.elapsed() >= ends_at {
            break;
        }
        // The last window has begun to arrive. The shard reads the next one while this thread parses the rest.
        if readings.len() < window {
            window = (WINDOW_BYTES / largest).clamp(WINDOW.0, WINDOW.1);
            readings.extend(unread.by_ref().take(window));
        }
    }
    let has_more = plan.has_more || readings.len() + unread.len() > 0;
    Ok(Some(Page { next: has_more.then_some(next), ..page }))
}

fn size(record: &Record) -> usize {
    let length = |bytes: &Option<Bytes>| RECORD_BYTES + bytes.as_ref().map_or(0, Bytes::len);
    length(&record.value) + record.headers.iter().map(|(name, value)| name.len() + length(value)).sum::<usize>()
}
