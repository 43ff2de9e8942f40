//! Splits input into lines. For speed, memory is allocated once per chunk of many lines rather than once per line.

use std::io::{self, Read};

/// Number of bytes requested per read from the input, and thus the typical size of a chunk of lines.
const CHUNK_BYTES: usize = 256 << 10;
/// Length of a line at which the reader gives up, unless its limit for lines is higher. The input may be endless.
pub(crate) const LINE_BYTES_MAX: usize = 256 << 20;

/// Whether `\r\n` is recognized as a line ending, in addition to `\n`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LineEnds {
    /// Only `\n` ends a line. A `\r` before the `\n` is part of the line.
    Newline,
    /// Both `\n` and `\r\n` end a line.
    Any,
    /// `\n` always ends a line. `\r\n` also ends a line if the input's first line ends with `\r\n`. Only the first line
    /// decides this, so the result does not depend on how much input has arrived.
    LikeFirst,
}

/// A block of consecutive, complete input lines.
#[derive(Debug)]
pub(crate) struct Chunk {
    /// Whole lines, each with its line end. The last line of the input may have none.
    bytes: Vec<u8>,
    /// Whether `\r\n` counts as a line ending, so that the `\r` is stripped from the line.
    carriage_returns: bool,
    /// Whether the line ending (`\n` or `\r\n`) was guessed from the input's first line. A wrong guess can strip a `\r`
    /// that belongs to the data of a later line.
    like_first: bool,
    /// Length of a line that was too long and was skipped. Such a chunk has no other lines.
    pub(crate) skipped_bytes: Option<usize>,
}

impl Chunk {
    /// Returns the lines with their line ends.
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the lines without their line ends.
    pub(crate) fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let mut from = 0;
        memchr::memchr_iter(b'\n', &self.bytes)
            .chain(self.bytes.last().is_some_and(|last| *last != b'\n').then_some(self.bytes.len()))
            .map(move |end| {
                let line = &self.bytes[from..end];
                from = end + 1;
                match line {
                    [line @ .., b'\r'] if self.carriage_returns && end < self.bytes.len() => line,
                    line => line,
                }
            })
    }

    /// Counts the lines of this chunk whose trailing `\r` is stripped only because the input's first line ended in
    /// `\r\n` (`LineEnds::LikeFirst`). Returns 0 if the line ending was not guessed in this way.
    pub(crate) fn removed_like_first(&self) -> u64 {
        if !(self.carriage_returns && self.like_first) {
            return 0;
        }
        memchr::memchr_iter(b'\n', &self.bytes).filter(|end| self.bytes[..*end].ends_with(b"\r")).count() as u64
    }
}

/// Reads an input in chunks of whole lines.
#[derive(Debug)]
pub(crate) struct Lines<R> {
    input: R,
    /// Bytes that were read and not handed out yet: the start of an incomplete line. After a skipped line, whole lines
    /// may come before it.
    ///
    /// ```text
    /// read so far: [ chunks handed out ... \n | rest ]
    /// ```
    rest: Vec<u8>,
    ended: bool,
    ends: LineEnds,
    /// Whether the line-ending style (`\n` or `\r\n`) is guessed from the first line.
    like_first: bool,
    line_bytes_max: usize,
}

impl<R: Read> Lines<R> {
    /// Creates a reader. The input need not be buffered. A line longer than `line_bytes_max` is skipped, so that it
    /// does not fill the memory.
    pub(crate) fn new(input: R, ends: LineEnds, line_bytes_max: usize) -> Self {
        Lines { input, rest: Vec::new(), ended: false, ends, like_first: ends == LineEnds::LikeFirst, line_bytes_max }
    }

    fn chunk(&mut self, bytes: Vec<u8>) -> Chunk {
        if self.ends == LineEnds::LikeFirst
            && let Some(end) = memchr::memchr(b'\n', &bytes)
        {
            self.ends = if bytes[..end].ends_with(b"\r") { LineEnds::Any } else { LineEnds::Newline };
        }
        Chunk { bytes, carriage_returns: self.ends == LineEnds::Any, like_first: self.like_first, skipped_bytes: None }
    }

    /// Returns the next chunk of complete lines, or `None` at the end of the input. Returns as soon as one line is
    /// complete, so that interactive input is not delayed.
    ///
    /// # Errors
    /// Fails if reading the input fails, if the memory runs out, or if a skipped line exceeds [`LINE_BYTES_MAX`].
    pub(crate) fn next_chunk(&mut self) -> io::Result<Option<Chunk>> {
        let mut searched = 0;
        loop {
            if let Some(end) = memchr::memrchr(b'\n', &self.rest[searched..]) {
                // Copy the unfinished line to a new buffer. The chunk keeps the old buffer, so that its lines are not
                // copied.
                let unfinished = self.rest[searched + end + 1..].to_vec();
                let mut chunk = std::mem::replace(&mut self.rest, unfinished);
                chunk.truncate(searched + end + 1);
                return Ok(Some(self.chunk(chunk)));
            }
            if self.rest.len() > self.line_bytes_max {
                let skipped_bytes = Some(self.skip_line()?);
                return Ok(Some(Chunk { skipped_bytes, ..self.chunk(Vec::new()) }));
            }
            if self.ended {
                let rest = std::mem::take(&mut self.rest);
                return Ok((!rest.is_empty()).then(|| self.chunk(rest)));
            }
            searched = self.rest.len();
            self.read_more()?;
        }
    }

