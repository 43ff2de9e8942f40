//! Says what the tables and the publication must be like, so that no change is lost and no application is broken.

use std::collections::BTreeMap;

use flowstone_postgres::{TableName, quote_name};

use super::catalog::{Catalog, Facts, Relation};
use super::publication::{self, ALL_OPERATIONS, GENERATED_COLUMNS, VIA_ROOT};
use super::settings::{Settings, topic_of};
use crate::error::{Error, Result};
use crate::finding::{Finding, Level};

const TOPIC_BYTES_MAX: usize = 249;

pub(super) struct Rules<'a> {
    pub(super) pipe: &'a str,
    pub(super) settings: &'a Settings,
    pub(super) catalog: &'a Catalog,
    pub(super) server_version: u32,
}

impl Rules<'_> {
    /// Returns all that is wrong. `is_followed` says whether a table's changes are in its topic already.
    pub(super) fn findings(&self, is_followed: &dyn Fn(&TableName) -> bool) -> Vec<Finding> {
        let (mut findings, mut topics) = (Vec::new(), BTreeMap::new());
        if self.catalog.publication.as_ref().is_some_and(|publication| !publication.has_all_operations) {
            findings.push(self.lacking_option("leaves out some kinds of changes", ALL_OPERATIONS));
        }
        for table in &self.settings.tables {
            let topic = topic_of(self.pipe, table);
            if topic.len() > TOPIC_BYTES_MAX {
                findings.push(Finding::refused(format!("the topic of {table} gets too long a name; shorten `name`")));
            }
            if let Some(other) = topics.insert(topic.clone(), table) {
                findings.push(Finding::refused(format!(
                    "{other} and {table} would share the topic {topic}; use two pipes"
                )));
            }
            match self.catalog.tables.get(table) {
                None => findings.push(Finding::refused(format!(
                    "the table {table} does not exist; if it was dropped or renamed, change `tables`"
                ))),
                Some(facts) if !matches!(facts.root.kind, 'r' | 'p') => {
                    findings
                        .push(Finding::refused(format!("{table} is a view or another relation that has no changes")));
                }
                Some(facts) => {
                    findings.extend(self.of_access(facts).into_iter().chain(self.of_publishing(facts)));
                    findings.extend(self.of_identity(facts, is_followed(table)));
                }
            }
        }
        findings
    }

    fn of_access(&self, facts: &Facts) -> Vec<Finding> {
        let (table, user) = (&facts.root.name, quote_name(self.settings.target.user()));
        let mut findings = Vec::new();
        if !facts.may_read {
            let (schema, name) = (quote_name(&table.schema), table.quoted());
            let grants = format!("grant usage on schema {schema} to {user};\ngrant select on {name} to {user};");
            findings.push(Finding::refused(format!("{user} may not read {table}")).mended_by(grants));
        }
        if facts.hides_rows {
            let text = format!("row security would hide rows of {table} from the copy");
            findings.push(Finding::refused(text).mended_by(format!("alter role {user} bypassrls;")));
        }
        findings
    }

    fn of_publishing(&self, facts: &Facts) -> Vec<Finding> {
        let (table, publication) = (&facts.root.name, self.catalog.publication.as_ref());
        let is_via_root = publication.is_none_or(|publication| publication.is_via_root);
        let mut findings = Vec::new();
        for part in &facts.parts {
            if part.kind != 'r' {
                findings.push(Finding::refused(format!(
                    "{table} has the foreign partition {}, which has no WAL",
                    part.name
                )));
            } else if !part.is_logged {
                let mend = format!("alter table {} set logged;", part.name.quoted());
                findings.push(Finding::refused(format!("{} is unlogged, so it has no WAL", part.name)).mended_by(mend));
            }
        }
        if facts.is_partition && (is_via_root || facts.is_partitioned()) {
            findings.push(Finding::refused(format!("{table} is a partition; name its topmost table instead")));
        } else if facts.is_partitioned() && !is_via_root {
            findings.push(self.lacking_option(&format!("sends the changes of {table} by partition"), VIA_ROOT));
        }
        if facts.has_children && !facts.is_partitioned() {
            findings.push(Finding::warning(format!(
                "the topic of {table} lacks the rows of the tables that inherit from it"
            )));
        }
        if facts.is_filtered {
            let name = self.settings.publication(self.pipe);
            let again = publication::addition(&name, true, &[facts], self.server_version);
            let mend = format!("{}\n{again}", publication::subtraction(&name, facts));
            findings.push(
                Finding::refused(format!("the publication has only some rows or columns of {table}")).mended_by(mend),
            );
        }
        findings
    }

    fn of_identity(&self, facts: &Facts, is_followed: bool) -> Option<Finding> {
        let table = &facts.root.name;
        let root = facts.is_partitioned().then_some(&facts.root);
        let partial = Vec::from_iter(root.into_iter().chain(&facts.parts).filter(|it| !it.is_identity_full));
        let mend = |relation: &&Relation| format!("alter table {} replica identity full;", relation.name.quoted());
        let make_full = Vec::from_iter(partial.iter().map(mend)).join("\n");
        // A table that is followed loses nothing until a change lacks a value. That change stops the pipe.
        let risk = |text: String| if is_followed { Finding::warning(text) } else { Finding::refused(text) };
        let has_generated = |kind| facts.columns.iter().any(|it| !it.is_dropped && it.generated == Some(kind));
        let is_full = facts.parts.iter().any(|part| part.is_identity_full);
        let sends_generated = self.catalog.publication.as_ref().is_none_or(|it| it.has_generated_columns);

        Some(if facts.is_key_deferrable {
            Finding::refused(format!(
                "the primary key of {table} is deferrable, so one row could replace another in its topic; make the key \
                 again without DEFERRABLE"
            ))
        } else if facts.key_columns().any(|column| column.generated.is_some()) {
            Finding::refused(format!("the key of {table} has a generated column, which records lack"))
        } else if partial.iter().any(|relation| !relation.has_identity_index)
            || (facts.key.is_empty() && !partial.is_empty())
        {
            let text =
                format!("{table} has no replica identity, so its updates and deletions fail once it is published");
            risk(text).mended_by(make_full)
        } else if is_full && has_generated('v') {
            Finding::refused(format!(
                "{table} has a virtual column and REPLICA IDENTITY FULL, so its updates fail once it is published; make \
                 the column stored, or identify rows by the key and set `unchanged = \"placeholder\"`"
            ))
        } else if is_full && has_generated('s') && self.server_version >= 18 && !sends_generated {
            self.lacking_option(
                &format!("lacks the generated columns of {table}, so its updates fail"),
                GENERATED_COLUMNS,
            )
        } else if !self.settings.allows_placeholder && facts.parts.iter().any(|it| it.has_toast && !it.is_identity_full)
        {
            let text = format!(
                "{table} can have large values (TOAST), which PostgreSQL leaves out of an update that does not change \
                 them; have it send the old row, or set `unchanged = \"placeholder\"`"
            );
            risk(text).mended_by(make_full)
        } else {
            return None;
        })
    }

    fn lacking_option(&self, fault: &str, option: &str) -> Finding {
        let name = self.settings.publication(self.pipe);
        Finding::refused(format!("the publication {name} {fault}")).mended_by(publication::setting(&name, option))
    }
}

/// Fails with all refusals, if there is one.
pub(super) fn enforce(findings: &[Finding]) -> Result<()> {
    let refusals = Vec::from_iter(findings.iter().filter(|it| it.level == Level::Refused).map(Finding::to_string));
    if refusals.is_empty() { Ok(()) } else { Err(Error::stop(refusals.join("\n"))) }
}

/// Returns the end of a message about changes of `table` that are lost.
pub(super) fn reset_advice(table: &TableName) -> String {
    let table = flowstone_basics::shell::quoted(&table.to_string());
    format!("`flowstone pipe reset FILE --table {table}` has it emptied and copied again")
}
