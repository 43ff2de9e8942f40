//! `flowstone debug segment`: shows the batches of a segment file, or of an archive's object, without a broker.

use crate::command_line::args::Common;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Row, Shown};
use crate::values::moment;
use flowstone_broker::archive::inspect::{ObjectBatch, inspect};
use flowstone_broker::storage::disk::{Disk, RealDisk};
use flowstone_broker::storage::inspect::{InspectedBatch, InspectedEnd, SegmentInspector};
use serde::Serialize;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

/// Maximum size of a file that is read as an object. An object has at most 64 MiB, or one larger batch.
const OBJECT_BYTES_MAX: u64 = 512 << 20;

#[derive(Serialize)]
struct Segment {
    file: String,
    batches: Vec<Batch>,
    /// Byte position in the segment file at which the last batch ends.
    end_position: u64,
    /// Number of zero bytes after the last batch. This space is preallocated.
    zeros: u64,
    /// Description of the corrupt data that follows the last valid batch. `None` if nothing but zeros follows.
    fault: Option<String>,
    /// What the index of an object says. `None` for a segment, and if the index is damaged.
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<Object>,
}

#[derive(Serialize)]
struct Object {
    topic_id: String,
    partition: i32,
    first_offset: i64,
    end_offset: i64,
    blocks: usize,
}

#[derive(Serialize)]
struct Batch {
    /// Position of the batch in the file, in bytes.
    position: u64,
    bytes: u64,
    /// Raft index of the batch; `None` in an object.
    index: Option<u64>,
    base_offset: i64,
    last_offset: i64,
    leader_epoch: i32,
    records: i32,
    /// Whether this is a control batch, written by the broker rather than by a producer.
    control: bool,
    /// Kind of the batch: `data`, or the type of a control batch.
    kind: String,
    compression: String,
    /// Timestamp of the first record, in milliseconds since 1970.
    base_timestamp: i64,
    max_timestamp: i64,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    crc: u32,
}

impl Batch {
    fn of_segment(&InspectedBatch { position, index, header, control }: &InspectedBatch) -> Batch {
        Batch { index: Some(index.get()), ..Batch::new(&ObjectBatch { position, header, control }) }
    }

    fn new(batch: &ObjectBatch) -> Batch {
        let header = &batch.header;
        let control = header.attributes.is_control();
        Batch {
            position: batch.position,
            bytes: header.total_bytes() as u64,
            index: None,
            base_offset: header.base_offset.get(),
            last_offset: header.last_offset().get(),
            leader_epoch: header.leader_epoch.get(),
            records: header.record_count,
            control,
            kind: match batch.control {
                Some(kind) => format!("{kind:?}"),
                None if control => "control".to_owned(),
                None => "data".to_owned(),
            },
            compression: header
                .attributes
                .compression()
                .map_or_else(|_| "unknown".to_owned(), |codec| codec.to_string()),
            base_timestamp: header.base_timestamp.get(),
            max_timestamp: header.max_timestamp.get(),
            producer_id: header.producer_id.get(),
            producer_epoch: header.producer_epoch.get(),
            base_sequence: header.base_sequence.get(),
            crc: header.crc,
        }
    }
}

impl Row for Batch {
    const HEADINGS: &'static [&'static str] = &[
        "POSITION",
        "BYTES",
        "INDEX",
        "OFFSETS",
        "EPOCH",
        "RECORDS",
        "KIND",
        "CODEC",
        "MAX-TIMESTAMP",
        "PRODUCER",
        "SEQUENCE",
        "CRC",
    ];
    const NARROW: usize = 9;

    fn cells(&self) -> Vec<String> {
        let time = if self.max_timestamp < 0 { "-".to_owned() } else { moment::rfc3339(self.max_timestamp) };
        let producer =
            if self.producer_id < 0 { "-".to_owned() } else { format!("{}/{}", self.producer_id, self.producer_epoch) };
        vec![
            self.position.to_string(),
            self.bytes.to_string(),
            self.index.map_or_else(|| "-".to_owned(), |index| index.to_string()),
            // Some control batches use no offset.
            if self.last_offset < self.base_offset {
                "-".to_owned()
            } else {
                format!("{}..={}", self.base_offset, self.last_offset)
            },
            self.leader_epoch.to_string(),
            self.records.to_string(),
            self.kind.clone(),
            self.compression.clone(),
            time,
            producer,
            self.base_sequence.to_string(),
            format!("{:08x}", self.crc),
        ]
    }

    fn name(&self) -> String {
        self.position.to_string()
    }
}

