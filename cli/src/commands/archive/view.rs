//! Formats the archive's state, backups, holds and restores for the output of commands.

use crate::output::{self, Row, Shown, counted};
use crate::values::moment;
use flowstone_client::archive::{
    Adoption, ArchiveStatus, ArchivedCluster, BackedUpOffset, BackedUpTopic, Backup, BrokerArchive, EnabledArchive,
    Hold, LostOffsets, ObjectFault, Progress, ReleasedHold, Restore, RestoredTopic, Verification,
};
use serde::Serialize;

/// Maximum number of topics that one line names.
const NAMED_MAX: usize = 10;

/// Describes a step of long work, such as `checking objects, 12 of 80`.
pub(super) fn progress(progress: &Progress) -> String {
    let amount = |units: u64| if progress.in_bytes { output::bytes(units) } else { units.to_string() };
    match (progress.done, progress.total) {
        (0, None) => progress.step.clone(),
        (done, None) => format!("{}, {}", progress.step, amount(done)),
        (done, Some(total)) => format!("{}, {} of {}", progress.step, amount(done), amount(total)),
    }
}

/// Describes what a backup has.
pub(super) fn content(backup: &Backup) -> String {
    if backup.unreadable {
        return state(backup);
    }
    let all = format!("{} as of {}", counted(backup.topics.into(), "topic"), moment::rfc3339(backup.at));
    match backup.lacking.as_ref().filter(|lacking| lacking.count > 0) {
        Some(lacking) => format!(
            "{} of {all}; a restore would lack the records of {}",
            backup.topics.saturating_sub(lacking.count),
            named(&lacking.names, lacking.count)
        ),
        None => all,
    }
}

/// Names the topics whose records a restore of the backup would lack; `None` if none is known.
pub(super) fn lacking(backup: &Backup) -> Option<String> {
    backup.lacking.as_ref().filter(|lacking| lacking.count > 0).map(|lacking| named(&lacking.names, lacking.count))
}

