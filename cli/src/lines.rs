//! Splits input into lines. For speed, memory is allocated once per chunk of many lines rather than once per line.

use std::io::{self, Read};

/// Number of bytes requested per read from the input, and thus the typical size of a chunk of lines.
const CHUNK_BYTES: usize = 256 << 10;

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
}

impl Chunk {
    /// Returns the lines without their line ends.
    pub(crate) fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let mut from = 0;
        memchr::memchr_iter(b'\n', &self.bytes).chain((!self.bytes.ends_with(b"\n")).then_some(self.bytes.len())).map(
            move |end| {
                let line = &self.bytes[from..end];
                from = end + 1;
                match line {
                    [line @ .., b'\r'] if self.carriage_returns && end < self.bytes.len() => line,
                    line => line,
                }
            },
        )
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
    /// Start of an incomplete line: the bytes that were read after the last `\n`.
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
    /// Creates a reader. The input need not be buffered. A line longer than `line_bytes_max` is an error, so that it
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
        Chunk { bytes, carriage_returns: self.ends == LineEnds::Any, like_first: self.like_first }
    }

    /// Returns the next chunk of complete lines, or `None` at the end of the input. Returns as soon as one line is
    /// complete, so that interactive input is not delayed.
    ///
    /// # Errors
    /// Fails if reading the input fails, or if a line exceeds the length limit.
    pub(crate) fn next_chunk(&mut self) -> io::Result<Option<Chunk>> {
        while !self.ended {
            let filled = self.rest.len();
            self.rest.resize(filled + CHUNK_BYTES, 0);
            let read = loop {
                match self.input.read(&mut self.rest[filled..]) {
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    read => break read,
                }
            };
            self.rest.truncate(filled + *read.as_ref().unwrap_or(&0));
            if read? == 0 {
                self.ended = true;
                break;
            }
            if let Some(end) = memchr::memrchr(b'\n', &self.rest[filled..]) {
                // Copy the unfinished line to a new buffer. The chunk keeps the old buffer, so that its lines are not
                // copied.
                let unfinished = self.rest[filled + end + 1..].to_vec();
                let mut chunk = std::mem::replace(&mut self.rest, unfinished);
                chunk.truncate(filled + end + 1);
                return Ok(Some(self.chunk(chunk)));
            }
            if self.rest.len() > self.line_bytes_max {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!(
                        "a line is longer than {} bytes; check that the input is text with one record per line",
                        self.line_bytes_max
                    ),
                ));
            }
        }
        if self.rest.is_empty() {
            return Ok(None);
        }
        let rest = std::mem::take(&mut self.rest);
        Ok(Some(self.chunk(rest)))
    }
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
            let input: Vec<u8> = lines.iter().flat_map(|line| line.iter().copied().chain([b'\n'])).collect();
            prop_assert_eq!(all(&input, &sizes), lines);
        }
    }
}
