//! Erases keys from a table, and from all its older files.
//!
//! 1. The topic is searched for records of the keys that the table has yet to get.
//! 2. A commit makes writers drop what they have read, which may be from before the topic's erasure.
//! 3. Files with the keys are rewritten, until one version has none. Later merges then cannot bring a row back.
//! 4. A commit expires all earlier snapshots, and the sweep deletes their files.
//! 5. What is left of older files is searched too, and so are other data files in the table's folder.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use flowstone_client::{Client, Isolation};
use flowstone_erasure::{Key, Matcher};
use flowstone_registry::{Registry, SchemaId};
use flowstone_table_columns::{self as columns, Rewriter, scan};
use flowstone_tables::{Change, DataFile, Edit, Error, ErrorKind, Expiry, Refusal, Result, Table, Version};
use serde::Serialize;

use crate::data::{self, columns_of, of_columns};
use crate::patience::Patience;
use crate::schemas::{self, Schemas};
use crate::topic::{self, Topic};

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
    /// `None` if keys are compared without their schemas.
    schemas: Option<Schemas>,
    /// Schemas that stored keys name, and that the registry was not asked for yet.
    unloaded: BTreeSet<SchemaId>,
    /// Paths of the files that do not have the keys, or are listed as unreached.
    clean: BTreeSet<String>,
    erased: Erased,
}

/// For each stored key that was found, the index of the named key and the number of rows.
type Found = HashMap<Vec<u8>, (usize, u64)>;

impl Eraser {
    /// Prepares the erasure of `keys`. With a `registry`, a stored key also counts if it decodes to one of them.
    pub fn new(table: Table, keys: &[Key], registry: Option<Registry>, patience: Patience) -> Self {
        let (matcher, schemas) = (Matcher::new(keys), registry.map(Schemas::new));
        let erased = Erased { rows: vec![0; keys.len()], ..Erased::default() };
        Self { table, patience, matcher, schemas, unloaded: BTreeSet::new(), clean: BTreeSet::new(), erased }
    }

