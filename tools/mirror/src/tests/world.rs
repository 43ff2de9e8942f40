//! Runs copiers between the two models, over links with a delay, a bandwidth and faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode, Offset, pb};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::destination::{Copy, Destination};
use super::source::{Log, Source, error};
use crate::source::{Bound, ErrorKind, Groups};
use crate::{
    Answer, Copier, Differences, Effect, Job, LinkId, Mode, Note, Outcome, Request, RequestId, Settings, Start,
};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const STEP: Duration = Duration::from_millis(5);
/// The destination's clock at the beginning.
const CLOCK_MS: i64 = 1_800_000_000_000;

/// The link to one of the clusters.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Wire {
    pub(super) one_way: Duration,
    /// 0 for no limit.
    pub(super) bytes_per_second: u32,
    /// Share of the requests that fail, before or after they have had their effect.
    pub(super) failures: f64,
    free_at: Duration,
}

impl Wire {
    /// Returns when a message arrives that is sent now.
    fn carry(&mut self, now: Duration, bytes: usize) -> Duration {
        let takes = (SECOND * bytes as u32).checked_div(self.bytes_per_second).unwrap_or_default();
        self.free_at = self.free_at.max(now) + takes;
        self.free_at + self.one_way
    }
}

enum Message {
    /// With the moment at which it was sent.
    Request(Duration, Request),
    Answer(Answer),
}

pub(super) struct World {
    pub(super) now: Duration,
    pub(super) rng: StdRng,
    pub(super) job: Job,
    pub(super) settings: Settings,
    pub(super) source: Source,
    pub(super) destination: Destination,
    pub(super) to_source: Wire,
    pub(super) to_destination: Wire,
    pub(super) copiers: BTreeMap<usize, Copier>,
    pub(super) notes: Vec<String>,
    /// Bytes of all appends so far, and the most that were on their way at once.
    pub(super) sent_bytes: usize,
    pub(super) queued_bytes_max: usize,
    /// A larger append times out.
    pub(super) append_bytes_max: usize,
    /// Fetches get no answer until this moment, and then their connections fail.
    pub(super) break_links_at: Option<Duration>,
    /// Why schemas cannot be imported, and the number of imports so far.
    pub(super) registry: (Option<&'static str>, usize),
    /// Number of times that the source has listed its topics with their settings.
    pub(super) looks: usize,
    started: usize,
    links: BTreeSet<(usize, LinkId)>,
    /// By their arrival, with the copier that they belong to.
    messages: BTreeMap<(Duration, usize, RequestId), Message>,
}

impl World {
    /// Creates a source with the topic `t`, and no copier.
    pub(super) fn new(partitions: usize) -> Self {
        let job = Job {
            name: "m".to_owned(),
            prefix: String::new(),
            wants_topic: Arc::new(|_| true),
            has_groups: true,
            has_registry: false,
            everything: false,
            topic_settings: BTreeMap::new(),
            bytes_per_second: None,
            start: Start::Earliest,
        };
        let mut world = Self {
            now: Duration::ZERO,
            rng: StdRng::seed_from_u64(0),
            job,
            settings: Settings::default(),
            source: Source::default(),
            destination: Destination { batch_bytes_max: 1 << 20, ..Default::default() },
            to_source: Wire::default(),
            to_destination: Wire::default(),
            copiers: BTreeMap::new(),
            notes: Vec::new(),
            sent_bytes: 0,
            queued_bytes_max: 0,
            append_bytes_max: usize::MAX,
            break_links_at: None,
            registry: (None, 0),
            looks: 0,
            started: 0,
            links: BTreeSet::new(),
            messages: BTreeMap::new(),
        };
        world.source.cluster = "far".to_owned();
        world.source.create("t", partitions);
        world
    }

    pub(super) fn start(&mut self, mode: Mode) -> usize {
        self.started += 1;
        self.copiers.insert(self.started, Copier::new(self.job.clone(), self.settings.clone(), mode));
        self.started
    }

    /// Replaces all copiers by a new one. Their requests still arrive.
    pub(super) fn restart(&mut self) {
        self.copiers.clear();
        self.start(Mode::Run);
    }

    /// Runs a copier until its work ends.
    pub(super) fn finish(&mut self, mode: Mode) -> Outcome {
        let copier = self.start(mode);
        self.until("an outcome", |world| world.copiers[&copier].outcome().is_some());
        self.copiers.remove(&copier).unwrap().outcome().unwrap().clone()
    }

