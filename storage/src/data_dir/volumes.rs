//! [`Volumes`]: tells an empty mount point from a new disk.
//!
//! A volume that was not mounted at a boot leaves an empty folder, in which a broker would begin anew. Two things
//! outlast the boot and know better: the file `fstab`, and a note that the broker's last start has left on another disk.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::anchor::private_folder;
use super::layout::MANIFEST_NAME;

/// What a machine knows about the volumes of its data directories.
#[derive(Debug)]
pub struct Volumes {
    /// The mount points that `fstab` lists.
    listed: Vec<PathBuf>,
    /// The folder of the notes. Each has a mount point, a zero byte, and the path of a data directory.
    notes: Option<PathBuf>,
}

impl Volumes {
    /// Returns the volumes of this machine, with the notes of this user.
    pub fn of_this_machine() -> Self {
        // Either source may be missing, as in a container.
        Self::new(&fs::read_to_string("/etc/fstab").unwrap_or_default(), private_folder(Path::new("/var/tmp")).ok())
    }

    fn new(fstab: &str, notes: Option<PathBuf>) -> Self {
        let mount_point = |line: &str| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [source, point, _, options, ..] = fields[..] else { return None };
            // A bind mount may have the device of its parent, so `is_mounted` would miss it.
            let is_volume = !source.starts_with('#') && !options.split(',').any(|it| matches!(it, "bind" | "rbind"));
            (is_volume && point.starts_with('/')).then(|| PathBuf::from(point.replace(r"\040", " ")))
        };
        Self { listed: fstab.lines().filter_map(mount_point).collect(), notes }
    }

    /// Checks that a data directory at `path` exists, or may be created.
    ///
    /// # Errors
    /// Its volume is not mounted. The message says what to do.
    pub fn check_is_mounted(&self, path: &Path) -> Result<(), String> {
        if path.join(MANIFEST_NAME).exists() {
            return Ok(());
        }
        let dir = resolved(path);
        let is_missing = |point: &Path| dir.starts_with(point) && !is_mounted(point);
        let refusal = |point: &Path, way_out: String| {
            Err(format!(
                "its volume is not mounted at {}: mount it; if it is gone for good, {way_out}",
                point.display()
            ))
        };
        if let Some(point) = self.listed.iter().find(|point| is_missing(point)) {
            return refusal(point, "remove it from /etc/fstab".to_owned());
        }
        let Some(note) = self.note_of(&dir) else { return Ok(()) };
        match read_note(&note) {
            Some((point, _)) if is_missing(&point) => refusal(&point, format!("delete {}", note.display())),
            _ => Ok(()),
        }
    }

    /// Notes the volume of the data directory at `path`, and drops the notes of deleted directories.
    pub fn remember(&self, path: &Path) -> io::Result<()> {
        let dir = resolved(path);
        let (Some(folder), Some(own)) = (&self.notes, self.note_of(&dir)) else { return Ok(()) };
        for note in fs::read_dir(folder)?.flatten().map(|entry| entry.path()) {
            if note == own || read_note(&note).is_some_and(|(point, dir)| is_mounted(&point) && !dir.exists()) {
                // Another broker may be doing the same.
                drop(fs::remove_file(note));
            }
        }
        match dir.ancestors().find(|point| is_mounted(point)).filter(|point| point.parent().is_some()) {
            Some(point) => fs::write(own, [point.as_os_str().as_bytes(), dir.as_os_str().as_bytes()].join(&0)),
            None => Ok(()),
        }
    }

    fn note_of(&self, dir: &Path) -> Option<PathBuf> {
        Some(self.notes.as_ref()?.join(format!("volume-{:08x}", crc32fast::hash(dir.as_os_str().as_bytes()))))
    }
}

/// Returns the mount point and the data directory that a note names.
fn read_note(note: &Path) -> Option<(PathBuf, PathBuf)> {
    let bytes = fs::read(note).ok()?;
    let mut paths = bytes.split(|&byte| byte == 0).map(|path| PathBuf::from(OsStr::from_bytes(path)));
    paths.next().zip(paths.next())
}

fn is_mounted(point: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    point.parent().is_none_or(|parent| device(point).is_some_and(|own| Some(own) != device(parent)))
}

/// Returns `path` without symbolic links, also if its end does not exist.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let through = |start: &Path| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?));
    path.ancestors().find_map(through).map_or_else(|| path.clone(), |found| found.components().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_directory_is_refused_below_a_listed_mount_point_without_its_volume() {
        let home = tempfile::tempdir().unwrap();
        let home = home.path().canonicalize().unwrap();
        let fstab = "/dev/a / ext4 defaults\n/dev/b HOME/a\\040b xfs nofail 0 0\n#/dev/c HOME/old xfs nofail\n\
                     /srv HOME/bound none ro,bind\n/dev/d none swap sw";
        let volumes = Volumes::new(&fstab.replace("HOME", home.to_str().unwrap()), None);
        let dir = home.join("a b/data");
        let refusal = volumes.check_is_mounted(&dir).unwrap_err();
        assert!(refusal.contains("a b: mount it") && refusal.contains("/etc/fstab"), "{refusal}");
        for other in ["old/data", "bound/data", "data"] {
            assert_eq!(volumes.check_is_mounted(&home.join(other)), Ok(()));
        }
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join(MANIFEST_NAME), "").unwrap();
        assert_eq!(volumes.check_is_mounted(&dir), Ok(()));
    }

    #[test]
    fn new_directory_is_refused_where_the_last_one_lay_on_a_volume_that_is_missing() {
        let notes = tempfile::tempdir().unwrap();
        let volumes = Volumes::new("", Some(notes.path().to_owned()));
        // All systems mount a volume there.
        let dir = Path::new("/dev/no-such-folder");
        volumes.remember(dir).unwrap();
        assert_eq!(read_note(&volumes.note_of(dir).unwrap()), Some(("/dev".into(), dir.into())));
        assert_eq!(volumes.check_is_mounted(dir), Ok(()), "the directory was deleted");

        let point = resolved(&notes.path().join("mount point"));
        let (unmounted, text) = (point.join("data"), format!("{0}\0{0}/data", point.display()));
        let note = volumes.note_of(&unmounted).unwrap();
        fs::write(&note, text).unwrap();
        volumes.remember(Path::new("/dev/another-folder")).unwrap();
        assert!(!volumes.note_of(dir).unwrap().exists());
        let refusal = volumes.check_is_mounted(&unmounted).unwrap_err();
        assert!(refusal.ends_with(&format!("delete {}", note.display())), "{refusal}");
    }
}
