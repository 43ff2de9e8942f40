//! Build script that finds the Git commit hash for `flowstone --version`. Without a Git repository, that command prints
//! "unknown" instead. It also passes the level of optimization on, for `flowstone dev`.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the Git directory, usually `.git`. In a linked worktree, `.git` is a file that points to the Git directory.
fn repository() -> Option<PathBuf> {
    // A build script runs in the folder of its package, which is directly below the repository's root.
    let root = Path::new("..");
    let git = root.join(".git");
    if git.is_dir() {
        return Some(git);
    }
    Some(root.join(std::fs::read_to_string(git).ok()?.strip_prefix("gitdir: ")?.trim_end()))
}

fn ask_git() -> Option<String> {
    let output = Command::new("git").args(["rev-parse", "HEAD"]).output().ok()?;
    output.status.success().then(|| String::from_utf8(output.stdout).ok())?
}

/// Reads the current commit hash directly from Git's files, because `git` is not installed in the Docker build image.
fn read_head(repository: &Path) -> Option<String> {
    let head = std::fs::read_to_string(repository.join("HEAD")).ok()?;
    let Some(branch) = head.trim_end().strip_prefix("ref: ") else { return Some(head) };
    std::fs::read_to_string(repository.join(branch)).ok().or_else(|| {
        let packed = std::fs::read_to_string(repository.join("packed-refs")).ok()?;
        packed.lines().find_map(|line| Some(line.strip_suffix(branch)?.strip_suffix(' ')?.to_owned()))
    })
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=FLOWSTONE_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
    let repository = repository();
    let commit = repository.as_deref().and_then(|repository| ask_git().or_else(|| read_head(repository)));
    let commit = commit.as_deref().and_then(|commit| commit.get(..12)).unwrap_or("unknown");
    println!("cargo::rustc-env=FLOWSTONE_COMMIT={commit}");
    // `HEAD` changes when the branch changes, and its log changes with every commit. So this script runs again only for
    // a new commit.
    for file in repository.iter().flat_map(|folder| ["HEAD", "logs/HEAD"].map(|file| folder.join(file))) {
        if file.exists() {
            println!("cargo::rerun-if-changed={}", file.display());
        }
    }
}
