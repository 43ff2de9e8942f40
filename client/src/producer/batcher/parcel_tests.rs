//! A producer with the default settings, against a model of brokers that gather parcels.

use super::*;

const STEP: Duration = Duration::from_millis(1);
const GATHER: Duration = Duration::from_millis(250);
/// Time for the put and the get of a parcel.
const BUCKET: Duration = Duration::from_millis(210);
/// Round trip of a batch that goes directly.
const DIRECT: Duration = Duration::from_millis(3);
/// Bytes that one interval must bring, so that a parcel with two gets pays.
const PAYS_FROM: usize = 256 << 10;
const BROKERS: usize = 3;
const RECORD_BYTES: usize = 5_000;
const BUFFER_BYTES: usize = 64 << 20;

#[derive(Clone, Default)]
struct Broker {
    /// Bytes of the present interval.
    bytes: usize,
    gathers: bool,
}

struct World {
    start: Instant,
    now: Instant,
    partitions: Vec<PartitionBatches>,
    brokers: Vec<Broker>,
    is_bucket_away: bool,
    /// For each partition: when each request will be answered, and its id.
    in_flight: Vec<VecDeque<(Instant, u64)>>,
    /// For each partition: when each record without an answer was added.
    waiting: Vec<VecDeque<Instant>>,
    requests: u64,
    records: usize,
}

#[derive(Debug)]
struct Measured {
    megabytes_per_second: f64,
    median_ms: u128,
    p99_ms: u128,
    /// Share of the sent bytes that went into parcels.
    gathered: f64,
}

fn partition(uses_parcels: bool) -> PartitionBatches {
    let settings = BatchSettings {
        batch_bytes: crate::producer::BATCH_BYTES,
        linger: crate::producer::LINGER,
        compression: Compression::None,
        compression_level: None,
        delivery_timeout: Duration::from_secs(120),
        in_flight_max: crate::producer::IN_FLIGHT_MAX,
        idempotent: true,
        answered: true,
        transactional: false,
    };
    let mut batches = PartitionBatches::new(Arc::new(settings), "t".into(), 0, SendNow::new(|| ()), None);
    batches.set_uses_parcels(uses_parcels);
    batches
}

fn add_record(batches: &mut PartitionBatches, now: Instant) {
    let record = Record::to("t").value(&[0; RECORD_BYTES][..]);
    batches.append(&record, 1000, Route::Queued, &mut 0, || now, |_| true).unwrap().unwrap();
}

impl World {
    fn new(partitions: usize, uses_parcels: bool) -> Self {
        let now = Instant::now();
        Self {
            start: now,
            now,
            partitions: (0..partitions).map(|_| partition(uses_parcels)).collect(),
            brokers: vec![Broker::default(); BROKERS],
            is_bucket_away: false,
            in_flight: vec![VecDeque::new(); partitions],
            waiting: vec![VecDeque::new(); partitions],
            requests: 0,
            records: 0,
        }
    }

    /// Offers this rate for three seconds, and measures over three more. The partitions get records in turn, as with keys.
    fn measure(&mut self, megabytes_per_second: f64) -> Measured {
        self.run(megabytes_per_second);
        self.run(megabytes_per_second)
    }

    fn run(&mut self, megabytes_per_second: f64) -> Measured {
        let time = Duration::from_secs(3);
        let (until, mut owed, mut latencies, mut sent, mut gathered) = (self.now + time, 0.0, Vec::new(), 0, 0);
        while self.now < until {
            let into_interval =
                Duration::from_millis(((self.now - self.start).as_millis() % GATHER.as_millis()) as u64);
            for broker in self.brokers.iter_mut().filter(|_| into_interval.is_zero()) {
                *broker = Broker { bytes: 0, gathers: broker.bytes >= PAYS_FROM && !self.is_bucket_away };
            }
            owed += megabytes_per_second * 1e6 * STEP.as_secs_f64();
            while owed >= RECORD_BYTES as f64 {
                owed -= RECORD_BYTES as f64;
                self.offer();
            }
            for index in 0..self.partitions.len() {
                self.answer(index, &mut latencies);
                let gathers = self.brokers[index % BROKERS].gathers;
                let bytes = self.send(index, if gathers { GATHER - into_interval + BUCKET } else { DIRECT });
                self.brokers[index % BROKERS].bytes += bytes;
                sent += bytes;
                gathered += if gathers { bytes } else { 0 };
            }
            self.now += STEP;
        }
        latencies.sort();
        Measured {
            megabytes_per_second: (latencies.len() * RECORD_BYTES) as f64 / 1e6 / time.as_secs_f64(),
            median_ms: latencies[latencies.len() / 2].as_millis(),
            p99_ms: latencies[latencies.len() * 99 / 100].as_millis(),
            gathered: gathered as f64 / sent as f64,
        }
    }