    /// Returns partition 0 of `t` at the source.
    pub(super) fn log(&mut self) -> &mut Log {
        &mut self.source.topic("t").logs[0]
    }

    /// Returns the mirror of partition 0 of `t`.
    pub(super) fn copy(&self) -> &Copy {
        &self.destination.topics["t"].partitions[0]
    }

    pub(super) fn clock_ms(&self) -> i64 {
        CLOCK_MS + self.now.as_millis() as i64
    }

    pub(super) fn has_noted(&self, part: &str) -> bool {
        self.notes.iter().any(|note| note.contains(part))
    }

    /// Waits until all mirror topics have a recovery point later than now.
    pub(super) fn sync(&mut self) {
        let since = self.clock_ms();
        self.until("a round", |world| {
            let topics = &world.destination.topics;
            !topics.is_empty() && topics.values().all(|topic| topic.synced_at_ms > since)
        });
    }

    /// Waits until partition 0 of `t` is reported as stopped, and returns why.
    pub(super) fn stopped(&mut self) -> String {
        self.until("a stop", |world| {
            world.destination.topics.contains_key("t") && !world.copy().reported.stopped.is_empty()
        });
        self.copy().reported.stopped.clone()
    }

    #[track_caller]
    pub(super) fn until(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        let limit = self.now + SECOND * 120;
        while !holds(self) {
            assert!(self.now < limit, "no {what}: {:#?}\n{:?}", self.notes, self.copiers);
            self.step();
        }
    }

    pub(super) fn pass(&mut self, time: Duration) {
        (0..time.as_millis() / STEP.as_millis()).for_each(|_| self.step());
    }

    pub(super) fn step(&mut self) {
        self.now += STEP;
        self.copiers.keys().copied().collect::<Vec<_>>().into_iter().for_each(|copier| self.poll(copier));
        while let Some(first) = self.messages.first_entry().filter(|first| first.key().0 <= self.now) {
            let ((_, copier, id), message) = first.remove_entry();
            match (message, self.copiers.get_mut(&copier)) {
                (Message::Request(sent, request), _) => self.serve(copier, id, sent, request),
                (Message::Answer(answer), Some(asker)) => {
                    asker.answered(self.now, id, answer);
                    self.poll(copier);
                }
                (Message::Answer(_), None) => {}
            }
        }
        let queued =
            self.messages.values().map(|it| if let Message::Request(_, request) = it { bytes_of(request) } else { 0 });
        self.queued_bytes_max = self.queued_bytes_max.max(queued.sum());
    }

    fn poll(&mut self, copier: usize) {
        for effect in self.copiers.get_mut(&copier).unwrap().poll(self.now) {
            match effect {
                Effect::Ask(id, request) => {
                    self.sent_bytes += bytes_of(&request);
                    let arrives = match is_for_source(&request) {
                        true => self.now + self.to_source.one_way,
                        false => self.to_destination.carry(self.now, bytes_of(&request)),
                    };
                    self.messages.insert((arrives, copier, id), Message::Request(self.now, request));
                }
                Effect::Close(link) => drop(self.links.remove(&(copier, link))),
                Effect::Note(Note::Progress(text) | Note::Problem(text)) => self.notes.push(text),
            }
        }
    }

    fn serve(&mut self, copier: usize, id: RequestId, sent: Duration, request: Request) {
        let is_source = is_for_source(&request);
        let wire = if is_source { self.to_source } else { self.to_destination };
        let (mut fails, clock_ms) = (self.rng.random_bool(wire.failures), self.clock_ms());
        if let (Request::Fetch { .. }, Some(at)) = (&request, self.break_links_at.filter(|at| sent < *at)) {
            if self.now < at {
                self.messages.insert((at, copier, id), Message::Request(sent, request));
                return;
            }
            fails = true;
        }
        let answer = match &request {
            Request::Check { link, .. } | Request::Fetch { link, .. } if fails => {
                self.links.remove(&(copier, *link));
                failure(&request)
            }
            _ if bytes_of(&request) > self.append_bytes_max => failure(&request),
            _ if fails => {
                if !is_source && wire.failures < 1.0 && self.rng.random() {
                    self.destination.answer(request.clone(), clock_ms);
                }
                failure(&request)
            }
            _ if is_source => self.read(copier, &request),
            _ => self.destination.answer(request.clone(), clock_ms),
        };
        let mut bytes = 0;
        if let (Request::Fetch { wait, .. }, Answer::Fetched(Ok(results))) = (&request, &answer) {
            bytes = results.iter().flatten().map(|fetched| fetched.records.len()).sum();
            if bytes == 0 && results.iter().all(Result::is_ok) && self.now < sent + wire.one_way + *wait {
                self.messages.insert((self.now + STEP, copier, id), Message::Request(sent, request));
                return;
            }
        }
        let arrives = if bytes > 0 { self.to_source.carry(self.now, bytes) } else { self.now + wire.one_way };
        self.messages.insert((arrives, copier, id), Message::Answer(answer));
    }