    /// Notes records of the keys that writers have yet to add. Call it before [`Self::erase`].
    pub async fn search_topic(&mut self, client: &Client) -> Result<()> {
        let progress = self.table.load().await?.progress;
        let topic = Topic::look_up(client, &progress.topic).await?;
        let (mut committed, mut unstable) = (Found::new(), Found::new());
        topic::check_id(&topic.description, &progress)?;
        loop {
            for info in &topic.offsets {
                let from = progress.position(info.partition).offset.max(info.log_start);
                let stable_end = info.last_stable_offset.max(from);
                for (offsets, isolation, found) in [
                    (from..stable_end, Isolation::ReadCommitted, &mut committed),
                    (stable_end..info.high_watermark, Isolation::ReadUncommitted, &mut unstable),
                ] {
                    topic::scan(client, info, offsets, isolation, |it| self.compare(it.key_bytes(), found)).await?;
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
        for file in self.table.contents(&version).await?.files {
            match self.search(&version, &file.path, Error::damaged).await {
                Err(error) if error.is_damage() => self.note_unread(file.path, &error),
                searched => self.note(&searched?.1),
            }
        }
        Ok(self.erased)
    }

    /// Erases the keys. They are gone only if [`Erased::unreached`] is empty.
    pub async fn erase(mut self) -> Result<Erased> {
        if !self.table.load().await?.metadata.may_delete_files() {
            return Err(
                ErrorKind::Stopped.because("the table's property `gc.enabled` forbids deleting files; remove it")
            );
        }
        self.fence(Expiry::Nothing).await?;
        let used = self.patience.repeat(|| self.table.known_files()).await?;
        let mut outage = self.patience.clone();
        loop {
            let searched = self.clean.len();
            match self.rewrite_all().await {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) if error.is_passing() && self.clean.len() > searched => outage = self.patience.clone(),
                Err(error) => outage.wait(error).await?,
            }
        }
        let version = self.fence(Expiry::All).await?;
        let mut others = self.patience.repeat(|| self.table.sweep()).await?;
        others.extend(self.patience.repeat(|| self.table.files_outside_sweep()).await?);
        let held = self.table.held(&version, version.sweep_limit).await?;
        for path in others {
            let is_this = |other: &String| version.is_same_file(other, &path);
            if !self.has_keys(&version, &path).await? || held.values().flatten().any(is_this) {
                continue;
            }
            // Another table may use the file: one that a catalog has renamed keeps its folder.
            if used.iter().any(is_this) {
                self.table.delete(&version, &path).await?;
            } else {
                let what = "has the keys, and is no file of this table; delete it if no other table uses it";
                self.erased.unreached.push(format!("{path} {what}"));
            }
        }
        for (holder, paths) in held {
            for path in paths {
                if self.has_keys(&version, &path).await? {
                    self.erased
                        .unreached
                        .push(format!("the keys are still in {holder}; remove that with another engine"));
                    break;
                }
            }
        }
        Ok(self.erased)
    }

    async fn fence(&self, expiry: Expiry) -> Result<Version> {
        let committed = self.patience.commit(&self.table, &Change::new(Edit::Fence, expiry, rand::random())).await?;
        committed.map_err(|refusal| ErrorKind::Stopped.because(refusal))
    }

    /// Rewrites the newest version's files that have the keys. Returns true if there was none.
    async fn rewrite_all(&mut self) -> Result<bool> {
        let (version, mut is_clean) = (self.table.load().await?, true);
        let contents = self.table.contents(&version).await?;
        if contents.has_deletes {
            return Err(ErrorKind::Stopped.because(Refusal::DeleteFiles));
        }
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
                    if self.table.contents(&self.table.load().await?).await?.files.contains(&file) {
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
        let appended = rewriter.append(bytes, &mut |row| row.key.is_none_or(|key| !found.contains_key(key)));
        let dropped = appended.map_err(|why| Error::damaged(&file.path, why))?;
        let rest = rewriter.finish().map_err(of_columns)?;
        if (dropped + rest.as_ref().map_or(0, |rest| rest.rows)) as i64 != file.rows {
            return Err(Error::unreadable(&file.path, "it has other rows than its manifest says"));
        }
        // The snapshots are to expire anyway. Without this, the metadata would grow with each file.
        let mut change = Change::new(Edit::Erase, Expiry::After(std::time::Duration::ZERO), rand::random());
        change.removed.push(file);
        if let Some(rest) = rest {
            change.added.push(data::store(&self.table, &self.table.load().await?, &rest).await?);
        }
        if self.patience.commit(&self.table, &change).await?.is_ok() {
            self.note(found);
        }
        Ok(())
    }

    /// Searches a file that the current snapshot does not use, if it is a data file.
    async fn has_keys(&mut self, version: &Version, path: &str) -> Result<bool> {
        let key = path.strip_prefix(version.metadata.location.trim_end_matches('/')).unwrap_or(path);
        // A copy may have a further ending. Hadoop keeps a checksum beside each file, and manifests are Avro too.
        let is_parquet = key.contains(".parquet") && !key.ends_with(".crc");
        if !(is_parquet || key.ends_with(".orc") || (key.ends_with(".avro") && !key.contains("/metadata"))) {
            return Ok(false);
        }
        match self.search(version, path, Error::unreadable).await {
            Err(error) if error.kind() == ErrorKind::NoFile => {}
            Err(error) if error.kind() == ErrorKind::Stopped => {
                self.erased.unreached.push(format!("{error}; it may have the keys, so remove it"));
            }
            searched => return searched.map(|(_, found)| !found.is_empty()),
        }
        Ok(false)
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
        let (columns, bytes) = (columns_of(version)?, self.table.read(version, path).await?);
        loop {
            let mut found = Found::new();
            let scanned = scan(&columns, bytes.clone(), &mut |row| self.compare(row.key, &mut found));
            scanned.map_err(|why| invalid(path, why))?;
            if !self.load_schemas().await? {
                self.clean.extend(found.is_empty().then(|| path.to_owned()));
                return Ok((bytes, found));
            }
        }
    }

    fn compare(&mut self, stored: Option<&[u8]>, found: &mut Found) {
        let Some(stored) = stored else { return };
        let decoded = self.schemas.as_ref().zip(schemas::named(stored, None)).and_then(|(schemas, (id, payload))| {
            let answer = schemas.answers.get(&id);
            self.unloaded.extend(answer.is_none().then_some(id));
            answer?.as_ref().ok()?.1.decode(payload).ok()
        });
        if let Some(index) = self.matcher.find(stored, decoded.as_deref()) {
            found.entry(stored.to_vec()).or_insert((index, 0)).1 += 1;
        }
    }

    /// Returns whether a schema was added, so that the keys must be compared again.
    async fn load_schemas(&mut self) -> Result<bool> {
        let (Some(schemas), mut is_added) = (&mut self.schemas, false) else { return Ok(false) };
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

    fn note(&mut self, found: &Found) {
        self.erased.files += u64::from(!found.is_empty());
        for (index, rows) in found.values() {
            self.erased.rows[*index] += rows;
        }
    }
}
