//! One table of a running pipe: what is stored about it, and how its next change is written.

use std::sync::Arc;

use flowstone_postgres::{Connection, Lsn, TableName};

use super::catalog::{self, Catalog, Facts};
use super::chunk::Chunk;
use super::drift::Verdict;
use super::envelope::Unwritable;
use super::layout::{Draft, Layout};
use super::pgoutput::{Attribute, Relation};
use super::rules::reset_advice;
use super::settings::{Settings, Types};
use super::state::Known;
use super::topics::Topic;
use super::types::Resolver;
use crate::error::{Error, Result};
use crate::pipe::Pipe;

/// The most that a batch and a record add to a key and a value, with the header of a schema.
const RECORD_OVERHEAD: usize = 160;

pub(super) struct Table {
    pub(super) name: TableName,
    pub(super) known: Known,
    pub(super) topic: Topic,
    /// The columns of its next change.
    relation: Option<Relation>,
    /// Whether the table has no key, and was announced since the last [`Self::look_ahead`].
    pub(super) is_in_doubt: bool,
    /// `None` until a change needs it.
    pub(super) decoding: Option<Decoding>,
    /// `None` once the table is seen to have changed since the start.
    pub(super) foreseen: Option<Foreseen>,
}

/// The layout for the columns that a table had at the start. With it, the first change waits for no server.
pub(super) struct Foreseen {
    columns: Vec<Attribute>,
    pub(super) layout: Arc<Layout>,
}

pub(super) enum Decoding {
    /// `generated` has the indexes of the cells that records leave out, the highest first.
    As { layout: Arc<Layout>, generated: Vec<usize> },
    /// The changes have no key that the catalog still knows. A copy takes their place.
    Dropped,
}

impl Table {
    pub(super) fn new(name: TableName, known: Known, topic: Topic) -> Self {
        Self { name, known, topic, relation: None, is_in_doubt: false, decoding: None, foreseen: None }
    }

    /// Prepares for changes that have the columns of `facts`, which must have the stored shape.
    pub(super) async fn foresee(
        &mut self,
        pipe: &Pipe,
        settings: &Settings,
        resolver: &Resolver<'_>,
        facts: &Facts,
    ) -> Result<()> {
        let draft = Draft::of_catalog(pipe, resolver, facts);
        match self.register(pipe, settings, draft, Some(facts)).await {
            // The first record that needs the schema stops the pipe, after those before it.
            Err(Error::Stop(_)) => {}
            layout => self.foreseen = Some(Foreseen { columns: facts.attributes(), layout: layout? }),
        }
        Ok(())
    }

    /// Takes the columns of the next changes. PostgreSQL also sends them again unchanged.
    pub(super) fn announce(&mut self, relation: Relation) {
        self.is_in_doubt = self.known.shape.key.is_empty();
        if self.relation.as_ref() != Some(&relation) {
            (self.relation, self.decoding) = (Some(relation), None);
        }
    }

    /// Sets `decoding` for the announced columns. It may ask for a copy.
    pub(super) async fn prepare(
        &mut self,
        pipe: &Pipe,
        settings: &Settings,
        connection: &mut Connection,
    ) -> Result<()> {
        let unannounced = || Error::stop(format!("PostgreSQL has sent a change of {} without its columns", self.name));
        let relation = self.relation.clone().ok_or_else(unannounced)?;
        self.foreseen
            .take_if(|it| it.columns != relation.columns || !fits(&self.known.shape.key, &relation, &it.columns));
        if let Some(Foreseen { layout, .. }) = &self.foreseen {
            self.decoding = Some(Decoding::As { layout: Arc::clone(layout), generated: Vec::new() });
            return Ok(());
        }
        let catalog =
            Catalog::now(connection, &settings.publication(&pipe.name), std::slice::from_ref(&self.name)).await?;
        // The catalog may be far ahead of the stream. So only names are taken from it, and only if the change has them.
        let facts = catalog.tables.get(&self.name).filter(|facts| facts.root.oid == relation.oid);
        let is_generated =
            |column: &Attribute| facts.and_then(|it| it.column(&column.name)).is_some_and(|it| it.generated.is_some());
        let columns = Vec::from_iter(relation.columns.iter().filter(|column| !is_generated(column)).cloned());
        let generated = (0..relation.columns.len()).rev().filter(|at| is_generated(&relation.columns[*at])).collect();

        let present_key = facts.map(|facts| Vec::from_iter(facts.key_columns().map(|it| it.attribute.name.clone())));
        let announced_key = Some(relation.identity.clone()).filter(|key| !key.is_empty());
        let key = [Some(self.known.shape.key.clone()), present_key, announced_key]
            .into_iter()
            .flatten()
            .find(|key| fits(key, &relation, &columns));
        if key.as_ref() != Some(&self.known.shape.key) {
            self.copy_again(pipe, "its key has changed", true);
        }
        let Some(key) = key else {
            pipe.warn(&format!(
                "the key of some changes of {} is no longer known; the copy takes their place",
                self.name
            ));
            self.decoding = Some(Decoding::Dropped);
            return Ok(());
        };
        let resolver = Resolver::read(connection, settings, &columns).await?;
        let draft = Draft::new(pipe, &resolver, &self.name, &columns, &key);
        let layout = self.register(pipe, settings, draft, facts).await?;
        self.decoding = Some(Decoding::As { layout, generated });
        Ok(())
    }