/// Names the first of `count` topics, of which `names` may have only some.
fn named(names: &[String], count: u32) -> String {
    let shown = &names[..names.len().min(NAMED_MAX)];
    match (count as usize).saturating_sub(shown.len()) {
        _ if shown.is_empty() => counted(count.into(), "topic"),
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

/// Returns the lines that both `archive status` and `cluster health` show of an archive that is enabled.
pub(crate) fn headline(status: &ArchiveStatus) -> Vec<(&'static str, String)> {
    let recovery_point = match (&status.newest_complete, status.backup_age_ms) {
        (Some(backup), Some(age)) => {
            format!("{} ago, {} (backup {})", moment::span(age), moment::rfc3339(backup.at), backup.number)
        }
        _ if status.newest.is_some() => "none: no backup is complete".to_owned(),
        _ if status.backup_error.is_some() => "unknown: the controller cannot read the archive".to_owned(),
        _ => "not known yet: this controller has not taken a backup".to_owned(),
    };
    let waiting = match (status.brokers.iter().find(|broker| !broker.answered), status.pending_bytes) {
        (None, bytes) => output::bytes(bytes),
        (Some(silent), 0) => format!("unknown: broker {} has not answered", silent.id),
        (Some(silent), bytes) => format!("at least {}: broker {} has not answered", output::bytes(bytes), silent.id),
    };
    let mut pairs = vec![("recovery point", recovery_point), ("waiting for upload", waiting)];
    let not_archived =
        (status.topics_not_archived > 0).then(|| named(&status.not_archived, status.topics_not_archived));
    // The two differ until the next backup, if a topic has entered or left the archive.
    let not_in_backup =
        status.newest_complete.as_ref().and_then(lacking).filter(|names| not_archived.as_ref() != Some(names));
    pairs.extend(not_archived.map(|names| ("not archived", format!("{names}; a restore would lack their records"))));
    pairs.extend(not_in_backup.map(|names| ("not in the backup", format!("the records of {names}"))));
    if status.backups_damaged > 0 {
        pairs.push(("damaged backups", format!("{}, which `flowstone backup list` names", status.backups_damaged)));
    }
    pairs.extend(status.restore.as_ref().map(|restore| ("restore", progress(restore))));
    pairs
}

/// Returns one line for each problem of the archive, with its remedy.
pub(crate) fn problems(status: &ArchiveStatus) -> String {
    status.problems.iter().map(|problem| format!("{}: {}\n", problem.what, problem.remedy)).collect()
}

fn state(backup: &Backup) -> String {
    backup.partial.as_ref().map_or_else(|| "complete".to_owned(), |why| format!("partial: {why}"))
}

/// Returns the state, and the topics that it does not cover.
fn state_of_topics(backup: &Backup) -> String {
    match (lacking(backup), &backup.partial) {
        (None, _) => state(backup),
        (Some(names), None) => format!("complete, without the records of {names}"),
        (Some(names), Some(_)) => format!("{}; lacks records of {names}", state(backup)),
    }
}

fn age(at: i64) -> String {
    moment::span(moment::now_ms().saturating_sub(at).max(0))
}

fn or_dash(text: Option<impl ToString>) -> String {
    text.map_or_else(|| "-".to_owned(), |text| text.to_string())
}

/// Appends a table to `text` after an empty line, unless it has no rows.
fn with_table<T: Row>(text: String, rows: &[T], wide: bool) -> String {
    if rows.is_empty() { text } else { format!("{text}\n{}", output::table_of(rows, wide)) }
}

impl Shown for ArchiveStatus {
    fn table(&self, wide: bool) -> String {
        let mut pairs = vec![
            ("enabled", if self.enabled { "yes" } else { "no" }.to_owned()),
            ("archive", or_dash(self.url.as_ref())),
            ("cluster", self.cluster_id.clone()),
        ];
        if !self.enabled && self.restore.is_none() {
            return output::pairs(pairs);
        }
        pairs.extend(headline(self));
        let partial = self.newest.as_ref().filter(|newest| newest.partial.is_some());
        pairs.extend(partial.map(|newest| ("newest backup", format!("{}, {}", newest.number, state(newest)))));
        pairs.extend(self.backup_error.clone().filter(|_| wide).map(|error| ("last error", error)));
        let (every, kept) = (moment::span(self.interval_ms), moment::span(self.retention_ms));
        pairs.push(("backups", format!("every {every}, kept for {kept}")));
        let mut topics = format!("{} archived", self.topics_archived);
        if self.topics_not_archived > 0 {
            topics.push_str(&format!("; {} not archived, and empty after a restore", self.topics_not_archived));
        }
        pairs.push(("topics", topics));
        pairs.push((
            "last check",
            self.checked_at.map_or_else(|| "none by this controller".to_owned(), moment::rfc3339),
        ));
        pairs.push(("last sweep", self.swept_at.map_or_else(|| "none by this controller".to_owned(), moment::rfc3339)));
        let text = with_table(output::pairs(pairs), &self.brokers, wide);
        if self.problems.is_empty() { text } else { format!("{text}\n{}", problems(self)) }
    }

    fn name(&self) -> String {
        self.cluster_id.clone()
    }
}

impl Row for BrokerArchive {
    const HEADINGS: &'static [&'static str] = &["BROKER", "STATE", "WAITING", "STORED", "OBJECTS", "URL", "ERROR"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let known = |figure: String| or_dash(self.answered.then_some(figure));
        let state = match (self.answered, &self.error) {
            (false, _) => "silent",
            (true, Some(_)) => "failing",
            (true, None) => "ok",
        };
        vec![
            self.id.to_string(),
            state.to_owned(),
            known(output::bytes(self.pending_bytes)),
            known(output::bytes(self.stored_bytes)),
            known(self.objects.to_string()),
            or_dash(self.url.as_ref()),
            or_dash(self.error.as_ref()),
        ]
    }

    fn name(&self) -> String {
        self.id.to_string()
    }
}

impl Shown for EnabledArchive {
    fn table(&self, _wide: bool) -> String {
        output::pairs([("archive", self.url.clone()), ("brokers", output::numbers(&self.brokers))])
    }

    fn name(&self) -> String {
        self.url.clone()
    }
}

impl Row for Backup {
    const HEADINGS: &'static [&'static str] =
        &["BACKUP", "TIME", "AGE", "TOPICS", "PARTITIONS", "SIZE", "STATE", "KEPT"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let known = |cell: String| or_dash((!self.unreadable).then_some(cell));
        let reasons = [(self.by_hand, "taken by hand"), (self.has_deleted_topic, "has a deleted topic")];
        let reasons: Vec<_> = reasons.into_iter().filter_map(|(applies, why)| applies.then_some(why)).collect();
        vec![
            self.number.to_string(),
            known(moment::rfc3339(self.at)),
            known(age(self.at)),
            known(self.topics.to_string()),
            known(self.partitions.to_string()),
            known(output::bytes(self.bytes)),
            state_of_topics(self),
            or_dash((!reasons.is_empty()).then(|| reasons.join(", "))),
        ]
    }

    fn name(&self) -> String {
        self.number.to_string()
    }
}

