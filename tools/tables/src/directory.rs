//! The files of a table in a directory. Each is flushed under a temporary name, and then renamed or linked.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_tables::{ErrorKind, Files, Request};

const USUAL_FOLDERS: [&str; 2] = ["data", "metadata"];
/// Mode of a new table's folder, and of a new lake above it. It keeps the machine's other users from the rows.
const PRIVATE: u32 = 0o700;
/// Mode of the folders inside, before the umask. So the table's folder alone decides who reads it.
const INSIDE: u32 = 0o777;

/// A table's folder, or one that the table's owner has chosen for its files.
pub(crate) struct Directory(pub(crate) PathBuf);

impl Directory {
    /// Creates the usual folders. Writes do not, so that they cannot bring back a part of a table that was deleted.
    pub(crate) fn make(&self) -> Request<'static, ()> {
        self.run("create", "", |root| {
            make_folder(root, PRIVATE)?;
            let mut new = 0;
            for name in USUAL_FOLDERS {
                new += create_folder(&root.join(name), INSIDE)?;
            }
            if new > 0 { flush(root) } else { Ok(()) }
        })
    }

    fn run<T: Send + 'static>(
        &self,
        verb: &'static str,
        key: &str,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Request<'static, T> {
        let path = self.0.join(key);
        Box::pin(crate::blocking(move || {
            work(&path).map_err(|error| {
                let kind = match error.kind() {
                    io::ErrorKind::NotFound => ErrorKind::NoFile,
                    io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => ErrorKind::Denied,
                    io::ErrorKind::NotADirectory | io::ErrorKind::Unsupported => ErrorKind::Stopped,
                    _ => ErrorKind::Unavailable,
                };
                kind.because(format!("cannot {verb} {}: {error}", path.display()))
            })
        }))
    }
}

impl Files for Directory {
    fn put<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, ()> {
        let is_usual = key.rsplit_once('/').is_some_and(|(folder, _)| USUAL_FOLDERS.contains(&folder));
        let root = self.0.clone();
        self.run("write", key, move |path| {
            // The table's owner can name another folder at any time, and other engines create it too.
            if !is_usual {
                make_folder(&root, PRIVATE)?;
                make_folder(path.parent().unwrap_or(path), INSIDE)?;
            }
            write(path, &bytes, |temporary| fs::rename(temporary, path))
        })
    }

    fn put_new<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, bool> {
        self.run("link", key, move |path| match write(path, &bytes, |temporary| fs::hard_link(temporary, path)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            result => result.map(|()| true),
        })
    }

    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes> {
        self.run("read", key, |path| fs::read(path).map(Bytes::from))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>> {
        let folder = &prefix[..prefix.rfind('/').map_or(0, |slash| slash + 1)];
        let key = folder.to_owned();
        let prefix = prefix.to_owned();
        self.run("list", folder, move |path| {
            let mut keys = Vec::new();
            unless_gone(walk(path, &key, &mut keys))?;
            keys.retain(|key| key.starts_with(&prefix));
            Ok(keys)
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()> {
        self.run("delete", key, |path| {
            // An erased row must not come back after a power failure.
            let has_rows = path.to_string_lossy().contains(".parquet");
            unless_gone(fs::remove_file(path).and_then(|()| if has_rows { flush_folder_of(path) } else { Ok(()) }))
        })
    }
}

fn write(path: &Path, bytes: &[u8], publish: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    // The name begins as the file's does, so that the sweep finds what a killed writer has left.
    let temporary = path.with_added_extension(format!("{:016x}.tmp", rand::random::<u64>()));
    let mut file = File::create(&temporary)?;
    let published = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| publish(&temporary));
    published.and(unless_gone(fs::remove_file(&temporary)))?;
    flush_folder_of(path)
}

/// A folder that exists keeps its mode.
fn make_folder(folder: &Path, mode: u32) -> io::Result<()> {
    let new = create_folder(folder, mode)?;
    folder.ancestors().take(new).try_for_each(flush_folder_of)
}

/// Returns the number of folders that are new, which are not durable yet.
fn create_folder(folder: &Path, mode: u32) -> io::Result<usize> {
    let new = folder.ancestors().take_while(|folder| !folder.exists()).count();
    DirBuilder::new().recursive(true).mode(mode).create(folder).map_err(|error| match error.kind() {
        // A file has the folder's name, and waiting will not change that.
        io::ErrorKind::AlreadyExists => io::Error::new(io::ErrorKind::NotADirectory, "Not a directory"),
        _ => error,
    })?;
    Ok(new)
}

fn flush_folder_of(path: &Path) -> io::Result<()> {
    flush(path.parent().unwrap_or(path))
}

fn flush(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// `key` is that of the folder: empty, or with a final slash.
fn walk(folder: &Path, key: &str, keys: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let key = format!("{key}{}", entry.file_name().display());
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => unless_gone(walk(&entry.path(), &format!("{key}/"), keys))?,
            _ => keys.push(key),
        }
    }
    Ok(())
}

fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
