//! The file `manifest` of a data directory. Its format version keeps out the releases that would miss records.
//!
//! | version | the journal |
//! |---|---|
//! | 1 | has never had a file |
//! | 2 | may have entries in the data directory |
//! | 3 | may have entries in the folder that the manifest names |
//! | 4 | is where a further byte says, by one of the numbers above. Only [migrated](super::migration) directories have it |

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_protocol::{ClusterId, DirectoryId};

use super::layout::MANIFEST_NAME;
use crate::disk::Disk;
use crate::disk::small_file::{self, Fields, FrameError};

const MAGIC: [u8; 8] = *b"FLOWDATA";
/// Newest format version of a data directory.
pub const DATA_DIR_FORMAT_VERSION: u32 = 4;
/// Format version of a migrated data directory.
const MIGRATED_VERSION: u32 = 4;
/// Maximum number of hard-state files in a data directory. A manifest with a larger count is treated as damaged.
pub(super) const HARD_STATE_FILES_MAX: u32 = 4096;

/// Where the journal of a data directory may have entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Entries {
    Nowhere,
    Inside,
    /// In this folder, whose path is absolute.
    Outside(PathBuf),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) id: DirectoryId,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) hard_state_files: u32,
    pub(crate) feature_level: u32,
    pub(crate) entries: Entries,
    /// Whether releases up to 0.5.0 must refuse the directory.
    pub(crate) is_migrated: bool,
}

impl Manifest {
    /// Durably changes the manifest of the data directory `root`. After an error, either content may be there.
    pub(crate) fn change(disk: &Arc<dyn Disk>, root: &Path, change: impl FnOnce(&mut Self)) -> io::Result<()> {
        let path = root.join(MANIFEST_NAME);
        let before = Self::decode(&small_file::read_file(disk, &path)?)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, format!("{} is damaged", path.display())))?;
        let mut manifest = before.clone();
        change(&mut manifest);
        if manifest == before {
            // An earlier attempt may have failed after it renamed the file.
            return disk.sync_dir(root);
        }
        small_file::replace_file(disk, &path, &manifest.encode()).map(drop)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut body = BytesMut::with_capacity(41);
        body.put_u128_le(self.id.get());
        body.put_u8(u8::from(self.cluster.is_some()));
        body.put_u128_le(self.cluster.map_or(0, ClusterId::get));
        body.put_u32_le(self.hard_state_files);
        body.put_u32_le(self.feature_level);
        let journal: u8 = match &self.entries {
            Entries::Nowhere => 1,
            Entries::Inside => 2,
            Entries::Outside(_) => 3,
        };
        if self.is_migrated {
            body.put_u8(journal);
        }
        if let Entries::Outside(folder) = &self.entries {
            small_file::put_sized(&mut body, folder.as_os_str().as_bytes());
        }
        small_file::frame(MAGIC, if self.is_migrated { MIGRATED_VERSION } else { journal.into() }, &body)
    }

    pub(super) fn decode(file: &[u8]) -> Result<Self, FrameError> {
        let (version, body) = small_file::unframe_version(MAGIC, DATA_DIR_FORMAT_VERSION, file)?;
        let mut fields = Fields(body);
        let id = DirectoryId::new(fields.u128()?);
        let is_bootstrapped = fields.take(1)? != [0];
        let cluster = ClusterId::new(fields.u128()?);
        let (hard_state_files, feature_level) = (fields.u32()?, fields.u32()?);
        let is_migrated = version == MIGRATED_VERSION;
        let journal = if is_migrated { u32::from(fields.take(1)?[0]) } else { version };
        let entries = match journal {
            1 => Entries::Nowhere,
            2 => Entries::Inside,
            3 => Entries::Outside(OsStr::from_bytes(fields.sized()?).into()),
            _ => return Err(FrameError::Invalid("unknown place of the journal")),
        };
        let cluster = is_bootstrapped.then_some(cluster);
        let manifest = Self { id, cluster, hard_state_files, feature_level, entries, is_migrated };
        fields.end()?;
        if manifest.hard_state_files == 0 || manifest.hard_state_files > HARD_STATE_FILES_MAX {
            return Err(FrameError::Invalid("invalid number of hard-state files"));
        }
        Ok(manifest)
    }
}
