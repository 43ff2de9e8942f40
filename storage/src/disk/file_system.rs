//! Flushes a file system as a whole, where that is as reliable as flushing each file.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use flowstone_platform::files;

use crate::disk::FileSystem;

/// An open directory. Linux reports the write errors that occurred on its file system since it was opened.
#[derive(Debug)]
struct OpenDirectory(File);

/// See [`Disk::file_system`](crate::Disk::file_system).
pub(crate) fn open(dir: &Path) -> Option<Box<dyn FileSystem>> {
    let dir = File::open(dir).ok()?;
    files::can_sync_file_system(&dir).then(|| Box::new(OpenDirectory(dir)) as _)
}

impl FileSystem for OpenDirectory {
    fn sync(&self) -> io::Result<()> {
        files::sync_file_system(&self.0)
    }

    fn contains(&self, path: &Path) -> io::Result<bool> {
        Ok(path.metadata()?.dev() == self.0.metadata()?.dev())
    }
}