    /// Completes a draft of this table, and registers its schemas.
    pub(super) async fn register(
        &self,
        pipe: &Pipe,
        settings: &Settings,
        mut draft: Draft,
        facts: Option<&Facts>,
    ) -> Result<Arc<Layout>> {
        for field in &mut draft.fields {
            let is_required = facts.and_then(|it| it.column(&field.name)).is_some_and(|it| it.is_required);
            field.has_zero = settings.types == Types::Debezium && is_required;
        }
        draft.register(&pipe.client, settings, self.known.key_schema.as_deref()).await.map(Arc::new)
    }

    /// Compares the table with `facts`, which the stream has reached, and has it copied again if need be.
    pub(super) async fn follow(
        &mut self,
        pipe: &Pipe,
        connection: &mut Connection,
        catalog: &Catalog,
        facts: &Facts,
    ) -> Result<()> {
        let shape = &self.known.shape;
        let mut verdict = if !self.known.awaits_first_copy() {
            self.judge(connection, facts, self.known.truncated_by.is_some(), None).await?
        } else if shape.loss(facts).is_some() {
            return Err(Error::passing(format!("{} has changed before its copy", self.name)));
        } else {
            Verdict::Same
        };
        if let Verdict::Lost(why) = verdict {
            return Err(Error::stop(format!("{} {why}; {}", self.name, reset_advice(&self.name))));
        }
        let next = shape.followed_by(facts);
        if next != *shape {
            self.foreseen = None;
        }
        if next.key != shape.key {
            self.decoding = None;
        }
        // Another collation gives the key another order, in which the last copied key means nothing.
        let is_under_way = self.known.copy.as_ref().is_some_and(|copy| !copy.after.is_empty());
        if verdict == Verdict::Same && is_under_way && next.key_versions != shape.key_versions {
            verdict = Verdict::CopyAgain { why: "a column of its key was altered during the copy", empties: false };
        }
        self.known.shape = next;
        self.known.truncated_by.take_if(|xid| catalog.shows(*xid));
        if let Verdict::CopyAgain { why, empties } = verdict {
            self.copy_again(pipe, why, empties);
        }
        Ok(())
    }

    /// Has the table copied again if its rows may have changed unseen before the next change, which `catalog` shows.
    pub(super) async fn look_ahead(
        &mut self,
        pipe: &Pipe,
        connection: &mut Connection,
        catalog: &Catalog,
    ) -> Result<()> {
        if let Some((facts, relation)) = catalog.tables.get(&self.name).zip(self.relation.as_ref()) {
            // A truncation may be on its way. Whether rows are lost is decided once the stream has reached the catalog.
            let verdict = self.judge(connection, facts, true, Some(relation.columns.as_slice())).await?;
            if let Verdict::CopyAgain { why, empties } = verdict {
                self.copy_again(pipe, why, empties);
            }
        }
        self.is_in_doubt = false;
        Ok(())
    }

    /// Fails if one of the chunk's records from `first` on is too large for the topic.
    pub(super) fn check_sizes(&self, chunk: &Chunk, first: usize) -> Result<(), Unwritable> {
        for entry in &chunk.entries[first..] {
            let parts = [entry.key.as_ref(), entry.value.as_ref(), entry.header.as_ref().map(|(_, value)| value)];
            let bytes = RECORD_OVERHEAD + parts.into_iter().flatten().map(ExactSizeIterator::len).sum::<usize>();
            if bytes > self.topic.record_bytes_max {
                return Err(Unwritable::Other(format!(
                    "its record has {bytes} bytes, and the topic {} takes {}; raise its `max.message.bytes`",
                    entry.route.topic, self.topic.record_bytes_max
                )));
            }
        }
        Ok(())
    }

    /// Returns the error for a change at `lsn` that has no record.
    pub(super) fn unwritable(&self, lsn: Lsn, cause: Unwritable) -> Error {
        let (table, reset) = (&self.name, reset_advice(&self.name));
        Error::stop(match cause {
            Unwritable::Unchanged(column) => format!(
                "the update of {table} at {lsn} lacks the large value of {column:?}; either set `unchanged = \
                 \"placeholder\"`, or run `alter table {} replica identity full`, after which {reset}",
                table.quoted()
            ),
            Unwritable::Other(cause) => {
                format!(
                    "the row of {table} at {lsn} cannot be written: {cause}. If you change the row instead, {reset}"
                )
            }
        })
    }

    /// Compares the stored shape with `facts`, and looks into new partitions.
    async fn judge(
        &self,
        connection: &mut Connection,
        facts: &Facts,
        was_truncated: bool,
        announced: Option<&[Attribute]>,
    ) -> Result<Verdict> {
        let verdict = self.known.shape.compare(facts, was_truncated, announced);
        if verdict == Verdict::Same {
            for part in self.known.shape.new_parts(facts) {
                if catalog::was_attached_with_rows(connection, facts, part).await? {
                    return Ok(Verdict::CopyAgain { why: "a partition with rows was attached", empties: false });
                }
            }
        }
        Ok(verdict)
    }

    fn copy_again(&mut self, pipe: &Pipe, why: &str, empties: bool) {
        let before = self.known.copy.clone();
        self.known.copy_again(empties);
        if self.known.copy != before {
            pipe.note(&format!("{} is copied again, because {why}", self.name));
        }
    }
}

/// Returns whether `key` can be the key of changes with this `relation`, whose records have `columns`.
fn fits(key: &[String], relation: &Relation, columns: &[Attribute]) -> bool {
    match relation.identity.len() {
        0 => key.iter().all(|name| columns.iter().any(|column| column.name == *name)),
        count => key.len() == count && key.iter().all(|name| relation.identity.contains(name)),
    }
}
