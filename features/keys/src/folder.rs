//! [`Folder`]: the files in a replica's folder `keys`. There is no manifest: the runs' frames say what they cover.

use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use flowstone_storage::{Disk, DiskFile, KEYS_DIR_NAME, OpenMode};

use crate::run::{Fault, Run};
use crate::span::Span;

const RUN_SUFFIX: &str = ".keys";
const DRAFT_SUFFIX: &str = ".new";

/// Removes the index of the replica in `replica_dir`, if it has one. No [`Index`](crate::Index) may run on it. Blocks
/// on disk I/O.
pub fn remove_files(disk: &dyn Disk, replica_dir: &Path) -> io::Result<()> {
    let dir = replica_dir.join(KEYS_DIR_NAME);
    if disk.exists(&dir)? { disk.remove_dir_all(&dir) } else { Ok(()) }
}

/// Returns the name of the file of the run that covers `span`.
pub(crate) fn run_name(span: &Span) -> String {
    format!("{:020}-{:020}{RUN_SUFFIX}", span.from, span.to)
}

/// A file that is to become a run. Once this is dropped, [`Folder::tidy`] removes the file.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) file: Arc<dyn DiskFile>,
    name: Arc<str>,
}

/// All methods block on disk I/O.
#[derive(Debug)]
pub(crate) struct Folder {
    disk: Arc<dyn Disk>,
    replica_dir: Arc<Path>,
    dir: PathBuf,
    headroom_bytes: u64,
    drafts: Vec<Weak<str>>,
    /// Whether a power failure may undo a rename or a removal. That holds at first for those of an earlier process.
    is_unflushed: bool,
}

impl Folder {
    pub(crate) fn new(disk: Arc<dyn Disk>, replica_dir: Arc<Path>, headroom_bytes: u64) -> Self {
        let dir = replica_dir.join(KEYS_DIR_NAME);
        Self { disk, replica_dir, dir, headroom_bytes, drafts: Vec::new(), is_unflushed: true }
    }

    /// Opens the widest runs that follow each other without a gap. Also returns what is wrong with a damaged run.
    pub(crate) fn open(&self) -> io::Result<(Vec<Arc<Run>>, Option<String>)> {
        let (mut runs, mut damage) = (Vec::new(), None);
        for name in self.names()?.into_iter().filter(|name| name.ends_with(RUN_SUFFIX)) {
            match self.open_run(&name) {
                Ok(run) => runs.push(run),
                Err(Fault::Passing(error)) => return Err(error),
                Err(fault) => damage = Some(format!("the run {name} is damaged: {fault}")),
            }
        }
        runs.sort_by_key(|run| (run.span.from, Reverse(run.span.to)));
        // A run is deleted for its age only after a later one has stored that log start.
        let start = runs.iter().map(|run| run.span.start).max().unwrap_or_default();
        let mut chain: Vec<Arc<Run>> = Vec::new();
        for run in runs.into_iter().filter(|run| run.span.to > start) {
            if chain.last().map_or(run.span.from <= start, |last| last.span.to == run.span.from) {
                chain.push(run);
            }
        }
        Ok((chain, damage))
    }

    /// Creates a file for up to `bytes` bytes, if the disk has space for them. `id` must be random.
    pub(crate) fn create(&mut self, id: u64, bytes: u64) -> io::Result<Draft> {
        if !self.disk.exists(&self.replica_dir)? {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the replica's folder is gone"));
        }
        if self.disk.available_bytes(&self.replica_dir)? < bytes.saturating_add(self.headroom_bytes) {
            let message = format!("the disk has no space for {bytes} bytes; free some");
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        self.disk.create_dir_all(&self.dir)?;
        let name: Arc<str> = format!("{id:016x}{DRAFT_SUFFIX}").into();
        self.drafts.push(Arc::downgrade(&name));
        Ok(Draft { file: self.disk.open(&self.dir.join(&*name), OpenMode::CreateNew)?, name })
    }

    /// Makes a finished draft the durable run that covers `span`. Call [`Self::tidy`] first.
    pub(crate) fn publish(&mut self, draft: Draft, span: &Span) -> io::Result<Arc<Run>> {
        draft.file.sync_data()?;
        // The disk may close a file, and open it again by its old name.
        drop(draft.file);
        let name = run_name(span);
        self.is_unflushed = true;
        self.disk.rename(&self.dir.join(&*draft.name), &self.dir.join(&name))?;
        self.flush()?;
        self.open_run(&name).map_err(io::Error::other)
    }

    /// Durably removes abandoned drafts, and all runs but `kept`. Returns the position of the first of `kept` whose
    /// file is missing.
    ///
    /// A run of a log that has since lost records must be gone before the next run is published. After a crash the
    /// two could otherwise be opened together, and only the last run is compared with the log.
    pub(crate) fn tidy(&mut self, kept: &[Arc<Run>]) -> io::Result<Option<usize>> {
        let (names, kept) = (self.names()?, kept.iter().map(|run| run_name(&run.span)).collect::<Vec<_>>());
        self.drafts.retain(|draft| draft.strong_count() > 0);
        let drafts: Vec<_> = self.drafts.iter().filter_map(Weak::upgrade).collect();
        for name in &names {
            let is_ours = name.ends_with(RUN_SUFFIX) || name.ends_with(DRAFT_SUFFIX);
            if is_ours && !kept.contains(name) && !drafts.iter().any(|draft| **draft == **name) {
                self.is_unflushed = true;
                self.disk.remove_file(&self.dir.join(name))?;
            }
        }
        if !names.is_empty() {
            self.flush()?;
        }
        Ok(kept.iter().position(|name| !names.contains(name)))
    }

    fn open_run(&self, name: &str) -> Result<Arc<Run>, Fault> {
        let run = Run::open(self.disk.open(&self.dir.join(name), OpenMode::Read)?)?;
        if run_name(&run.span) != name {
            return Err(Fault::Damaged("its name does not fit its offsets".to_owned()));
        }
        Ok(Arc::new(run))
    }

    /// Returns the names of all files, sorted.
    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = match self.disk.read_dir(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        names.sort_unstable();
        Ok(names)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.is_unflushed {
            self.disk.sync_dir(&self.dir)?;
            self.is_unflushed = false;
        }
        Ok(())
    }
}
