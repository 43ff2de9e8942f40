//! Reads text files of any operating system: removes the byte order mark, converts UTF-16 to UTF-8, and recognizes all
//! line ends.
//!
//! `flowstone_basics::text::decode` does not fit here: records may be any bytes, and a pipe has no end. `encoding_rs_io` reads
//! such a stream, but replaces malformed UTF-16 silently, which would store wrong records.

use crate::input::lines::LineEnds;
use encoding_rs::{Decoder, DecoderResult, UTF_16BE, UTF_16LE};
use std::io::{self, Read};

/// Number of bytes to read at once from UTF-16 input.
const BLOCK_BYTES: usize = 64 << 10;
/// Number of bytes of a file that are examined to find out how its lines end.
const SAMPLE_BYTES: usize = 64 << 10;

/// Length of the longest byte order mark.
const MARK_BYTES_MAX: usize = 4;
/// Byte order marks and their encodings. UTF-32 must be tried first, because its little-endian mark begins with
/// UTF-16's.
const MARKS: [(&[u8], Form); 5] = [
    (&[0xff, 0xfe, 0x00, 0x00], Form::Utf32),
    (&[0x00, 0x00, 0xfe, 0xff], Form::Utf32),
    (&[0xef, 0xbb, 0xbf], Form::Plain),
    (&[0xff, 0xfe], Form::Utf16 { big_endian: false }),
    (&[0xfe, 0xff], Form::Utf16 { big_endian: true }),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// Any encoding other than UTF-16 and UTF-32, usually UTF-8. The bytes pass through unchanged.
    Plain,
    Utf16 {
        big_endian: bool,
    },
    /// UTF-32, which is refused. If it were read as UTF-16, the text would be full of zeros.
    Utf32,
}

/// A reader that normalizes text. It strips the byte order mark, converts UTF-16 to UTF-8, and turns `\r` into `\n` in
/// files whose lines end with `\r` alone. All other bytes pass through unchanged.
pub(crate) struct Text<R> {
    input: R,
    /// Decoder for UTF-16 input; `None` for other input.
    decoder: Option<Box<Decoder>>,
    /// Buffer of bytes that were read ahead or decoded. The bytes from index `self.at` on have not been returned yet.
    ready: Vec<u8>,
    at: usize,
    /// Why no more text can be decoded: end of input, or invalid UTF-16. `None` until then.
    end: Option<End>,
    /// Whether lines end with `\r` alone, as on old Macs. Each `\r` is then replaced by `\n`.
    carriage_returns: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Whole,
    Malformed,
}

impl<R: Read> Text<R> {
    /// Detects the input's encoding and line endings. Returns the reader, and the rule for splitting its text into
    /// lines.
    ///
    /// For a regular file, `again` is a second reader of that file, used to scan ahead. For a pipe or terminal, `again`
    /// is `None`, and only the byte order mark is read, to avoid blocking on further input.
    ///
    /// # Errors
    /// Fails if reading the input fails, or if the input is UTF-32.
    pub(crate) fn begin(input: R, again: Option<impl Read>) -> io::Result<(Self, LineEnds)> {
        let mut text = Text::new(input);
        text.read_mark()?;
        let Some(again) = again else { return Ok((text, LineEnds::LikeFirst)) };
        let mut sample = Vec::new();
        // Read one byte more than the sample, because a `\r` at its end may be the first half of a `\r\n`. Ignore an
        // error, because a later read of the same bytes returns it again.
        let _ = (&mut text).take(SAMPLE_BYTES as u64 + 1).read_to_end(&mut sample);
        let ends = if memchr::memchr(0, &sample).is_some() {
            // A NUL means binary data or characters of fixed width. So a `\r` may be the last byte of a value.
            LineEnds::LikeFirst
        } else {
            let is_whole_file = sample.len() <= SAMPLE_BYTES;
            text.carriage_returns =
                only_carriage_returns_end_lines(&sample) && (is_whole_file || !Text::new(again).has_newline());
            LineEnds::Any
        };
        sample.extend_from_slice(&text.ready[text.at..]);
        (text.ready, text.at) = (sample, 0);
        Ok((text, ends))
    }

    fn new(input: R) -> Self {
        Text { input, decoder: None, ready: Vec::new(), at: 0, end: None, carriage_returns: false }
    }