    /// Drops the line that begins in `rest`, up to and including its `\n`. Returns its length.
    fn skip_line(&mut self) -> io::Result<usize> {
        let mut skipped = std::mem::take(&mut self.rest).len();
        while !self.ended {
            if skipped > LINE_BYTES_MAX {
                return Err(too_long(&format!(
                    "a line is longer than {} bytes",
                    LINE_BYTES_MAX.max(self.line_bytes_max)
                )));
            }
            self.read_more()?;
            if let Some(end) = memchr::memchr(b'\n', &self.rest) {
                self.rest.drain(..=end);
                return Ok(skipped + end);
            }
            skipped += self.rest.len();
            self.rest.clear();
        }
        Ok(skipped)
    }

    /// Reads once from the input, and appends the bytes to `rest`.
    fn read_more(&mut self) -> io::Result<()> {
        let filled = self.rest.len();
        if self.rest.try_reserve(CHUNK_BYTES).is_err() {
            self.rest = Vec::new();
            return Err(too_long(&format!("a line of more than {filled} bytes does not fit into the memory")));
        }
        self.rest.resize(filled + CHUNK_BYTES, 0);
        let read = loop {
            match self.input.read(&mut self.rest[filled..]) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read,
            }
        };
        self.rest.truncate(filled + *read.as_ref().unwrap_or(&0));
        self.ended = read? == 0;
        Ok(())
    }
}

fn too_long(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{what}; check that the input is text with one record per line"))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// A test reader that returns `bytes` in short reads, cycling through the lengths in `sizes`.
    pub(crate) struct Pieces<'a> {
        pub(crate) bytes: &'a [u8],
        pub(crate) sizes: &'a [usize],
        pub(crate) at: usize,
    }
    impl Read for Pieces<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            let size = self.sizes[self.at % self.sizes.len()].min(self.bytes.len()).min(out.len());
            self.at += 1;
            out[..size].copy_from_slice(&self.bytes[..size]);
            self.bytes = &self.bytes[size..];
            Ok(size)
        }
    }

    fn all(input: &[u8], sizes: &[usize]) -> Vec<Vec<u8>> {
        let mut lines = Lines::new(Pieces { bytes: input, sizes, at: 0 }, LineEnds::Newline, usize::MAX);
        let mut out = Vec::new();
        while let Some(chunk) = lines.next_chunk().expect("memory does not fail") {
            out.extend(chunk.lines().map(<[u8]>::to_vec));
        }
        out
    }

    #[test]
    fn empty_lines_and_unfinished_last_line_are_kept() {
        assert_eq!(all(b"", &[9]), Vec::<Vec<u8>>::new());
        assert_eq!(all(b"\n", &[9]), [b""]);
        assert_eq!(all(b"a\n\nb\r\nc", &[9]), [&b"a"[..], b"", b"b\r", b"c"]);
        assert_eq!(all(b"a\n\nb\r\nc", &[1]), [&b"a"[..], b"", b"b\r", b"c"]);
    }

    #[test]
    fn carriage_returns_removed_like_first_line_are_counted() {
        let input = b"\r\na\r\nb\nc\r";
        for (ends, expected) in [(LineEnds::LikeFirst, 2), (LineEnds::Any, 0), (LineEnds::Newline, 0)] {
            for sizes in [[1], [9]] {
                let mut lines = Lines::new(Pieces { bytes: input, sizes: &sizes, at: 0 }, ends, usize::MAX);
                let mut removed = 0;
                while let Some(chunk) = lines.next_chunk().expect("memory does not fail") {
                    removed += chunk.removed_like_first();
                }
                assert_eq!(removed, expected, "{ends:?}, {sizes:?} at a time");
            }
        }
    }

    #[test]
    fn line_longer_than_chunk_is_whole() {
        let mut input = vec![b'x'; 3 * CHUNK_BYTES];
        input.push(b'\n');
        input.push(b'y');
        assert_eq!(all(&input, &[CHUNK_BYTES]), [&input[..3 * CHUNK_BYTES], b"y"]);
    }

    proptest! {
        #[test]
        fn lines_do_not_depend_on_size_of_reads(
            lines in vec(vec(any::<u8>().prop_filter("line end", |b| *b != b'\n'), 0..12), 0..20),
            sizes in vec(1usize..9, 1..4),
        ) {
            let input: Vec<u8> = lines.iter().flat_map(|line| line.iter().copied().chain(*b"\n")).collect();
            prop_assert_eq!(all(&input, &sizes), lines);
        }
    }
}
