//! Baseline benchmarks to compare the broker with. Each does the bare minimum of I/O that its task requires, and is
//! meant to run on the same machine right before or after the broker's benchmark.
//!
//! - `bare ingest` receives data over the loopback interface. It appends 1 MiB at a time to one of 8 files, and flushes
//!   (`fdatasync`) the file before it reads more.
//! - `bare copies` forwards such data between threads that stand for brokers. Each stores it, and flushes in the
//!   background. The producer can wait for these flushes as a paced or transactional one does.
//! - `bare pingpong` receives one record at a time on a gRPC stream. A writing thread appends the record to a file that
//!   was filled with zeros in advance, flushes the file, and answers.
//!
//! The program uses no Flowstone code except the protocol's message types. It exits on its own and removes its files.

#![forbid(unsafe_code)]

mod copies;
mod producer;

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Args, Parser, Subcommand, ValueEnum};
use flowstone_api::log_client::LogClient;
use flowstone_api::log_server::{Log, LogServer};
use flowstone_protocol::compression::Compression;
use flowstone_protocol::pb;
use flowstone_protocol::record::RecordBatchBuilder;
use flowstone_protocol::{Offset, Timestamp, TopicId};
use hdrhistogram::Histogram;
use tokio::sync::{mpsc as async_mpsc, oneshot};
use tokio_stream::wrappers::{ReceiverStream, UnboundedReceiverStream};
use tokio_stream::{Stream, StreamExt};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response, Status, Streaming};

use crate::producer::{Sent, Waits};

/// Number of bytes that are received, appended and flushed at once.
const CHUNK_BYTES: usize = 1 << 20;
/// Maximum size of the file that `bare pingpong` writes. At this size, writing wraps around to the beginning.
const PINGPONG_FILE_BYTES_MAX: u64 = 256 << 20;
/// Number of zeros per write when that file is prepared, as in a broker. Larger writes make the later flushes slower.
const ZEROS_BYTES: usize = 64 << 10;
/// Number of unmeasured warm-up round trips.
const PINGPONG_WARM_UP: u64 = 500;

#[derive(Parser)]
#[command(about = "Measures the machine's own limits, as a baseline for Flowstone")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Receive bytes over a loopback connection, append them to several files in round-robin order, and flush each
    /// file.
    Ingest {
        /// MiB to send.
        #[arg(long, default_value_t = 2048, value_parser = clap::value_parser!(u64).range(1..))]
        mib: u64,
        /// Number of files to append to in turn.
        #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=1000))]
        files: u64,
        #[command(flatten)]
        options: Options,
    },
    /// Receive bytes over a loopback connection, forward them to followers, and store each copy in 8 files.
    Copies {
        /// MiB to send.
        #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..))]
        mib: u64,
        /// Number of copies, with that of the leader.
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
        count: u8,
        /// Maximum MiB that are sent but not yet flushed by a majority of the copies; no limit by default.
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
        window_mib: Option<u16>,
        /// Commit after this many milliseconds: wait until all is flushed, and then for the flush of a decision.
        #[arg(long)]
        commit_every_ms: Option<u64>,
        #[command(flatten)]
        options: Options,
    },
    /// Send one record at a time over a stream to a writing thread that flushes and answers.
    Pingpong {
        /// Number of round trips to measure.
        #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
        round_trips: u64,
        /// Size of each record's value in bytes.
        #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(0..=1 << 20))]
        size: u64,
        #[command(flatten)]
        options: Options,
    },
}

