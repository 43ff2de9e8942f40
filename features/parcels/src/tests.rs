//! Tests of a sender together with its loaders. The test plays the bucket, the network and the clock.

mod gathering;
mod lines;
mod loading;
mod model;
mod outages;
mod releasing;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::{BrokerId, TopicId};

use crate::{Answer, Effect, Load, Loader, Offer, ParcelId, Reason, Sender, Settings, Ticket};

const TOPIC: TopicId = TopicId::new(1);
const A: BrokerId = BrokerId::new(2);
const B: BrokerId = BrokerId::new(3);
const C: BrokerId = BrokerId::new(4);
/// Size of a batch that pays for a parcel alone.
const LARGE: usize = 2_000;

/// The default times, with about one byte in place of each KiB of the prices.
fn settings() -> Settings {
    Settings { parcel_bytes_max: 8_192, put_bytes: 224, get_bytes: 16, ..Settings::default() }
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn fill(random: &mut Random, bytes: &mut [u8]) {
    bytes.chunks_mut(8).for_each(|chunk| chunk.copy_from_slice(&random.bits().to_le_bytes()[..chunk.len()]));
}

/// Loads from `file` as a broker does.
fn load_from(loader: &mut Loader, load: Load, file: &[u8], now: Instant) -> Answer {
    let load = Load::from_bytes(&load.to_bytes()).expect("a sender's call is valid");
    let opened = loader.begin(load).and_then(|loading| {
        let get = |range: std::ops::Range<u64>| file.get(range.start as usize..range.end as usize);
        let parts: Option<Vec<_>> =
            loading.ranges().into_iter().map(|it| get(it).map(Bytes::copy_from_slice)).collect();
        loading.open(&parts.ok_or(Answer::Failed)?)
    });
    opened.map(|opened| loader.keep(opened, now)).err().unwrap_or(Answer::Loaded)
}

/// A sender and three loaders. Puts and loads hang until the test ends them.
struct Scene {
    now: Instant,
    random: Random,
    sender: Sender,
    loaders: BTreeMap<BrokerId, Loader>,
    puts: Vec<(ParcelId, Bytes)>,
    probes: usize,
    bucket: BTreeMap<ParcelId, Vec<u8>>,
    loads: Vec<(BrokerId, Load)>,
    released: BTreeMap<Ticket, Option<Reason>>,
}

impl Scene {
    fn quiet(settings: Settings) -> Self {
        Self {
            now: Instant::now(),
            random: Random::default(),
            sender: Sender::new(settings),
            loaders: [A, B, C].map(|id| (id, Loader::new(&settings))).into(),
            puts: Vec::new(),
            probes: 0,
            bucket: BTreeMap::new(),
            loads: Vec::new(),
            released: BTreeMap::new(),
        }
    }

    /// Returns a scene whose next batch opens a parcel.
    fn busy(settings: Settings) -> Self {
        let mut scene = Self::quiet(settings);
        assert_eq!(scene.offer(LARGE, &[A, B]), Err(Reason::Quiet));
        scene.pass(250);
        scene
    }

    fn batch(&mut self, bytes: usize) -> Bytes {
        let mut batch = vec![0; bytes];
        fill(&mut self.random, &mut batch);
        batch.into()
    }

    fn offer_batch(&mut self, batch: &Bytes, loaders: &[BrokerId]) -> Result<Ticket, Reason> {
        self.offer_as(Offer { topic: TOPIC, batch, loaders, latest: None })
    }

    fn offer_as(&mut self, offer: Offer<'_>) -> Result<Ticket, Reason> {
        let result = self.sender.offer(offer, self.now);
        self.pass(0);
        result
    }

    fn offer(&mut self, bytes: usize, loaders: &[BrokerId]) -> Result<Ticket, Reason> {
        let batch = self.batch(bytes);
        self.offer_batch(&batch, loaders)
    }

    /// Offers a large batch, and waits until its put begins.
    fn begin_parcel(&mut self, loaders: &[BrokerId]) -> (Bytes, Ticket) {
        let batch = self.batch(LARGE);
        let ticket = self.offer_batch(&batch, loaders).expect("the broker gathers");
        self.pass(250);
        (batch, ticket)
    }

    /// Lets time pass. It polls only when the sender says so.
    fn pass(&mut self, millis: u64) {
        let end = self.now + ms(millis);
        while let Some(due) = self.sender.due().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            for effect in self.sender.poll(self.now, &mut |bytes| fill(&mut self.random, bytes)) {
                self.perform(effect);
            }
            assert!(self.sender.due().is_none_or(|due| due > self.now), "the owner would spin");
        }
        self.now = end;
        for loader in self.loaders.values_mut().filter(|loader| loader.due().is_some_and(|due| due <= end)) {
            loader.expire(end);
        }
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Put { parcel, .. } => {
                self.probes += usize::from(parcel.is_probe());
                self.puts.push((parcel.id(), parcel.seal()));
            }
            Effect::Load { loader, load, .. } => self.loads.push((loader, load)),
            Effect::Release(it) => assert_eq!(self.released.insert(it.ticket, it.direct), None, "released twice"),
            Effect::Delete(id) => drop(self.bucket.remove(&id)),
        }
    }

    /// Ends all puts. The bucket gets the files even if the puts fail.
    fn end_puts(&mut self, is_stored: bool) {
        for (id, file) in std::mem::take(&mut self.puts) {
            self.bucket.insert(id, file.to_vec());
            self.sender.put_ended(id, is_stored, self.now);
        }
        self.pass(0);
    }

    /// Runs all loads of one loader.
    fn load(&mut self, loader: BrokerId) {
        for (_, load) in self.loads.extract_if(.., |(to, _)| *to == loader).collect::<Vec<_>>() {
            let (id, memory) = (load.parcel(), self.loaders.get_mut(&loader).expect("a loader"));
            let answer = load_from(memory, load, self.bucket.get(&id).map_or(&[], Vec::as_slice), self.now);
            self.sender.answered(id, loader, answer, self.now);
        }
        self.pass(0);
    }

    /// Answers all loads of one loader without running them.
    fn refuse(&mut self, loader: BrokerId, answer: Answer) {
        for (_, load) in self.loads.extract_if(.., |(to, _)| *to == loader) {
            self.sender.answered(load.parcel(), loader, answer, self.now);
        }
        self.pass(0);
    }

    /// Lets all puts and loads succeed.
    fn deliver(&mut self) {
        self.end_puts(true);
        [A, B, C].into_iter().for_each(|loader| self.load(loader));
    }

    /// Returns what a loader makes of the batch's reference, or `None` if the link would send the bytes.
    fn send(&mut self, to: BrokerId, batch: &Bytes) -> Option<Bytes> {
        let reference = self.sender.reference(to, batch)?;
        Some(self.loaders.get_mut(&to).expect("a loader").resolve(&reference).expect("the loader has the batch"))
    }

    fn waits(&self, ticket: Ticket) -> bool {
        !self.released.contains_key(&ticket)
    }
}
