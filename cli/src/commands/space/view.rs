//! Shows spaces, and what a change does to one.

use super::activity;
use super::limits::{self, KEYS};
use crate::output::{self, Row, Shown};
use flowstone_client::spaces::{Breach, ChangedSpace, Limit, Space, SpaceDescription};
use serde::Serialize;

impl Row for SpaceDescription {
    const HEADINGS: &'static [&'static str] = &[
        "NAME",
        "PREFIX",
        "OWNER",
        "PARTITIONS",
        "DISK",
        "GROUPS",
        "TXN-IDS",
        "MAX-IN/S",
        "MAX-OUT/S",
        "FULL",
        "TOPICS",
        "QUEUES",
        "BREACHES",
        "MIRROR",
        "RULES",
    ];
    const NARROW: usize = 10;

    fn cells(&self) -> Vec<String> {
        let space = &self.space;
        let counted = [Limit::Partitions, Limit::DiskBytes, Limit::Groups, Limit::TransactionalIds];
        let reached = Vec::from_iter(self.reached.iter().map(|limit| limits::key(*limit).to_owned()));
        let mut cells = vec![space.name.clone(), prefix(space), or_dash(space.owner.clone())];
        cells.extend(counted.map(|limit| limits::beside_use(self, limit)));
        cells.extend([Limit::BytesIn, Limit::BytesOut].map(|limit| or_dash(max(space, limit))));
        cells.push(output::words(&reached));
        cells.extend([self.used.topics, self.used.queues, self.breach_count].map(|count| count.to_string()));
        cells.extend([or_dash(self.mirror.clone()), output::words(&space.rules)]);
        cells
    }

    fn name(&self) -> String {
        self.space.name.clone()
    }
}

impl Row for Breach {
    const HEADINGS: &'static [&'static str] = &["TOPIC", "BREAKS", "WITH"];
    const NARROW: usize = 3;

    fn cells(&self) -> Vec<String> {
        vec![self.topic.clone(), self.rule.clone(), self.value.clone()]
    }

    fn name(&self) -> String {
        self.topic.clone()
    }
}

impl Shown for SpaceDescription {
    fn table(&self, wide: bool) -> String {
        let (space, used) = (&self.space, &self.used);
        let mut facts = vec![
            ("name", space.name.clone()),
            (
                "prefix",
                if space.prefix.is_empty() { "all names outside the other spaces".to_owned() } else { prefix(space) },
            ),
            ("owner", or_dash(space.owner.clone())),
            ("topics", used.topics.to_string()),
            ("queues", used.queues.to_string()),
            ("rules", if space.rules.is_empty() { "-".to_owned() } else { space.rules.join("  ") }),
        ];
        let deleted = match used.deleted_bytes {
            None => Some("of unknown size".to_owned()),
            Some(0) => None,
            Some(bytes) => Some(format!("{}, which do not count for the limit", output::bytes(bytes))),
        };
        facts.extend(deleted.map(|text| ("deleted topics", text)));
        facts.extend(self.mirror.clone().map(|mirror| ("copied by mirror", mirror)));

        let mut rows = vec![["LIMIT", "USED", "MAX", "REFUSES"].map(str::to_owned).to_vec()];
        for (key, limit) in KEYS {
            let (name, used) = match limit {
                Limit::BytesIn | Limit::BytesOut => {
                    let measured = self.activity.as_ref();
                    let rate = measured.and_then(|it| if limit == Limit::BytesIn { it.bytes_in } else { it.bytes_out });
                    (format!("{key}/s"), or_dash(rate.map(limits::decimal_bytes)))
                }
                _ => (key.to_owned(), limits::used(self, limit)),
            };
            let refused = self.reached.contains(&limit).then(|| limits::refused(limit).to_owned());
            rows.push(vec![name, used, or_dash(max(space, limit)), or_dash(refused)]);
        }
        let mut text = format!("{}\n{}", output::pairs(facts), output::aligned(&rows));
        if !self.breaches.is_empty() {
            text += &format!("\n{}", output::table_of(&self.breaches, wide));
        }
        if let more @ 1.. = self.breach_count.saturating_sub(self.breaches.len() as u64) {
            text += &format!("and {more} more\n");
        }
        text.extend(self.activity.as_ref().map(|events| activity::tables(events, wide)));
        text
    }

