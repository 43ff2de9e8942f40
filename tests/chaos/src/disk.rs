//! Causes disk faults: full disks and damaged files.

use crate::failure::{Failure, Outcome};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A file system of a few megabytes, so that a test can fill it. Mounting it needs root. Dropping this value unmounts
/// it.
#[derive(Debug)]
pub struct SmallDisk {
    folder: PathBuf,
}

impl SmallDisk {
    /// Creates `folder`, and mounts a file system of this size there.
    ///
    /// # Errors
    /// This process may not mount file systems, which needs root.
    pub fn mount(folder: &Path, megabytes: u32) -> Outcome<SmallDisk> {
        fs::create_dir_all(folder).map_err(Failure::of(folder.display()))?;
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={megabytes}m"), "chaos"]).arg(folder))?;
        Ok(SmallDisk { folder: folder.to_owned() })
    }

    /// Changes the size of the file system.
    ///
    /// # Errors
    /// The files in the file system do not fit into the new size.
    pub fn resize(&self, megabytes: u32) -> Outcome {
        run(Command::new("mount").args(["-o", &format!("remount,size={megabytes}m")]).arg(&self.folder))
    }

    /// Returns the folder where the file system is mounted.
    pub fn folder(&self) -> &Path {
        &self.folder
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // `-l` is necessary because a process that is just ending may still have files open.
        let _ = run(Command::new("umount").arg("-l").arg(&self.folder));
    }
}

fn run(command: &mut Command) -> Outcome {
    let output = command.stdin(Stdio::null()).output().map_err(Failure::of(format!("{command:?}")))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(Failure::new(format!("{command:?}: {}", String::from_utf8_lossy(&output.stderr).trim())))
    }
}

/// Returns the sealed segments of all logs in a data directory, each log's oldest first. Every segment of a log except
/// the newest is sealed.
///
/// # Errors
/// A folder cannot be read.
pub fn sealed_segments(data_dir: &Path) -> Outcome<Vec<PathBuf>> {
    Ok(segments(data_dir)?.0)
}

/// Returns the active (newest) segment of each log in a data directory, fullest first.
///
/// # Errors
/// A folder cannot be read.
pub fn active_segments(data_dir: &Path) -> Outcome<Vec<PathBuf>> {
    let mut active = segments(data_dir)?.1;
    active.sort_by_key(|path| std::cmp::Reverse(content_of(path).map_or(0, |bytes| bytes.len())));
    Ok(active)
}

/// Returns the sealed segments and the active segments in a data directory.
fn segments(data_dir: &Path) -> Outcome<(Vec<PathBuf>, Vec<PathBuf>)> {
    let (mut sealed, mut active) = (Vec::new(), Vec::new());
    let mut folders = vec![data_dir.to_owned()];
    while let Some(folder) = folders.pop() {
        let mut segments = Vec::new();
        for entry in fs::read_dir(&folder).map_err(Failure::of(folder.display()))? {
            let path = entry.map_err(Failure::of(folder.display()))?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "log") {
                segments.push(path);
            }
        }
        segments.sort();
        active.extend(segments.pop());
        sealed.append(&mut segments);
    }
    sealed.sort();
    Ok((sealed, active))
}

/// Reads a file and strips the trailing zeros, which are space that the broker preallocated.
fn content_of(path: &Path) -> Outcome<Vec<u8>> {
    let mut bytes = fs::read(path).map_err(Failure::of(path.display()))?;
    let content = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(content);
    Ok(bytes)
}

/// Overwrites the second half of a file's content with zeros. This imitates a disk that has lost flushed data.
///
/// # Errors
/// The file cannot be read or written, or has no content.
pub fn forget_tail(path: &Path) -> Outcome {
    let content = content_of(path)?.len();
    if content < 2 {
        return Err(Failure::new(format!("{}: there is no content to erase", path.display())));
    }
    let file = OpenOptions::new().write(true).open(path).map_err(Failure::of(path.display()))?;
    file.write_all_at(&vec![0; content - content / 2], (content / 2) as u64).map_err(Failure::of(path.display()))
}

/// Changes one byte in the middle of a file's content, and returns its position. This imitates a damaged sector. Zeros
/// at the end of the file do not count as content.
///
/// # Errors
/// The file cannot be read or written, or has no content.
pub fn flip_byte(path: &Path) -> Outcome<u64> {
    let bytes = content_of(path)?;
    if bytes.len() < 2 {
        return Err(Failure::new(format!("{}: there is no content to damage", path.display())));
    }
    let at = bytes.len() / 2;
    let file: File = OpenOptions::new().write(true).open(path).map_err(Failure::of(path.display()))?;
    file.write_all_at(&[bytes[at] ^ 0x10], at as u64).map_err(Failure::of(path.display()))?;
    Ok(at as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_but_the_newest_segment_are_sealed() {
        let folder = tempfile::tempdir().expect("a folder");
        for (name, content) in [("a/00-01.log", "x"), ("a/05-06.log", "y"), ("a/09-10.log", "z"), ("b/00-01.log", "w")]
        {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, content).expect("written");
        }
        let sealed = sealed_segments(folder.path()).expect("read");
        let names: Vec<_> = sealed.iter().map(|path| path.strip_prefix(folder.path()).expect("below")).collect();
        assert_eq!(names, [Path::new("a/00-01.log"), Path::new("a/05-06.log")]);
    }

    #[test]
    fn flip_byte_changes_one_byte_of_content() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("file");
        fs::write(&path, b"content\0\0\0\0\0\0").expect("written");
        let at = flip_byte(&path).expect("flipped") as usize;
        let now = fs::read(&path).expect("read");
        assert!(at < 7 && now.len() == 13);
        let changed: Vec<usize> = b"content\0\0\0\0\0\0"
            .iter()
            .zip(&now)
            .enumerate()
            .filter(|(_, (a, b))| a != b)
            .map(|(at, _)| at)
            .collect();
        assert_eq!(changed, [at]);
    }
}
