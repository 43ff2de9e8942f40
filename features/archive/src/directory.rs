//! [`DirectoryStore`]: an archive in a directory, which several brokers may share.
//!
//! A mount point whose file system is missing looks like an empty archive. Objects that were put there would be lost,
//! and a sweep would see no backups. So the archive's directory must exist, and a cluster's folder is created only for
//! a file directly in it, such as `id`. While that folder is missing, all requests for deeper keys fail.

use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::Timestamp;
use flowstone_storage::{Disk, DiskFile, OpenMode};
use tokio::sync::Semaphore;

use crate::env::{Env, blocking};
use crate::store::retries::{Attempts, Retries};
use crate::store::{FILE_BYTES_MAX, Listed, Request, Store, StoreError};

/// Suffix of a file that is being written. No key contains a `~`.
const UNFINISHED: &str = "~unfinished";
/// Time without a write after which a list deletes an unfinished file. If its put still runs, that put fails.
const UNFINISHED_KEPT: Duration = Duration::from_secs(60 * 60);
/// Maximum number of parts in a key. A list goes no deeper, so it ends even if links form a circle.
const DEPTH_MAX: usize = 8;
/// Maximum number of threads that work for a store. Further requests wait. A request to a file system that hangs keeps
/// its thread even after its timeout, and the broker needs the other threads.
const THREADS_MAX: usize = 64;
/// The errors by which a network file system refuses a request now and then.
const PASSING: [ErrorKind; 5] = [
    ErrorKind::StaleNetworkFileHandle,
    ErrorKind::TimedOut,
    ErrorKind::WouldBlock,
    ErrorKind::ResourceBusy,
    ErrorKind::Interrupted,
];

/// A [`Store`] whose keys are paths below a directory. Only the owner can read what it creates.
#[derive(Clone, Debug)]
pub struct DirectoryStore {
    files: Arc<Files>,
    env: Arc<dyn Env>,
    threads: Arc<Semaphore>,
    retries: Arc<Retries>,
}

impl DirectoryStore {
    /// Returns the store in the directory `root`, without accessing it. Requests fail while the directory is missing.
    pub fn new(disk: Arc<dyn Disk>, root: impl Into<PathBuf>, env: Arc<dyn Env>) -> Self {
        Self {
            files: Arc::new(Files { disk, root: root.into() }),
            env,
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            retries: Arc::default(),
        }
    }

    /// Runs `work` with the path of `key` on a thread that may block, and again if it fails for a passing cause. `verb`
    /// names the work in an error.
    fn run<'a, T: Send + 'static>(
        &'a self,
        verb: &'static str,
        key: &'a str,
        work: impl Fn(&Files, &str, &Path) -> io::Result<T> + Send + Sync + 'static,
    ) -> Request<'a, T> {
        let (files, owned) = (Arc::clone(&self.files), key.to_owned());
        // The outer result says whether the archive is there, the inner one is that of `work`.
        let attempt = Arc::new(move || -> io::Result<io::Result<T>> {
            check_key(&owned).and_then(|()| files.check_mounted(&owned))?;
            let result = work(&files, &owned, &files.root.join(&owned));
            // The file system may have gone meanwhile, and the result be that of the mount point.
            files.check_mounted(&owned)?;
            Ok(result)
        });
        Box::pin(async move {
            let mut attempts = Attempts::default();
            loop {
                let (thread, attempt) = (Arc::clone(&self.threads).acquire_owned().await, Arc::clone(&attempt));
                let result = blocking(&*self.env, move || {
                    let _thread = thread;
                    attempt()
                });
                let error = match result.await {
                    Ok(Ok(answer)) => {
                        self.retries.succeeded();
                        return Ok(answer);
                    }
                    Ok(Err(error)) if error.kind() == ErrorKind::NotFound && verb == "read" => {
                        return Err(StoreError::NotFound(key.to_owned()));
                    }
                    Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => {
                        return Err(StoreError::TooShort(key.to_owned()));
                    }
                    Ok(Err(error)) | Err(error) => error,
                };
                let failed = || self.retries.failed(&mut attempts, self.env.elapsed(), self.env.random() as u8);
                let Some(delay) = PASSING.contains(&error.kind()).then(failed).flatten() else {
                    let path = self.files.root.join(key);
                    return Err(StoreError::Failed(format!("cannot {verb} {}: {error}", path.display())));
                };
                self.env.sleep(delay).await;
            }
        })
    }
}

impl Store for DirectoryStore {
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> Request<'a, ()> {
        let env = Arc::clone(&self.env);
        self.run("write", key, move |files, _, path| files.put(path, &parts, env.random() as u64))
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        self.run("read", key, |files, _, path| files.read(path, None))
    }

    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Request<'a, Bytes> {
        self.run("read", key, move |files, _, path| files.read(path, Some(range.clone())))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<Listed>> {
        let stale_before = self.env.earliest().map_or(Timestamp::NONE, |earliest| earliest.before(UNFINISHED_KEPT));
        self.run("list", prefix, move |files, prefix, _| {
            let mut listed = Vec::new();
            files.list(prefix, stale_before, &mut listed)?;
            listed.sort_unstable();
            Ok(listed)
        })
    }

    fn folders<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        self.run("list", prefix, |files, _, path| {
            let mut folders = Vec::new();
            for name in files.names_in(path)?.unwrap_or_default() {
                if is_part(&name) && files.names_in(&path.join(&name))?.is_some() {
                    folders.push(name);
                }
            }
            folders.sort_unstable();
            Ok(folders)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        self.run("delete", key, |files, _, path| files.delete(path))
    }

    fn retries(&self) -> u64 {
        self.retries.count()
    }
}

