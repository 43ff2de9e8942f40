//! Erases keys from a table, and from all its older files.
//!
//! 1. The topic is searched for records of the keys that the table has yet to get.
//! 2. A commit makes writers drop what they have read, which may be from before the topic's erasure.
//! 3. Files with the keys are rewritten, until one version has none. Later merges then cannot bring a row back.
//! 4. A commit expires all earlier snapshots, and the sweep deletes their files.
//! 5. What is left of older files is searched too, and so are other data files in the table's folders.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use flowstone_client::{Client, Isolation};
use flowstone_erasure::{Key, Matcher};
use flowstone_registry::{Registry, SchemaId};
use flowstone_storage::KeyHash;
use flowstone_table_columns::{self as columns, Rewriter, RowHead, scan};
use flowstone_tables::{
    Change, DataFile, Edit, Error, ErrorKind, Expiry, Refusal, Result, Table, Version, is_manifest,
};
use serde::Serialize;

use crate::data::{self, columns_of, of_columns};
use crate::patience::Patience;
use crate::schemas::{self, Schemas};
use crate::topic::{self, Topic};

const MANAGED: &str = "the table's store lets only the catalog delete files; delete the keys' rows with an engine, and have \
                       the catalog compact the table, expire its snapshots and remove unused files";

/// What an erasure has found.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Erased {
    /// Number of rows of each key, in the order of the keys.
    pub rows: Vec<u64>,
    /// Number of data files with those rows.
    pub files: u64,
    /// Number of the table's data files that could not be searched.
    pub unread_files: u64,
    /// The places that still have the keys, or may have them, each with what to do.
    pub unreached: Vec<String>,
}

/// One erasure. It can be run again after any failure.
pub struct Eraser {
    table: Table,
    patience: Patience,
    matcher: Matcher,
    /// If set, these erasures select the rows, and `matcher` has no key.
    listed: Option<Listed>,
    /// `None` if keys are compared without their schemas.
    schemas: Option<Schemas>,
    /// Schemas that stored keys name, and that the registry was not asked for yet.
    unloaded: BTreeSet<SchemaId>,
    /// Paths of the files that do not have the keys, or are listed as unreached.
    clean: BTreeSet<String>,
    erased: Erased,
}

/// Erasures of the topic: for a partition and the hash of a key, the offset below which that key has lost its records.
#[derive(Default)]
pub(crate) struct Listed(pub(crate) BTreeMap<(i32, KeyHash), i64>);

impl Listed {
    fn covers(&self, row: &RowHead<'_>) -> bool {
        let end = row.key.and_then(|key| self.0.get(&(row.partition, KeyHash::of(key))));
        end.is_some_and(|end| row.offset < *end)
    }
}

/// The stored keys that were found, by their bytes.
type Found = HashMap<Vec<u8>, Matched>;

struct Matched {
    /// Index of the named key that the stored one is.
    key: usize,
    rows: u64,
}

impl Eraser {
    /// Prepares the erasure of `keys`. With a `registry`, a stored key also counts if it decodes to one of them.
    pub fn new(table: Table, keys: &[Key], registry: Option<Registry>, patience: Patience) -> Self {
        let matcher = Matcher::new(keys);
        let schemas = registry.map(Schemas::new);
        let erased = Erased { rows: vec![0; keys.len()], ..Erased::default() };
        Self {
            table,
            patience,
            matcher,
            listed: None,
            schemas,
            unloaded: BTreeSet::new(),
            clean: BTreeSet::new(),
            erased,
        }
    }

    /// Erases the rows whose records the topic has erased. Newer rows of the same keys stay. The result counts all rows
    /// as those of one key.
    pub(crate) async fn repeat(table: Table, listed: Listed, patience: Patience) -> Result<Erased> {
        let erased = Erased { rows: vec![0], ..Erased::default() };
        let eraser = Self { listed: Some(listed), erased, ..Self::new(table, &[], None, patience) };
        if !eraser.table.is_managed() {
            return eraser.erase().await;
        }
        let counted = eraser.count().await?;
        if counted.files == 0 { Ok(counted) } else { Err(ErrorKind::Stopped.because(MANAGED)) }
    }

