//! Reads the lines of a file or of stdin, for `flowstone produce` and `flowstone key append`.

use crate::failure::{Failure, Outcome};
use crate::input::csv_records::{CsvArgs, CsvRecords};
use crate::input::lines::{Chunk, LineEnds, Lines};
use crate::input::packed;
use crate::input::text::Text;
use crate::output::stdio::say;
use clap::ValueEnum;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// Maximum number of chunks of lines that the input thread queues ahead of the producer.
const CHUNKS_AHEAD: usize = 4;

/// What a line holds. The flag `--input` of `key append` selects it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum InputForm {
    /// Each line is a value.
    #[default]
    Lines,
    /// A record: {"key": ..., "value": ..., "headers": [...], "timestamp": ...}.
    Json,
}

/// An input that was opened: a file or stdin.
pub(crate) struct Input {
    /// Name of the input, for messages.
    name: String,
    reader: Box<dyn Read + Send>,
    /// Independent reader of the input file, used to detect the file's line endings in advance. `None` for pipes and
    /// terminals.
    again: Option<SecondReader>,
    is_terminal: bool,
}

impl Input {
    /// Returns whether the input is a regular file.
    pub(crate) fn is_file(&self) -> bool {
        self.again.is_some()
    }

    /// Returns another input with the same content, if this one is a regular file that has not been read yet.
    pub(crate) fn once_more(&self) -> Option<Self> {
        let file = &self.again.as_ref()?.file;
        let reader = Box::new(SecondReader::of(file)?);
        Some(Input { name: self.name.clone(), reader, again: SecondReader::of(file), is_terminal: false })
    }

    /// Opens the file, or stdin if `file` is `None` or `-`. Opening a named pipe waits until another program opens it
    /// for writing.
    pub(crate) async fn open(file: Option<PathBuf>) -> Outcome<Self> {
        let Some(path) = file.filter(|path| path != Path::new("-")) else {
            let stdin = io::stdin();
            let is_terminal = stdin.is_terminal();
            let name = if is_terminal { "the terminal (Ctrl-D ends them)" } else { "stdin" }.to_owned();
            return Ok(Input { name, again: SecondReader::of(&stdin), is_terminal, reader: Box::new(stdin) });
        };
        let name = path.display().to_string();
        let opened = tokio::task::spawn_blocking(move || File::open(path))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::Other.into()));
        let file = opened.map_err(|error| {
            Failure::failed(format!("cannot read {name}: {error}; check the path and its permissions"))
        })?;
        Ok(Input { name, again: SecondReader::of(&file), is_terminal: file.is_terminal(), reader: Box::new(file) })
    }

    /// Reads the input to its end, but no more than `bytes_max` bytes.
    pub(crate) async fn read_whole(self, bytes_max: usize) -> Outcome<Vec<u8>> {
        let Input { name, reader, .. } = self;
        let read = tokio::task::spawn_blocking(move || {
            let mut bytes = Vec::new();
            reader.take(bytes_max as u64).read_to_end(&mut bytes).map(|_| bytes)
        });
        let read = read.await.unwrap_or_else(|_| Err(io::ErrorKind::Other.into()));
        read.map_err(|error| Failure::failed(format!("cannot read {name}: {error}")))
    }

    /// Starts a thread that reads the input's lines. With `raw`, the bytes are not converted and only `\n` ends a line.
    pub(crate) fn read_ahead(self, raw: bool, line_bytes_max: usize) -> ReadAhead {
        self.spawn(raw, line_bytes_max, move |Input { name, reader, again, .. }| {
            if raw {
                return Ok((reader, LineEnds::Newline));
            }
            let (text, ends) = Text::begin(reader, again)?;
            if text.carriage_returns_end_lines() {
                say(format_args!(
                    "warning: found no \\n in {name}, so each \\r is read as a line end; --raw keeps it as part of the value"
                ));
            }
            Ok((Box::new(text) as Box<dyn Read + Send>, ends))
        })
    }

    /// Starts a thread that reads the input as CSV. Its lines are those of [`CsvRecords`].
    pub(crate) fn read_csv_ahead(self, args: CsvArgs, line_bytes_max: usize) -> ReadAhead {
        self.spawn(false, line_bytes_max, move |input| {
            // The reader of CSV knows all line ends, and keeps those inside a cell.
            let (text, _) = Text::begin(input.reader, None::<&[u8]>)?;
            Ok((Box::new(CsvRecords::begin(text, &args)?) as Box<dyn Read + Send>, LineEnds::Newline))
        })
    }

    /// A separate thread is needed because a read from a terminal or a pipe may block forever and cannot be cancelled.
    fn spawn(
        self,
        raw: bool,
        line_bytes_max: usize,
        begin: impl FnOnce(Self) -> io::Result<(Box<dyn Read + Send>, LineEnds)> + Send + 'static,
    ) -> ReadAhead {
        let (chunks, receiver) = mpsc::channel(CHUNKS_AHEAD);
        let name = self.name.clone();
        let ahead = ReadAhead { from: name.clone(), is_typed: self.is_terminal, chunks: receiver };
        std::thread::spawn(move || {
            let read = begin(self).and_then(|(reader, ends)| {
                let mut lines = Lines::new(reader, ends, line_bytes_max);
                let mut may_be_packed = !raw;
                while let Some(chunk) = lines.next_chunk()? {
                    if std::mem::take(&mut may_be_packed) {
                        packed::refuse(chunk.bytes())?;
                    }
                    if chunks.blocking_send(Ok(chunk)).is_err() {
                        break;
                    }
                }
                Ok(())
            });
            if let Err(error) = read {
                // The command may have ended already.
                let _ = chunks.blocking_send(Err(format!("cannot read {name}: {error}")));
            }
        });
        ahead
    }
}

/// Receives the lines of a file or stdin from a separate thread, which reads them ahead of time.
pub(crate) struct ReadAhead {
    /// Name of the input, for messages.
    pub(crate) from: String,
    /// Whether a user types the input in a terminal.
    pub(crate) is_typed: bool,
    /// Channel on which the reading thread delivers the input's lines in chunks. A read error is the last item sent.
    pub(crate) chunks: mpsc::Receiver<Result<Chunk, String>>,
}

/// An independent reader of an already open file. It starts at the open file's current position, but tracks its own
/// position, so that the file's first reader is not affected.
struct SecondReader {
    file: File,
    at: u64,
}

impl SecondReader {
    /// Creates an independent reader of the open file `descriptor`. Returns `None` if that is not a regular file.
    fn of(descriptor: &impl AsFd) -> Option<Self> {
        let mut file = descriptor.as_fd().try_clone_to_owned().map(File::from).ok()?;
        let is_file = file.metadata().is_ok_and(|metadata| metadata.is_file());
        is_file.then(|| file.stream_position().ok()).flatten().map(|at| SecondReader { file, at })
    }
}

impl Read for SecondReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(out, self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}