    fn offer(&mut self) {
        if self.waiting.iter().map(VecDeque::len).sum::<usize>() * RECORD_BYTES < BUFFER_BYTES {
            let index = self.records % self.partitions.len();
            self.records += 1;
            add_record(&mut self.partitions[index], self.now);
            self.waiting[index].push_back(self.now);
        }
    }

    fn answer(&mut self, index: usize, latencies: &mut Vec<Duration>) {
        let now = self.now;
        while let Some((_, request)) = self.in_flight[index].pop_front_if(|(at, _)| *at <= now) {
            for (batch, _) in self.partitions[index].answered(request, Ok((0, None)), now, 0.0) {
                latencies.extend(self.waiting[index].drain(..batch.records as usize).map(|added| now - added));
            }
        }
    }

    /// Sends the batches that are due, and returns their size.
    fn send(&mut self, index: usize, round_trip: Duration) -> usize {
        let (batches, mut sent) = (&mut self.partitions[index], 0);
        loop {
            match batches.next(self.now) {
                Next::Build(unbuilt) => assert!(batches.built(unbuilt.build()).is_empty()),
                Next::Send { number, bytes } => {
                    self.requests += 1;
                    batches.sent(number, self.requests);
                    self.in_flight[index].push_back((self.now + round_trip, self.requests));
                    sent += bytes.len();
                }
                Next::Idle | Next::At(_) | Next::NewProducerId => return sent,
            }
        }
    }
}

#[test]
fn steady_load_goes_into_parcels_and_waits_little_longer_than_they_take() {
    for (partitions, rate) in [(1, 5.0), (3, 10.0), (12, 10.0), (12, 40.0)] {
        let found = World::new(partitions, true).measure(rate);
        assert!(found.megabytes_per_second > 0.99 * rate && found.gathered > 0.99, "{partitions}: {found:?}");
        assert!(found.median_ms <= 400 && found.p99_ms <= 570, "{partitions}: {found:?}");
    }
}

#[test]
fn one_partition_takes_more_than_ten_megabytes_a_second() {
    let found = World::new(1, true).measure(15.0);
    assert!(found.megabytes_per_second > 14.0 && found.gathered > 0.99, "{found:?}");
}

#[test]
fn batches_without_spacing_miss_parcels_or_wait_longer() {
    let [with, without] = [true, false].map(|is_spaced| World::new(12, is_spaced).measure(10.0));
    assert!(without.gathered < 0.9 || without.median_ms > with.median_ms + 50, "{with:?}, {without:?}");
}

#[test]
fn quiet_topic_keeps_its_usual_latency() {
    let [with, without] = [true, false].map(|is_spaced| World::new(3, is_spaced).measure(0.1));
    assert_eq!((with.gathered, with.p99_ms), (0.0, without.p99_ms));
}

#[test]
fn usual_latency_returns_while_the_bucket_is_away_and_parcels_after_that() {
    let mut world = World::new(12, true);
    world.run(10.0);
    world.is_bucket_away = true;
    let found = world.measure(10.0);
    assert!(found.p99_ms <= 10, "{found:?}");
    world.is_bucket_away = false;
    let found = world.measure(10.0);
    assert!(found.gathered > 0.99 && found.p99_ms <= 570, "{found:?}");
}

#[tokio::test]
async fn only_batches_without_parcels_enter_the_window() {
    let pacer = Arc::new(Pacer::new(tokio::runtime::Handle::current(), false));
    let mut batches = partition(true).paced_by(Some(pacer.clone()));
    for uses_parcels in [true, false] {
        batches.set_uses_parcels(uses_parcels);
        (0..1_000).for_each(|_| add_record(&mut batches, Instant::now()));
        assert_eq!(pacer.must_wait(), !uses_parcels);
    }
}
