//! Recognizes files that people take for text, but whose bytes are not the lines that they hold.

use std::io;

/// Refuses an input that begins with the signature of such a format.
pub(super) fn refuse(begin: &[u8]) -> io::Result<()> {
    let compressed = |format: &str| format!("it is compressed with {format}; decompress it first");
    let why = match begin {
        [0x1f, 0x8b, 0x08, ..] => compressed("gzip"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => compressed("zstd"),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => compressed("xz"),
        [b'B', b'Z', b'h', b'1'..=b'9', b'1', b'A', b'Y', b'&', b'S', b'Y', ..] => compressed("bzip2"),
        [0x04, 0x22, 0x4d, 0x18, ..] => compressed("lz4"),
        [0xff, 0x06, 0, 0, b's', b'N', b'a', b'P', b'p', b'Y', ..] => compressed("snappy"),
        [b'7', b'z', 0xbc, 0xaf, 0x27, 0x1c, ..] => compressed("7z"),
        [b'P', b'K', 3, 4, ..] => "it is a zip file or a workbook; unpack it, or save its sheet as CSV".to_owned(),
        [0xd0, 0xcf, 0x11, 0xe0, ..] => "it is a workbook or another file of Office; save it as CSV".to_owned(),
        [b'P', b'A', b'R', b'1', 0x15, ..] => "it is a Parquet file; convert it to JSON lines or CSV".to_owned(),
        [b'O', b'b', b'j', 1, ..] => "it is an Avro file; convert it to JSON lines".to_owned(),
        _ if begin.get(257..262) == Some(&b"ustar"[..]) && begin[..257].ends_with(&[0]) => {
            "it is a tar file; unpack it first".to_owned()
        }
        _ => return Ok(()),
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, format!("{why}, or split its bytes into lines with --raw")))
}