    /// Notes records of the keys that writers have yet to add. Call it before [`Self::erase`].
    pub async fn search_topic(&mut self, client: &Client) -> Result<()> {
        let progress = self.table.load().await?.progress;
        let topic = Topic::look_up(client, &progress.topic).await?;
        topic::check_id(&topic.description, &progress)?;

        let mut committed = Found::new();
        let mut unstable = Found::new();
        // A key whose schema is not loaded yet cannot be compared, so each new schema causes another search.
        loop {
            for info in &topic.offsets {
                let from = progress.position(info.partition).offset.max(info.log_start);
                let stable_end = info.last_stable_offset.max(from);
                for (offsets, isolation, found) in [
                    (from..stable_end, Isolation::ReadCommitted, &mut committed),
                    (stable_end..info.high_watermark, Isolation::ReadUncommitted, &mut unstable),
                ] {
                    topic::scan(client, info, offsets, isolation, |record| self.compare(record.key_bytes(), found))
                        .await?;
                }
            }
            if !self.load_schemas().await? {
                break;
            }
        }
        let which = match (committed.is_empty(), unstable.is_empty()) {
            (true, true) => return Ok(()),
            (false, _) => "that writers will add",
            (true, false) => "in or behind an open transaction, which writers may add",
        };
        self.erased.unreached.push(format!(
            "the topic {} has records of the keys {which}; run `flowstone key erase` with `--wait` first",
            progress.topic
        ));
        Ok(())
    }

    /// Counts the rows in the current snapshot, and changes nothing.
    pub async fn count(mut self) -> Result<Erased> {
        let version = self.table.load().await?;
        check_columns(&version)?;
        for file in self.table.contents(&version).await?.files {
            match self.search(&version, &file.path, Error::damaged).await {
                Err(error) if error.is_damage() => self.note_unread(file.path, &error),
                Err(error) => return Err(error),
                Ok((_, found)) => self.note(&found),
            }
        }
        Ok(self.erased)
    }

    /// Erases the keys. They are gone only if [`Erased::unreached`] is empty.
    pub async fn erase(mut self) -> Result<Erased> {
        self.check_table().await?;
        self.fence(Expiry::Nothing).await?;
        let used = self.patience.repeat(|| self.table.known_files()).await?;
        let mut outage = self.patience.clone();
        loop {
            let searched = self.clean.len();
            match self.rewrite_all().await {
                Ok(true) => break,
                Ok(false) => {}
                // A pass that has got further before it failed begins a new outage.
                Err(error) if error.is_passing() && self.clean.len() > searched => outage = self.patience.clone(),
                Err(error) => outage.wait(error).await?,
            }
        }
        let version = self.fence(Expiry::All).await?;
        self.clear_older_files(&version, &used).await?;
        Ok(self.erased)
    }

    /// Fails before anything is changed, if the erasure could not be completed.
    async fn check_table(&self) -> Result<()> {
        if self.table.is_managed() {
            return Err(ErrorKind::Stopped.because(MANAGED));
        }
        let version = self.table.load().await?;
        if !version.metadata.may_delete_files() {
            return Err(
                ErrorKind::Stopped.because("the table's property `gc.enabled` forbids deleting files; remove it")
            );
        }
        check_columns(&version)
    }

    /// Deletes or names the files that have the keys, and that `version` does not use. `used` are the files that the
    /// table had before the erasure.
    async fn clear_older_files(&mut self, version: &Version, used: &BTreeSet<String>) -> Result<()> {
        let mut others = BTreeSet::from_iter(self.patience.repeat(|| self.table.sweep()).await?);
        others.extend(self.patience.repeat(|| self.table.files_outside_sweep()).await?);
        // Another engine may have written into a folder that no listing reaches.
        others.extend(used.iter().filter(|path| !version.is_at_home(path)).cloned());
        let held = self.table.held(version, version.sweep_limit).await?;

        for path in others {
            let is_this = |other: &String| version.is_same_file(other, &path);
            if held.values().flatten().any(is_this) {
                continue;
            }
            let was_used = used.contains(&path) || used.iter().any(is_this);
            let has_keys = match self.has_keys(version, &path).await? {
                Ok(has_keys) => has_keys,
                // A folder that the owner has chosen may also have the files of quite different tables.
                Err(_) if !was_used && !version.is_at_home(&path) => continue,
                Err(unreadable) => {
                    self.note_unsearched(&unreadable);
                    continue;
                }
            };
            // Another table may use the file: one that a catalog has renamed keeps its folder.
            if has_keys && was_used {
                self.table.delete(version, &path).await?;
            } else if has_keys {
                let what = "has the keys, and is no file of this table; delete it if no other table uses it";
                self.erased.unreached.push(format!("{path} {what}"));
            }
        }

        for (holder, paths) in held {
            for path in paths {
                match self.has_keys(version, &path).await? {
                    Ok(false) => {}
                    Ok(true) => {
                        let what = format!("the keys are still in {holder}; remove that with another engine");
                        self.erased.unreached.push(what);
                        break;
                    }
                    Err(unreadable) => self.note_unsearched(&unreadable),
                }
            }
        }
        Ok(())
    }

