//! The file `old-journals` of a data directory: the journal's folders on other disks that could not be removed.
//!
//! They have no entry that is needed, but they have records. So each start and each erasure removes them, and an
//! erasure does not end before that has succeeded.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::disk::small_file::{frame, read_file, replace_file, unframe};
use crate::error::StorageError;
use crate::journal::Journal;

const NAME: &str = "old-journals";
const MAGIC: [u8; 8] = *b"FLOWOLDJ";
const FORMAT_VERSION: u32 = 1;

impl Journal {
    /// Durably adds `folder` to the obsolete folders.
    pub(super) fn note_obsolete(&self, folder: &Path) -> io::Result<()> {
        let mut folders = self.obsolete_folders()?;
        folders.retain(|known| known != folder);
        folders.push(folder.to_owned());
        let paths: Vec<&[u8]> = folders.iter().map(|folder| folder.as_os_str().as_bytes()).collect();
        replace_file(&self.disk, &self.root.join(NAME), &frame(MAGIC, FORMAT_VERSION, &paths.join(&0_u8))).map(drop)
    }

    /// Durably removes the obsolete folders. One that is not found counts as removed. Fails if any other stays.
    pub(crate) fn remove_obsolete(&self) -> Result<(), StorageError> {
        let list = self.root.join(NAME);
        let folders = self.obsolete_folders().map_err(StorageError::io("read", &list))?;
        let (current, mut result) = (self.dir(), Ok(()));
        // The journal stays in a listed folder if the manifest could not be changed.
        for folder in folders.iter().filter(|folder| folder.file_name() != current.file_name()) {
            let removed = match self.disk.remove_dir_all(folder) {
                Ok(()) => self.disk.sync_dir(folder.parent().unwrap_or(folder)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
            };
            result = result.and(removed.map_err(StorageError::io("remove", folder)));
        }
        if result.is_ok() && !folders.is_empty() {
            // A list that stays names only folders that are gone.
            drop(self.disk.remove_file(&list));
        }
        result
    }

    fn obsolete_folders(&self) -> io::Result<Vec<PathBuf>> {
        let list = self.root.join(NAME);
        if !self.disk.exists(&list)? {
            return Ok(Vec::new());
        }
        let file = read_file(&self.disk, &list)?;
        let damaged = || io::Error::other("it is damaged: delete it, and the folders of old journals");
        let body = unframe(MAGIC, FORMAT_VERSION, &file).map_err(|_| damaged())?;
        Ok(body.split(|byte| *byte == 0).map(|path| PathBuf::from(OsStr::from_bytes(path))).collect())
    }
}