impl Shown for Segment {
    fn table(&self, wide: bool) -> String {
        let records: i64 =
            self.batches.iter().filter(|batch| !batch.control).map(|batch| i64::from(batch.records)).sum();
        let mut pairs = vec![("batches", self.batches.len().to_string()), ("records", records.to_string())];
        pairs.push(match &self.object {
            Some(Object { topic_id, partition, first_offset, end_offset, blocks }) => (
                "object",
                format!(
                    "topic {topic_id}, partition {partition}, offsets {first_offset}..{end_offset}, blocks: {blocks}"
                ),
            ),
            None => ("end", format!("{}, zeros behind it: {}", self.end_position, self.zeros)),
        });
        format!("{}\n{}", output::table_of(&self.batches, wide), output::pairs(pairs))
    }

    fn name(&self) -> String {
        self.file.clone()
    }
}

pub(crate) fn run(file: &Path, common: &Common) -> Outcome {
    let segment = read(file).map_err(|error| Failure::failed(format!("cannot read {}: {error}", file.display())))?;
    output::print(common.output, &segment)?;
    match segment.fault {
        None => Ok(()),
        Some(fault) => Err(Failure::failed(format!(
            "{}: at byte {}: {fault}; the data before it are intact",
            segment.file, segment.end_position
        ))),
    }
}

fn read(file: &Path) -> io::Result<Segment> {
    if file.extension().is_some_and(|extension| extension == "log") { read_segment(file) } else { read_object(file) }
}

fn read_object(file: &Path) -> io::Result<Segment> {
    let neither = || io::Error::other("it is neither an object nor a segment file, whose name ends with .log");
    let opened = std::fs::File::open(file)?;
    if opened.metadata()?.len() > OBJECT_BYTES_MAX {
        return Err(neither());
    }
    let mut bytes = Vec::new();
    opened.take(OBJECT_BYTES_MAX).read_to_end(&mut bytes)?;
    let found = inspect(&bytes);
    if found.index.is_err() && found.batches.is_empty() {
        return Err(neither());
    }
    let object = found.index.ok().map(|index| Object {
        topic_id: index.tp.topic.to_string(),
        partition: index.tp.partition.get(),
        first_offset: index.offsets(0).start.get(),
        end_offset: index.end.get(),
        blocks: index.blocks.len(),
    });
    let batches = found.batches.iter().map(Batch::new).collect();
    Ok(Segment {
        file: file.display().to_string(),
        batches,
        end_position: found.end,
        zeros: 0,
        fault: found.fault,
        object,
    })
}

fn read_segment(file: &Path) -> io::Result<Segment> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(1));
    let mut inspector = SegmentInspector::open(&disk, file)?;
    let mut batches = Vec::new();
    for batch in inspector.by_ref() {
        batches.push(Batch::of_segment(&batch?));
    }
    let (end_position, zeros, fault) = match inspector.end() {
        Some(InspectedEnd::Bad { position, detail }) => (*position, 0, Some(detail.clone())),
        Some(InspectedEnd::Clean { position, zeros }) => (*position, *zeros, None),
        None => (0, 0, None),
    };
    Ok(Segment { file: file.display().to_string(), batches, end_position, zeros, fault, object: None })
}