#[derive(Args)]
struct Options {
    /// Skip the flushes.
    #[arg(long)]
    no_flush: bool,
    /// Folder for the temporary files; it should be on the disk that the broker uses.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Output format.
    #[arg(short = 'o', long = "output", value_enum, default_value_t = Form::Table)]
    output: Form,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Form {
    Table,
    Json,
}

type Failure = Box<dyn Error + Send + Sync>;

fn main() -> ExitCode {
    match run(Cli::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "bare: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Ingest { mib, files, options } => {
            let folder = Folder::new(options.dir.as_deref())?;
            let took = ingest(&folder.0, mib, files, !options.no_flush)?;
            print_rate(mib, files, took, None, "flushed 1 MiB at a time", &options);
        }
        Command::Copies { mib, count, window_mib, commit_every_ms, options } => {
            let folder = Folder::new(options.dir.as_deref())?;
            let waits =
                Waits { window: window_mib.map(usize::from), commit_every: commit_every_ms.map(Duration::from_millis) };
            let (took, sent) = copies::store(&folder.0, mib, count, !options.no_flush, waits)?;
            let how = format!("{count} copies, flushed in the background");
            let files = producer::FILES as u64 * u64::from(count);
            print_rate(mib, files, took, Some(&sent), &how, &options);
        }
        Command::Pingpong { round_trips, size, options } => {
            let folder = Folder::new(options.dir.as_deref())?;
            let latency = pingpong(&folder.0, round_trips, size as usize, !options.no_flush)?;
            let us = |quantile: f64| latency.value_at_quantile(quantile) as f64 / 1000.0;
            match options.output {
                Form::Table => print(&format!(
                    "p50 {:.1} us, p99 {:.1} us, p99.9 {:.1} us, max {:.1} us ({round_trips} round trips of {size} B, {})",
                    us(0.5),
                    us(0.99),
                    us(0.999),
                    latency.max() as f64 / 1000.0,
                    if options.no_flush { "not flushed" } else { "flushed" },
                )),
                Form::Json => print(
                    &serde_json::json!({
                        "round_trips": round_trips,
                        "size": size,
                        "latency_us": {
                            "p50": us(0.5),
                            "p99": us(0.99),
                            "p999": us(0.999),
                            "max": latency.max() as f64 / 1000.0,
                        },
                        "flush": !options.no_flush,
                    })
                    .to_string(),
                ),
            }
        }
    }
    Ok(())
}

/// Prints the throughput of sending `mib` MiB, and what the producer has measured, if anything. `flushed` says how the
/// files were flushed, if they were.
fn print_rate(mib: u64, files: u64, took: Duration, sent: Option<&Sent>, flushed: &str, options: &Options) {
    let (bytes, seconds) = (mib * CHUNK_BYTES as u64, took.as_secs_f64());
    let mb_per_second = bytes as f64 / 1e6 / seconds;
    let p50_ms = sent.map(|sent| sent.latency.as_secs_f64() * 1000.0);
    match options.output {
        Form::Table => print(&format!(
            "{mb_per_second:.0} MB/s{} ({mib} MiB into {files} files in {seconds:.2} s, {})",
            p50_ms.map(|ms| format!(", p50 {ms:.1} ms")).unwrap_or_default(),
            if options.no_flush { "not flushed" } else { flushed },
        )),
        Form::Json => print(
            &serde_json::json!({
                "bytes": bytes,
                "seconds": seconds,
                "mb_per_second": mb_per_second,
                "p50_ms": p50_ms,
                "commits": sent.map_or(0, |sent| sent.commits),
                "files": files,
                "flush": !options.no_flush,
            })
            .to_string(),
        ),
    }
}

fn print(line: &str) {
    // An error means that nobody reads the result any more.
    let _ = writeln!(io::stdout(), "{line}");
}

/// A temporary folder. Dropping this value deletes the folder with its files.
struct Folder(PathBuf);