/// A backup, with what it has of one topic.
#[derive(Serialize)]
#[serde(transparent)]
pub(super) struct WithTopic(pub(super) Backup);

impl Row for WithTopic {
    const HEADINGS: &'static [&'static str] =
        &["BACKUP", "TIME", "AGE", "TOPIC-ID", "TOPIC", "PARTITIONS", "SIZE", "STATE"];
    const NARROW: usize = 8;

    fn cells(&self) -> Vec<String> {
        let Self(backup) = self;
        let of_topic = |cell: fn(&BackedUpTopic) -> String| or_dash(backup.topic.as_ref().map(cell));
        vec![
            backup.number.to_string(),
            moment::rfc3339(backup.at),
            age(backup.at),
            of_topic(|topic| topic.topic_id.clone()),
            of_topic(|topic| if topic.deleted { "deleted" } else { "present" }.to_owned()),
            of_topic(|topic| topic.partitions.to_string()),
            of_topic(|topic| if topic.archived { output::bytes(topic.bytes) } else { "not archived".to_owned() }),
            state(backup),
        ]
    }

    fn name(&self) -> String {
        Row::name(&self.0)
    }
}

impl Shown for Backup {
    fn table(&self, wide: bool) -> String {
        output::table_of(std::slice::from_ref(self), wide)
    }

    fn name(&self) -> String {
        Row::name(self)
    }
}

impl Row for Hold {
    const HEADINGS: &'static [&'static str] = &["HOLD", "BACKUP", "HOLDER", "TOPIC", "SINCE", "CLUSTER"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.backup.to_string(),
            self.holder_id.clone(),
            self.topic.clone().unwrap_or_else(|| "(all)".to_owned()),
            moment::rfc3339(self.at),
            self.cluster_id.clone(),
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

impl Shown for ReleasedHold {
    fn table(&self, wide: bool) -> String {
        output::table_of(std::slice::from_ref(&self.hold), wide)
    }

    fn name(&self) -> String {
        self.hold.name.clone()
    }
}

impl Row for ArchivedCluster {
    const HEADINGS: &'static [&'static str] = &["CLUSTER", "BACKUPS", "NEWEST", "TIME", "AGE", "TOPICS", "SIZE"];
    const NARROW: usize = 7;

    fn cells(&self) -> Vec<String> {
        let readable = self.newest.as_ref().filter(|backup| !backup.unreadable);
        let of_newest = |cell: fn(&Backup) -> String| or_dash(readable.map(cell));
        vec![
            self.cluster_id.clone(),
            self.backups.to_string(),
            or_dash(self.newest.as_ref().map(Row::name)),
            of_newest(|backup| moment::rfc3339(backup.at)),
            of_newest(|backup| age(backup.at)),
            of_newest(|backup| backup.topics.to_string()),
            of_newest(|backup| output::bytes(backup.bytes)),
        ]
    }

    fn name(&self) -> String {
        self.cluster_id.clone()
    }
}