    async fn fence(&self, expiry: Expiry) -> Result<Version> {
        let committed = self.patience.commit(&self.table, &Change::new(Edit::Fence, expiry, rand::random())).await?;
        committed.map_err(|refusal| ErrorKind::Stopped.because(refusal))
    }

    /// Rewrites the newest version's files that have the keys. Returns true if there was none.
    async fn rewrite_all(&mut self) -> Result<bool> {
        let version = self.table.load().await?;
        let contents = self.table.contents(&version).await?;
        if contents.has_deletes {
            return Err(ErrorKind::Stopped.because(Refusal::DeleteFiles));
        }

        let mut is_clean = true;
        for file in contents.files {
            match self.search(&version, &file.path, Error::damaged).await {
                Ok((_, found)) if found.is_empty() => {}
                Ok((bytes, found)) => {
                    is_clean = false;
                    self.rewrite(file, bytes, &found).await?;
                }
                // A lost or damaged file must not keep the keys in the others.
                Err(error) if error.is_damage() => {
                    is_clean = false;
                    // A merge may have replaced the file since, and the sweep deleted it.
                    let newest = self.table.load().await?;
                    if self.table.contents(&newest).await?.files.contains(&file) {
                        self.note_unread(file.path, &error);
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok(is_clean)
    }

    async fn rewrite(&mut self, file: DataFile, bytes: Bytes, found: &Found) -> Result<()> {
        let mut rewriter = Rewriter::new(&columns_of(&self.table.load().await?)?).expecting(bytes.len());
        let appended = rewriter.append(bytes, &mut |row| match &self.listed {
            Some(listed) => !listed.covers(row),
            None => row.key.is_none_or(|key| !found.contains_key(key)),
        });
        let dropped = appended.map_err(|why| Error::damaged(&file.path, why))?;
        let rest = rewriter.finish().map_err(of_columns)?;
        if (dropped + rest.as_ref().map_or(0, |rest| rest.rows)) as i64 != file.rows {
            return Err(Error::unreadable(&file.path, "it has other rows than its manifest says"));
        }
        // The snapshots are to expire anyway. Without this, the metadata would grow with each file.
        let mut change = Change::new(Edit::Erase, Expiry::After(std::time::Duration::ZERO), rand::random());
        if let Some(rest) = rest {
            change.added.push(data::store_in(&file.partition, &self.table, &self.table.load().await?, &rest).await?);
        }
        change.removed.push(file);
        if self.patience.commit(&self.table, &change).await?.is_ok() {
            self.note(found);
        }
        Ok(())
    }

    /// Searches a file that the current snapshot does not use, if it is a data file. The inner error is for a file
    /// that cannot be read as one of this table.
    async fn has_keys(&mut self, version: &Version, path: &str) -> Result<Result<bool>> {
        let searched = match self.may_have_rows(version, path).await {
            Ok(true) => self.search(version, path, Error::unreadable).await.map(|(_, found)| !found.is_empty()),
            other => other,
        };
        match searched {
            Err(error) if error.kind() == ErrorKind::NoFile => Ok(Ok(false)),
            Err(error) if error.kind() != ErrorKind::Stopped => Err(error),
            searched => Ok(searched),
        }
    }

    async fn may_have_rows(&self, version: &Version, path: &str) -> Result<bool> {
        let key = path.strip_prefix(version.metadata.location.trim_end_matches('/')).unwrap_or(path);
        if key.ends_with(".avro") {
            return Ok(!key.contains("/metadata") && !is_manifest(&self.table.read(version, path).await?));
        }
        // A copy may have a further ending. Hadoop keeps a checksum beside each file.
        Ok(key.ends_with(".orc") || (key.contains(".parquet") && !key.ends_with(".crc")))
    }

    /// Returns the keys in a file, and its content if it has any.
    async fn search(
        &mut self,
        version: &Version,
        path: &str,
        invalid: impl Fn(&str, columns::Error) -> Error,
    ) -> Result<(Bytes, Found)> {
        if self.clean.contains(path) {
            return Ok(Default::default());
        }
        let columns = columns_of(version)?;
        let bytes = self.table.read(version, path).await?;
        loop {
            let mut found = Found::new();
            let scanned = scan(&columns, bytes.clone(), &mut |row| self.compare_row(row, &mut found));
            scanned.map_err(|why| invalid(path, why))?;
            if !self.load_schemas().await? {
                if found.is_empty() {
                    self.clean.insert(path.to_owned());
                }
                return Ok((bytes, found));
            }
        }
    }

    fn compare_row(&mut self, row: &RowHead<'_>, found: &mut Found) {
        let Some(listed) = &self.listed else { return self.compare(row.key, found) };
        if let Some(stored) = row.key
            && listed.covers(row)
        {
            found.entry(stored.to_vec()).or_insert(Matched { key: 0, rows: 0 }).rows += 1;
        }
    }

    fn compare(&mut self, stored: Option<&[u8]>, found: &mut Found) {
        let Some(stored) = stored else { return };
        let decoded = self.decode(stored);
        if let Some(key) = self.matcher.find(stored, decoded.as_deref()) {
            found.entry(stored.to_vec()).or_insert(Matched { key, rows: 0 }).rows += 1;
        }
    }

    /// Returns the JSON of a stored key that names a schema. A schema that is not loaded yet is noted instead.
    fn decode(&mut self, stored: &[u8]) -> Option<String> {
        let answers = &self.schemas.as_ref()?.answers;
        let (id, payload) = schemas::named(stored, None)?;
        let Some(answer) = answers.get(&id) else {
            self.unloaded.insert(id);
            return None;
        };
        let (_, schema) = answer.as_ref().ok()?;
        schema.decode(payload).ok()
    }

    /// Returns whether a schema was added, so that the keys must be compared again.
    async fn load_schemas(&mut self) -> Result<bool> {
        let Some(schemas) = &mut self.schemas else { return Ok(false) };
        let mut is_added = false;
        while let Some(id) = self.unloaded.pop_first() {
            let answer = schemas.ask(id).await?;
            is_added |= answer.is_ok();
            schemas.answers.insert(id, answer);
        }
        Ok(is_added)
    }

    fn note_unread(&mut self, path: String, error: &Error) {
        self.erased.unread_files += 1;
        self.erased.unreached.push(error.to_string());
        self.clean.insert(path);
    }

    fn note_unsearched(&mut self, error: &Error) {
        self.erased.unreached.push(format!("{error}; it may have the keys, so remove it"));
    }

    fn note(&mut self, found: &Found) {
        self.erased.files += u64::from(!found.is_empty());
        for matched in found.values() {
            self.erased.rows[matched.key] += matched.rows;
        }
    }
}

/// Fails if the table's owner has changed the columns so that rows could not be rewritten, or keys not be found.
fn check_columns(version: &Version) -> Result<()> {
    const KEY: &str = "_key";

    // Files keep the values of a dropped column. A new column of the same name does not show them.
    let present = version.metadata.column_id(KEY);
    for schema in &version.metadata.schemas {
        let mut columns = schema["fields"].as_array().into_iter().flatten();
        if columns.any(|column| column["name"] == KEY && column["id"].as_i64() != present) {
            return Err(ErrorKind::Stopped.because(format!(
                "the column `{KEY}` was dropped or renamed, and the table's files still have its keys; with an engine, \
                 give it its name back, or make schema {} the current one; or else delete the table",
                schema["schema-id"]
            )));
        }
    }

    let remedy = "undo that change with an engine; a dropped column can be added again, with the same name and type";
    columns_of(version).map(drop).map_err(|error| error.kind().because(format!("{error}; {remedy}")))
}