impl Folder {
    fn new(within: Option<&Path>) -> io::Result<Self> {
        let within = within.map_or_else(std::env::temp_dir, Path::to_path_buf);
        let path = within.join(format!("flowstone-bare-{}", std::process::id()));
        fs::create_dir(&path).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}; give another --dir", path.display()))
        })?;
        Ok(Self(path))
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Receives `chunks` blocks of data over loopback TCP, and appends them round-robin to new files in `folder`. `files`
/// is the number of files. Returns the time from the first received byte until the last append, including any flush,
/// has finished.
fn ingest(folder: &Path, chunks: u64, files: u64, flush: bool) -> Result<Duration, Failure> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let sender = thread::spawn(move || -> io::Result<()> {
        let mut socket = TcpStream::connect(address)?;
        let chunk: Vec<u8> = (0..CHUNK_BYTES).map(|at| (at % 251) as u8).collect();
        for _ in 0..chunks {
            socket.write_all(&chunk)?;
        }
        Ok(())
    });
    let files: Vec<File> = (0..files)
        .map(|number| File::options().write(true).create_new(true).open(folder.join(number.to_string())))
        .collect::<Result<_, _>>()?;
    let (mut socket, _) = listener.accept()?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut began = None;
    for number in 0..chunks {
        socket.read_exact(&mut chunk[..1])?;
        began.get_or_insert_with(Instant::now);
        socket.read_exact(&mut chunk[1..])?;
        let (round, file) = (number / files.len() as u64, number as usize % files.len());
        files[file].write_all_at(&chunk, round * CHUNK_BYTES as u64)?;
        if flush {
            files[file].sync_data()?;
        }
    }
    let took = began.map_or(Duration::ZERO, |began| began.elapsed());
    sender.join().map_err(|_| "the sending thread panicked")??;
    Ok(took)
}

/// Sends records with a value of `size` bytes, one after the other. Returns a histogram of the round-trip times in
/// nanoseconds.
fn pingpong(folder: &Path, round_trips: u64, size: usize, flush: bool) -> Result<Histogram<u64>, Failure> {
    let value: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.append(Timestamp::new(0), None, Some(&value), [])?;
    let batch = builder.build();

    let (appends, inbox) = mpsc::channel::<Append>();
    let file_bytes = (batch.len() as u64 * (round_trips + PINGPONG_WARM_UP)).min(PINGPONG_FILE_BYTES_MAX);
    let file = zeroed(&folder.join("log"), file_bytes)?;
    let writer = thread::spawn(move || write_appends(&file, file_bytes, flush, &inbox));

    let (bound, address) = mpsc::channel();
    let (stop, stopped) = oneshot::channel::<()>();
    let server = thread::spawn(move || -> Result<(), Failure> {
        one_thread()?.block_on(async move {
            let incoming = TcpIncoming::bind((Ipv4Addr::LOCALHOST, 0).into())?.with_nodelay(Some(true));
            bound.send(incoming.local_addr()?)?;
            Server::builder()
                .add_service(LogServer::new(Appender { appends }))
                .serve_with_incoming_shutdown(incoming, async {
                    let _ = stopped.await;
                })
                .await?;
            Ok(())
        })
    });
    let Ok(address) = address.recv() else {
        return Err(join(server).err().unwrap_or_else(|| "the server did not start".into()));
    };

    let latency = one_thread()?.block_on(async move {
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect().await?;
        let (requests, stream) = async_mpsc::channel(1);
        let mut answers = LogClient::new(channel).produce(ReceiverStream::new(stream)).await?.into_inner();
        let topic_id = Bytes::copy_from_slice(&TopicId::new(1).to_bytes());
        let mut latency = Histogram::<u64>::new(3)?;
        for request_id in 0..PINGPONG_WARM_UP + round_trips {
            let request = pb::ProduceRequest {
                request_id,
                topic_id: topic_id.clone(),
                partition: 0,
                acks: pb::Acks::Quorum.into(),
                batch: batch.clone(),
                ..Default::default()
            };
            let sent = Instant::now();
            requests.send(request).await?;
            let answer = answers.next().await.ok_or("the server ended the stream")??;
            let took = sent.elapsed();
            if answer.results.first().map(|result| result.request_id) != Some(request_id) {
                return Err("an answer to another request".into());
            }
            if request_id >= PINGPONG_WARM_UP {
                latency.record(took.as_nanos() as u64)?;
            }
        }
        Ok::<_, Failure>(latency)
    });
    // The server ends after its streams have ended, and the writing thread ends after the server has ended.
    let _ = stop.send(());
    join(server)?;
    writer.join().map_err(|_| "the writing thread panicked")??;
    latency
}