    fn read(&mut self, copier: usize, request: &Request) -> Answer {
        let source = &self.source;
        match request {
            Request::Topics { .. } if source.is_too_old => Answer::Topics(Err(error(ErrorKind::Unsupported))),
            Request::Topics { with_settings } => {
                self.looks += usize::from(*with_settings);
                Answer::Topics(Ok(source.list()))
            }
            Request::Compare(_) => Answer::Compared(source.differences.clone()),
            Request::Schemas => {
                self.registry.1 += 1;
                let problems = Vec::from_iter(self.registry.0.map(str::to_owned));
                Answer::Imported { is_complete: problems.is_empty(), problems }
            }
            Request::Groups { .. } => Answer::Groups(Ok(Groups { read: source.groups(), unread: Vec::new() })),
            Request::Offsets { partitions, bound } => {
                let offset = |log: &Log| Offset::new(if *bound == Bound::End { log.end } else { log.stable() });
                Answer::Offsets(partitions.iter().map(|partition| source.log(partition).map(offset)).collect())
            }
            Request::Check { link, partitions, .. } => {
                self.links.insert((copier, *link));
                Answer::Checked(Ok(partitions.iter().map(|(it, epoch)| Ok(source.log(it)?.check(*epoch))).collect()))
            }
            Request::Fetch { link, partitions, bytes_max, .. } => {
                assert!(self.links.contains(&(copier, *link)), "a fetch without a check on its connection");
                let mut bytes = 0;
                let results = partitions.iter().map(|(partition, offset)| {
                    let fetched =
                        source.log(partition)?.fetch(offset.get(), bytes_max.saturating_sub(bytes), bytes == 0)?;
                    bytes += fetched.records.len();
                    Ok(fetched)
                });
                Answer::Fetched(Ok(results.collect()))
            }
            other => panic!("{other:?}"),
        }
    }
}

fn bytes_of(request: &Request) -> usize {
    if let Request::Append { request, .. } = request { request.batches.len() } else { 0 }
}

fn is_for_source(request: &Request) -> bool {
    use Request::{Check, Compare, Fetch, Groups, Offsets, Schemas, Topics};
    matches!(
        request,
        Schemas | Compare(_) | Topics { .. } | Groups { .. } | Offsets { .. } | Check { .. } | Fetch { .. }
    )
}

fn failure(request: &Request) -> Answer {
    let (far, near) = (error(ErrorKind::Unreachable), Error::new(ErrorCode::TimedOut, "the link is cut"));
    match request {
        Request::Topics { .. } => Answer::Topics(Err(far)),
        Request::Groups { .. } => Answer::Groups(Err(far)),
        Request::Offsets { partitions, .. } => Answer::Offsets(vec![Err(far); partitions.len()]),
        Request::Check { .. } => Answer::Checked(Err(far)),
        Request::Fetch { .. } => Answer::Fetched(Err(far)),
        Request::Schemas => Answer::Imported { is_complete: false, problems: vec![far.message] },
        Request::Compare(_) => Answer::Compared(Differences { unknown: vec![far.message], ..Default::default() }),
        Request::Mirror => Answer::Mirror(Err(near)),
        Request::Read { .. } => Answer::Read(Err(near)),
        Request::Append { .. } => {
            Answer::Appended(pb::AppendCopiedResult { error: Some(near.to_detail()), ..Default::default() })
        }
        Request::CopyOffsets(_) => Answer::OffsetsCopied(Err(near)),
        Request::Report(_) => Answer::Reported(Err(near)),
        _ => Answer::Done(Err(near)),
    }
}