    /// Returns whether the input contains a `\n`. Returns false on a read error, which is reported later when the
    /// records are read.
    fn has_newline(mut self) -> bool {
        let mut block = vec![0; BLOCK_BYTES];
        if self.read_mark().is_err() {
            return false;
        }
        while let Ok(count @ 1..) = read(&mut self, &mut block) {
            if memchr::memchr(b'\n', &block[..count]).is_some() {
                return true;
            }
        }
        false
    }

    /// Returns whether each `\r` is read as a line end because the input contains no `\n`.
    pub(crate) fn carriage_returns_end_lines(&self) -> bool {
        self.carriage_returns
    }

    fn read_mark(&mut self) -> io::Result<()> {
        let mut block = [0; MARK_BYTES_MAX];
        let is_partial =
            |begun: &[u8]| MARKS.iter().any(|(mark, _)| mark.len() > begun.len() && mark.starts_with(begun));
        while is_partial(&self.ready) {
            let wanted = MARK_BYTES_MAX - self.ready.len();
            match read(&mut self.input, &mut block[..wanted])? {
                0 => break,
                count => self.ready.extend_from_slice(&block[..count]),
            }
        }
        let found = MARKS.iter().find(|(mark, _)| self.ready.starts_with(mark));
        let (mark, form) = found.copied().unwrap_or((&[], Form::Plain));
        let rest = self.ready.split_off(mark.len());
        self.ready.clear();
        match form {
            Form::Plain => self.ready = rest,
            Form::Utf16 { big_endian } => {
                let encoding = if big_endian { UTF_16BE } else { UTF_16LE };
                self.decoder = Some(Box::new(encoding.new_decoder_without_bom_handling()));
                self.decode(&rest, false);
            }
            Form::Utf32 => {
                return Err(invalid("it is UTF-32; save it as UTF-8, or send its bytes as they are with --raw"));
            }
        }
        Ok(())
    }

    /// Converts UTF-16 bytes to UTF-8, and appends the result to the output buffer `ready`. An incomplete character at
    /// the end is kept for the next call, unless `last` says that the input ends with these bytes.
    fn decode(&mut self, mut bytes: &[u8], last: bool) {
        let Some(decoder) = &mut self.decoder else { return };
        loop {
            let filled = self.ready.len();
            let most = decoder.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or(BLOCK_BYTES);
            self.ready.resize(filled + most, 0);
            let (result, taken, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut self.ready[filled..], last);
            self.ready.truncate(filled + written);
            match result {
                DecoderResult::InputEmpty => break,
                DecoderResult::OutputFull => bytes = &bytes[taken..],
                DecoderResult::Malformed(..) => {
                    self.end = Some(End::Malformed);
                    return;
                }
            }
        }
        if last {
            self.end = Some(End::Whole);
        }
    }

    fn next(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let ready = &self.ready[self.at..];
            if !ready.is_empty() {
                let count = ready.len().min(out.len());
                out[..count].copy_from_slice(&ready[..count]);
                self.at += count;
                return Ok(count);
            }
            match self.end {
                Some(End::Whole) => return Ok(0),
                Some(End::Malformed) => {
                    return Err(invalid(
                        "it begins as UTF-16 but contains invalid UTF-16; save it as UTF-8, or send its bytes as they \
                         are with --raw",
                    ));
                }
                None if self.decoder.is_none() => return self.input.read(out),
                None => {}
            }
            let mut block = vec![0; BLOCK_BYTES];
            let count = read(&mut self.input, &mut block)?;
            self.ready.clear();
            self.at = 0;
            self.decode(&block[..count], count == 0);
        }
    }
}

impl<R: Read> Read for Text<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.next(out)?;
        if self.carriage_returns {
            if memchr::memchr(b'\n', &out[..count]).is_some() {
                return Err(invalid(
                    "its lines end in \\r at first and in \\n later; save it with one kind of line end, or send its bytes as they are with --raw",
                ));
            }
            out[..count].iter_mut().filter(|byte| **byte == b'\r').for_each(|byte| *byte = b'\n');
        }
        Ok(count)
    }
}

/// Returns whether a file uses `\r` alone as its line ending. That requires a beginning without any `\n`, and either
/// several `\r` or one that ends the file. A single `\r` in the middle of the file is treated as data.
///
/// `begin` holds the first `SAMPLE_BYTES + 1` bytes of the file, or all of a shorter file.
fn only_carriage_returns_end_lines(begin: &[u8]) -> bool {
    let is_whole_file = begin.len() <= SAMPLE_BYTES;
    let sample = &begin[..begin.len().min(SAMPLE_BYTES)];
    memchr::memchr(b'\n', begin).is_none()
        && (memchr::memchr_iter(b'\r', sample).count() > 1 || is_whole_file && sample.ends_with(b"\r"))
}