fn join(thread: thread::JoinHandle<Result<(), Failure>>) -> Result<(), Failure> {
    thread.join().map_err(|_| "a thread panicked")?
}

fn one_thread() -> io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Creates a zero-filled file, so that later writes need not allocate blocks or change the file's size.
fn zeroed(path: &Path, bytes: u64) -> io::Result<File> {
    let file = File::options().write(true).create_new(true).open(path)?;
    let zeros = vec![0; ZEROS_BYTES];
    let mut at = 0;
    while at < bytes {
        let part = (bytes - at).min(ZEROS_BYTES as u64);
        file.write_all_at(&zeros[..part as usize], at)?;
        at += part;
    }
    file.sync_all()?;
    Ok(file)
}

struct Append {
    request_id: u64,
    batch: Bytes,
    answer: async_mpsc::UnboundedSender<Result<pb::ProduceResponse, Status>>,
}

fn write_appends(file: &File, file_bytes: u64, flush: bool, inbox: &mpsc::Receiver<Append>) -> io::Result<()> {
    let (mut at, mut offset) = (0, Offset::ZERO);
    for append in inbox {
        let bytes = append.batch.len() as u64;
        if at + bytes > file_bytes {
            at = 0;
        }
        file.write_all_at(&append.batch, at)?;
        if flush {
            file.sync_data()?;
        }
        let result = pb::ProduceResult {
            request_id: append.request_id,
            base_offset: offset.get(),
            log_append_time: -1,
            original_timestamp: None,
            error: None,
            warning: String::new(),
        };
        // An error means that the client no longer waits for an answer.
        let _ = append.answer.send(Ok(pb::ProduceResponse { results: vec![result], ..Default::default() }));
        at += bytes;
        offset = offset.next();
    }
    Ok(())
}

struct Appender {
    appends: mpsc::Sender<Append>,
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn not_here<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("only Produce is served here"))
}

#[tonic::async_trait]
impl Log for Appender {
    type ProduceStream = UnboundedReceiverStream<Result<pb::ProduceResponse, Status>>;
    type FetchStream = Answers<pb::FetchResponse>;
    type WatchMetadataStream = Answers<pb::MetadataUpdate>;

    async fn produce(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let mut requests = request.into_inner();
        let appends = self.appends.clone();
        let (answer, answers) = async_mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(Ok(request)) = requests.next().await {
                let append = Append { request_id: request.request_id, batch: request.batch, answer: answer.clone() };
                if appends.send(append).is_err() {
                    break;
                }
            }
        });
        Ok(Response::new(UnboundedReceiverStream::new(answers)))
    }

    async fn fetch(
        &self,
        _request: Request<Streaming<pb::FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        not_here()
    }

    async fn metadata(&self, _request: Request<pb::MetadataRequest>) -> Result<Response<pb::MetadataResponse>, Status> {
        not_here()
    }

    async fn watch_metadata(
        &self,
        _request: Request<pb::WatchMetadataRequest>,
    ) -> Result<Response<Self::WatchMetadataStream>, Status> {
        not_here()
    }

    async fn list_offsets(
        &self,
        _request: Request<pb::ListOffsetsRequest>,
    ) -> Result<Response<pb::ListOffsetsResponse>, Status> {
        not_here()
    }

    async fn init_producer(
        &self,
        _request: Request<pb::InitProducerRequest>,
    ) -> Result<Response<pb::InitProducerResponse>, Status> {
        not_here()
    }
}
