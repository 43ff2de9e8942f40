//! Reads the file of keys of `flowstone key erase` and `flowstone table erase`.

use crate::failure::{Failure, Outcome};
use flowstone_erasure::key_file::{self, KeyFile};
use std::io::Read;
use std::path::Path;

const FILE_BYTES_MAX: u64 = 64 << 20;

/// Reads the keys in a file, or in stdin if `path` is `-`. `column` is their heading, if the file is a table.
pub(crate) fn read(path: &Path, column: Option<&str>) -> Outcome<KeyFile> {
    content(path).and_then(|file| key_file::read(&file, column)).map_err(|why| {
        let why = why.replace("name the column of the keys", "name the column of the keys with --column");
        Failure::usage(format!("cannot use {}: {why}", path.display()))
    })
}

fn content(path: &Path) -> Result<Vec<u8>, String> {
    let input: Box<dyn Read> = match path.as_os_str() == "-" {
        true => Box::new(std::io::stdin()),
        false => Box::new(std::fs::File::open(path).map_err(|error| error.to_string())?),
    };
    let mut file = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut file).map_err(|error| error.to_string())?;
    if file.len() as u64 > FILE_BYTES_MAX { Err("it is larger than 64 MiB; split it".to_owned()) } else { Ok(file) }
}
