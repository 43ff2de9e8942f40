//! Lists the files of `console/src/` for `src/console.rs` to embed. The profile `dev` embeds none.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn files_below(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        match entry?.path() {
            path if path.is_dir() => files.extend(files_below(&path)?),
            path => files.push(path),
        }
    }
    Ok(files)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let list = Path::new(&env::var("OUT_DIR")?).join("embedded.rs");
    if env::var("PROFILE")? == "debug" && env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        return Ok(fs::write(list, "None")?);
    }
    println!("cargo::rerun-if-changed=console/src");
    let source = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("console/src");
    let mut files = files_below(&source)?;
    files.sort();
    let mut entries = String::new();
    for file in &files {
        entries += &format!("({:?}, include_bytes!({file:?})),\n", file.strip_prefix(&source)?);
    }
    Ok(fs::write(list, format!("Some(&[\n{entries}])"))?)
}