/// The blocking operations of a [`DirectoryStore`].
#[derive(Debug)]
struct Files {
    disk: Arc<dyn Disk>,
    root: PathBuf,
}

impl Files {
    /// Fails if the directory that `key` needs is missing: see the module's comment.
    fn check_mounted(&self, key: &str) -> io::Result<()> {
        let (needed, remedy) = match key.split_once('/') {
            Some((cluster, rest)) if rest.contains('/') => {
                (self.root.join(cluster), "mount the archive that the other brokers use, or correct `archive.url`")
            }
            _ => (self.root.clone(), "create or mount it, or correct `archive.url`"),
        };
        if self.disk.exists(&needed)? {
            return Ok(());
        }
        Err(io::Error::other(format!("the directory {} does not exist; {remedy}", needed.display())))
    }

    /// Returns the directories that contain `path`, from the innermost to the root.
    fn above<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a Path> {
        path.ancestors().skip(1).take_while(|dir| dir.starts_with(&self.root))
    }

    fn put(&self, path: &Path, parts: &[Bytes], random: u64) -> io::Result<()> {
        let mut unfinished = path.as_os_str().to_owned();
        unfinished.push(format!(".{random:016x}{UNFINISHED}"));
        let unfinished = Path::new(&unfinished);
        let file = self.create(unfinished)?;
        let parts: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let written = file.write_vectored_at(&parts, 0).and_then(|()| file.sync_data());
        drop(file);
        if let Err(error) = written.and_then(|()| self.disk.rename(unfinished, path)) {
            // If this fails too, a later list deletes the file.
            let _ = self.delete(unfinished);
            return Err(error);
        }
        // Another put may have created one of these directories, and not have flushed it yet.
        self.above(path).try_for_each(|dir| self.disk.sync_dir(dir))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        // A delete may remove the empty directory before the file is created in it.
        for _ in 0..4 {
            match self.disk.open(path, OpenMode::CreateNew) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                created => return created,
            }
            self.check_mounted(&path.strip_prefix(&self.root).unwrap_or(path).to_string_lossy())?;
            self.disk.create_dir_all(path.parent().unwrap_or(&self.root))?;
        }
        self.disk.open(path, OpenMode::CreateNew)
    }

    fn read(&self, path: &Path, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let file = self.disk.open(path, OpenMode::Read)?;
        let len = file.len()?;
        let range = range.unwrap_or(0..len);
        let bytes = range.end.saturating_sub(range.start);
        if range.end > len {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if bytes > FILE_BYTES_MAX {
            return Err(io::Error::other(format!("it has {bytes} bytes, more than the limit of {FILE_BYTES_MAX}")));
        }
        let mut buffer = vec![0; bytes as usize];
        file.read_exact_at(&mut buffer, range.start)?;
        Ok(buffer.into())
    }

    /// Returns the names in the directory `path`; `None` if there is no such directory.
    fn names_in(&self, path: &Path) -> io::Result<Option<Vec<String>>> {
        match self.disk.read_dir(path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            names => names.map(Some),
        }
    }

    /// Adds the files below `prefix` to `listed`, and deletes unfinished files that were last written before
    /// `stale_before`. Returns false if `prefix` is not a directory.
    fn list(&self, prefix: &str, stale_before: Timestamp, listed: &mut Vec<Listed>) -> io::Result<bool> {
        let dir = self.root.join(prefix.trim_end_matches('/'));
        let Some(names) = self.names_in(&dir)? else { return Ok(false) };
        for name in names {
            let (path, key) = (dir.join(&name), format!("{prefix}{name}"));
            if name.ends_with(UNFINISHED) {
                if self.disk.modified(&path).is_ok_and(|at| at.is_some_and(|at| at < stale_before)) {
                    // The caller may only be allowed to read.
                    let _ = self.delete(&path);
                }
            } else if check_key(&key).is_ok() && !self.list(&format!("{key}/"), stale_before, listed)? {
                match self.disk.file_len(&path) {
                    Ok(bytes) => listed.push(Listed { key, bytes }),
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(true)
    }

    fn delete(&self, path: &Path) -> io::Result<()> {
        // The deletion must be durable: a manifest must not come back after its objects were deleted.
        let dir = path.parent().unwrap_or(&self.root);
        for step in [self.disk.remove_file(path), self.disk.sync_dir(dir)] {
            match step {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        // Remove the directories that are empty now, except the root. A cluster's folder goes only with its `id`.
        let removable = match self.above(path).count() {
            2 => 1,
            depth => depth.saturating_sub(2),
        };
        let _ = self.above(path).take(removable).try_for_each(|dir| self.disk.remove_dir(dir));
        Ok(())
    }
}

fn is_part(part: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_allowed)
}

/// Fails unless `key` is a key or a prefix that stays below the root.
fn check_key(key: &str) -> io::Result<()> {
    if key.split_terminator('/').all(is_part) && key.split_terminator('/').count() <= DEPTH_MAX {
        return Ok(());
    }
    Err(io::Error::other("this is not a name of a file in an archive"))
}

#[cfg(test)]
mod tests;