fn read(input: &mut impl Read, out: &mut [u8]) -> io::Result<usize> {
    loop {
        match input.read(out) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::lines::Lines;
    use crate::input::lines::tests::Pieces;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn read_all(bytes: &[u8], sizes: &[usize]) -> io::Result<Vec<u8>> {
        let (mut text, _) = Text::begin(Pieces { bytes, sizes, at: 0 }, None::<&[u8]>)?;
        let mut out = Vec::new();
        text.read_to_end(&mut out).map(|_| out)
    }

    fn lines(bytes: &[u8], is_file: bool) -> Vec<String> {
        let (text, ends) = Text::begin(bytes, is_file.then_some(bytes)).expect("text");
        let mut lines = Lines::new(text, ends, usize::MAX);
        let mut all = Vec::new();
        while let Some(chunk) = lines.next_chunk().expect("text") {
            all.extend(chunk.lines().map(|line| String::from_utf8_lossy(line).into_owned()));
        }
        all
    }

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        std::iter::once(0xfeff).chain(text.encode_utf16()).flat_map(to_bytes).collect()
    }

    #[test]
    fn file_with_any_line_ends_has_same_lines() {
        let plain = "one\n\ntwo é\nthree\n";
        let expected = lines(plain.as_bytes(), true);
        assert_eq!(expected, ["one", "", "two é", "three"]);
        let windows = plain.replace('\n', "\r\n");
        for (what, text) in [
            ("CRLF", windows.clone()),
            ("CR", plain.replace('\n', "\r")),
            ("mixed, LF first", "one\n\r\ntwo é\r\nthree\n".to_owned()),
            ("mixed, CRLF first", "one\r\n\ntwo é\nthree\r\n".to_owned()),
            ("without its last line end", windows.trim_end().to_owned()),
        ] {
            assert_eq!(lines(text.as_bytes(), true), expected, "{what}");
            assert_eq!(lines(format!("\u{feff}{text}").as_bytes(), true), expected, "{what}, with a mark");
            assert_eq!(lines(&utf16(&text, u16::to_le_bytes), true), expected, "{what}, UTF-16LE");
            assert_eq!(lines(&utf16(&text, u16::to_be_bytes), true), expected, "{what}, UTF-16BE");
        }
    }

    #[test]
    fn single_carriage_return_within_file_is_content() {
        assert_eq!(lines(b"a\rb", true), ["a\rb"]);
        assert_eq!(lines(b"a\rb\n", true), ["a\rb"]);
        assert_eq!(lines(b"a\r", true), ["a"]);
        assert_eq!(lines(b"a\rb\r", true), ["a", "b"]);
        assert_eq!(lines(b"a\rb\rc", true), ["a", "b", "c"]);
    }

    #[test]
    fn line_end_across_end_of_sample_is_recognized() {
        for length in SAMPLE_BYTES - 3..SAMPLE_BYTES + 3 {
            let line = "x".repeat(length);
            for (end, next) in [("\r\n", "y"), ("\n", "y"), ("\r\n", "y\rz")] {
                assert_eq!(
                    lines(format!("{line}{end}{next}").as_bytes(), true),
                    [line.as_str(), next],
                    "{length} {end:?}"
                );
            }
        }
    }

    #[test]
    fn long_first_line_may_have_carriage_returns() {
        let first = ["a\r".repeat(SAMPLE_BYTES), "b".to_owned()].concat();
        for end in ["\n", "\r\n"] {
            assert_eq!(lines(format!("{first}{end}c").as_bytes(), true), [first.as_str(), "c"], "{end:?}");
        }
        assert_eq!(lines(&utf16(&format!("{first}\nc"), u16::to_le_bytes), true), [first.as_str(), "c"]);
        assert_eq!(lines(first.as_bytes(), true).len(), SAMPLE_BYTES + 1);
    }

    #[test]
    fn newline_that_another_program_appends_to_lines_with_carriage_returns_is_refused() {
        let before = "a\r".repeat(SAMPLE_BYTES);
        let bytes = [before.as_str(), "b\n"].concat();
        let (mut text, _) = Text::begin(bytes.as_bytes(), Some(before.as_bytes())).expect("it begins well");
        assert!(text.carriage_returns_end_lines());
        let error = text.read_to_end(&mut Vec::new()).expect_err("it is refused").to_string();
        assert!(error.contains("--raw"), "{error}");
    }

    #[test]
    fn first_line_of_pipe_decides_line_ends() {
        assert_eq!(lines(b"one\r\ntwo\r\nthree\n", false), ["one", "two", "three"]);
        assert_eq!(lines(b"one\ntwo\r\nthree\r", false), ["one", "two\r", "three\r"]);
        assert_eq!(lines(b"one\rtwo", false), ["one\rtwo"]);
    }

    #[test]
    fn first_line_of_binary_file_decides_line_ends() {
        assert_eq!(lines(b"a\0\nb\r\n", true), ["a\0", "b\r"]);
        assert_eq!(lines(b"a\0\r\nb\r\n", true), ["a\0", "b"]);
    }

    #[test]
    fn bytes_without_mark_are_unchanged() {
        for bytes in
            [&b""[..], b"a", b"\xef", b"\xef\xbb", b"\xff", b"\xfe", b"\x00\x00\xfe", b"a\xff\xfe", b"\r\n\x00"]
        {
            for size in 1..5 {
                assert_eq!(read_all(bytes, &[size]).expect("it passes"), bytes, "{bytes:?}, {size} at a time");
            }
        }
    }

    #[test]
    fn only_first_byte_order_mark_is_removed() {
        assert_eq!(read_all("\u{feff}a\u{feff}".as_bytes(), &[2]).expect("text"), "a\u{feff}".as_bytes());
        assert_eq!(read_all(&utf16("a\u{feff}", u16::to_le_bytes), &[3]).expect("text"), "a\u{feff}".as_bytes());
    }

    #[test]
    fn malformed_utf16_and_utf32_are_refused() {
        let lone_surrogate = [0xff, 0xfe, 0x00, 0xd8, b'a', 0x00];
        let half_a_character = [0xff, 0xfe, b'a', 0x00, b'b'];
        for (bytes, says) in [
            (&lone_surrogate[..], "UTF-16"),
            (&half_a_character, "UTF-16"),
            (&[0xff, 0xfe, 0x00, 0x00, b'a', 0, 0, 0], "UTF-32"),
            (&[0x00, 0x00, 0xfe, 0xff, 0, 0, 0, b'a'], "UTF-32"),
        ] {
            for size in 1..6 {
                let error = read_all(bytes, &[size]).expect_err("it is refused").to_string();
                assert!(error.contains(says) && error.contains("--raw"), "{bytes:?}: {error}");
            }
        }
    }

    #[test]
    fn lines_before_malformed_utf16_are_read() {
        let mut bytes = utf16("one\ntwo\n", u16::to_le_bytes);
        bytes.extend([0x00, 0xd8, b'a', 0x00]);
        for is_file in [false, true] {
            let (text, ends) = Text::begin(&bytes[..], is_file.then_some(&bytes[..])).expect("it begins well");
            let mut lines = Lines::new(text, ends, usize::MAX);
            let chunk = lines.next_chunk().expect("two lines").expect("two lines");
            assert_eq!(chunk.lines().collect::<Vec<_>>(), [b"one", b"two"]);
            assert!(lines.next_chunk().is_err());
        }
    }

    #[test]
    fn utf16_longer_than_block_is_decoded_completely() {
        let text = "日本語 é 🦀\n".repeat(BLOCK_BYTES / 8);
        assert_eq!(read_all(&utf16(&text, u16::to_be_bytes), &[BLOCK_BYTES - 1]).expect("text"), text.as_bytes());
        assert_eq!(lines(&utf16(&text, u16::to_be_bytes), true).len(), BLOCK_BYTES / 8);
    }

    proptest! {
        #[test]
        fn every_encoding_gives_same_text(text in ".{0,40}", sizes in vec(1usize..9, 1..4)) {
            // A NUL after the byte order mark looks like UTF-32.
            prop_assume!(!text.starts_with(['\0', '\u{feff}']));
            for bytes in [
                text.clone().into_bytes(),
                format!("\u{feff}{text}").into_bytes(),
                utf16(&text, u16::to_le_bytes),
                utf16(&text, u16::to_be_bytes),
            ] {
                prop_assert_eq!(read_all(&bytes, &sizes).expect("text"), text.as_bytes());
            }
        }
    }
}