    fn name(&self) -> String {
        self.space.name.clone()
    }
}

/// The output of `space create` and `space alter`.
#[derive(Serialize)]
pub(super) struct Changed {
    #[serde(flatten)]
    pub(super) changed: ChangedSpace,
    pub(super) dry_run: bool,
}

impl Shown for Changed {
    fn table(&self, wide: bool) -> String {
        self.changed.after.table(wide)
    }

    fn name(&self) -> String {
        self.changed.after.space.name.clone()
    }
}

/// Returns each part in which two states of a space differ, as it was and as it is. A part reads like `disk = 2TB`.
pub(crate) fn differences(before: Option<&Space>, after: &Space) -> Vec<(Option<String>, Option<String>)> {
    let mut found = Vec::new();
    let mut compare = |key: &str, value: &dyn Fn(&Space) -> Option<String>| {
        let (old, new) = (before.and_then(value), value(after));
        if old != new {
            found.push((old.map(|old| format!("{key} = {old}")), new.map(|new| format!("{key} = {new}"))));
        }
    };
    compare("prefix", &|space| Some(prefix(space)));
    compare("owner", &|space| space.owner.clone());
    for (key, limit) in KEYS {
        compare(key, &|space| max(space, limit));
    }
    let old_rules = before.map_or(&[][..], |before| before.rules.as_slice());
    let required = |rule: &String| Some(format!("require {rule}"));
    found.extend(old_rules.iter().filter(|rule| !after.rules.contains(rule)).map(|rule| (required(rule), None)));
    found.extend(after.rules.iter().filter(|rule| !old_rules.contains(rule)).map(|rule| (None, required(rule))));
    found
}

/// Returns what an administrator should know about a space that is created or changed.
pub(crate) fn warnings(changed: &ChangedSpace) -> Vec<String> {
    let (after, name) = (&changed.after, &changed.after.space.name);
    let mut warnings = changed.warnings.clone();
    warnings.extend(after.reached.iter().map(|limit| format!("space {name} is full{}", why_full(after, *limit))));
    if after.breach_count > 0 {
        warnings.push(format!(
            "the topics of space {name} break its rules {}, and stay as they are; `flowstone space describe {name}` \
             lists them",
            output::counted(after.breach_count, "time")
        ));
    }
    warnings
}

/// Returns the end of a sentence about a space that has reached `limit`.
pub(crate) fn why_full(described: &SpaceDescription, limit: Limit) -> String {
    format!(
        " ({} {}), and refuses {}",
        limits::key(limit),
        limits::beside_use(described, limit),
        limits::refused(limit)
    )
}

fn prefix(space: &Space) -> String {
    if space.prefix.is_empty() {
        "''".to_owned()
    } else {
        Vec::from_iter(space.prefixes()).join(",").escape_debug().to_string()
    }
}

fn max(space: &Space, limit: Limit) -> Option<String> {
    space.limits.get(limit).map(|max| limits::exact(limit, max))
}

fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_has_a_cell_for_each_heading() {
        assert_eq!(SpaceDescription::default().cells().len(), SpaceDescription::HEADINGS.len());
    }

    #[test]
    fn differences_name_only_what_has_changed() {
        let mut before = Space::default();
        before.limits.disk_bytes = Some(2_000_000_000_000);
        before.limits.groups = Some(5);
        before.rules = vec!["partitions<=12".to_owned(), "replicas>=2".to_owned()];
        let mut after = before.clone();
        assert_eq!(differences(Some(&before), &after), []);

        after.limits.disk_bytes = Some(3_000_000_000_000);
        after.limits.groups = None;
        after.rules[1] = "replicas>=3".to_owned();
        let found = differences(Some(&before), &after);
        let expected = [
            (Some("disk = 2TB"), Some("disk = 3TB")),
            (Some("groups = 5"), None),
            (Some("require replicas>=2"), None),
            (None, Some("require replicas>=3")),
        ];
        assert_eq!(Vec::from_iter(found.iter().map(|(old, new)| (old.as_deref(), new.as_deref()))), expected);
        assert_eq!(differences(None, &Space::default()), [(None, Some("prefix = ''".to_owned()))]);
    }
}