impl Shown for Adoption {
    fn table(&self, wide: bool) -> String {
        let pairs = output::pairs([
            ("cluster", self.cluster.cluster_id.clone()),
            ("backups", self.cluster.backups.to_string()),
            ("newest backup", or_dash(self.cluster.newest.as_ref().map(content))),
            ("objects", format!("{}, {}", self.objects, output::bytes(self.bytes))),
        ]);
        with_table(pairs, &self.holds, wide)
    }

    fn name(&self) -> String {
        self.cluster.cluster_id.clone()
    }
}

/// Returns the lines that say which backup a command has used.
fn chosen(cluster_id: &str, backup: &Backup) -> Vec<(&'static str, String)> {
    let time = format!("{}, {} ago", moment::rfc3339(backup.at), age(backup.at));
    vec![
        ("cluster", cluster_id.to_owned()),
        ("backup", format!("{}, {}", backup.number, state(backup))),
        ("recovery point", if backup.unreadable { "unknown".to_owned() } else { time }),
    ]
}

impl Shown for Verification {
    fn table(&self, wide: bool) -> String {
        let mut pairs = chosen(&self.cluster_id, &self.backup);
        pairs.push(("objects", format!("{}, {}", self.objects, output::bytes(self.bytes))));
        pairs.push(("missing or damaged", self.faults_total.to_string()));
        with_table(output::pairs(pairs), &self.faults, wide)
    }

    fn name(&self) -> String {
        self.faults.iter().map(Row::name).collect::<Vec<_>>().join("\n")
    }
}

impl Row for ObjectFault {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "OFFSETS", "OBJECT", "FAULT"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let of_records = |cell: String| or_dash(self.topic.is_some().then_some(cell));
        vec![
            or_dash(self.topic.as_ref()),
            of_records(self.partition.to_string()),
            of_records(format!("{}..={}", self.first_offset, self.end_offset.saturating_sub(1))),
            self.object.clone(),
            self.what.clone(),
        ]
    }

    fn name(&self) -> String {
        self.object.clone()
    }
}

impl Shown for Restore {
    fn table(&self, wide: bool) -> String {
        let mut pairs = chosen(&self.cluster_id, &self.backup);
        let others = [
            ("groups", self.groups),
            ("users", self.users),
            ("ACLs", self.acls),
            ("quotas", self.quotas),
            ("settings", self.settings),
        ];
        pairs.extend(others.into_iter().filter(|(_, count)| *count > 0).map(|(name, count)| (name, count.to_string())));
        pairs.extend(self.hold.clone().map(|hold| ("hold", hold)));
        let lost = self.topics.iter().flat_map(|topic| topic.lost.iter().map(|offsets| Lost(&topic.name, offsets)));
        let text = with_table(output::pairs(pairs), &self.topics, wide);
        with_table(with_table(text, &self.offsets, wide), &lost.collect::<Vec<_>>(), wide)
    }

    fn name(&self) -> String {
        self.topics.iter().map(Row::name).collect::<Vec<_>>().join("\n")
    }
}

/// Lost offsets, with the name of their topic.
#[derive(Serialize)]
struct Lost<'a>(&'a str, &'a LostOffsets);

impl Row for Lost<'_> {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITION", "LOST-OFFSETS"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        let Self(topic, LostOffsets { partition, first_offset: first, end_offset: end, .. }) = self;
        let offsets = match end {
            Some(end) => format!("{first}..={}", end.saturating_sub(1)),
            None => format!("any from {first} on"),
        };
        vec![(*topic).to_owned(), partition.to_string(), offsets]
    }

    fn name(&self) -> String {
        self.0.to_owned()
    }
}

impl Row for BackedUpOffset {
    const HEADINGS: &'static [&'static str] = &["GROUP", "PARTITION", "OFFSET-IN-BACKUP"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        vec![self.group.clone(), self.partition.to_string(), self.offset.to_string()]
    }

    fn name(&self) -> String {
        self.group.clone()
    }
}

impl Row for RestoredTopic {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "PARTITIONS", "REPLICAS", "RECORDS", "SIZE", "ARCHIVED"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.partitions.to_string(),
            self.replication_factor.to_string(),
            self.records.to_string(),
            output::bytes(self.bytes),
            if self.archived { "yes" } else { "no" }.to_owned(),
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}
