//! Model of brokers that form a cluster. All have the same seed list, and each has its own [`Discovery`]. The network
//! delays, repeats and loses messages. Brokers are killed and restart with their durable state, and one of them loses
//! its disk. The brokers must always form a single cluster.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::cluster::join::ANSWER_MAX;

const SEEDS: u64 = 500;
/// Simulated time at which faults stop: from then on, no broker is killed and no message is lost.
const CALM: Duration = Duration::from_secs(6);
/// Time by which all brokers must have joined one cluster.
const END: Duration = Duration::from_secs(30);

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// Index of a broker in the seed list.
type SeedIndex = usize;

struct Broker {
    directory: DirectoryId,
    /// Bootstrap record in the data directory. It survives the process, but not the loss of the disk.
    persisted: Option<BootstrapRecord>,
    process: Option<Process>,
}

struct Process {
    incarnation: u64,
    state: State,
}

enum State {
    Looking(Discovery),
    /// The broker knows its cluster and is writing the bootstrap record to its disk.
    Persisting(BootstrapRecord),
    Member,
}

enum Event {
    Start(SeedIndex),
    Kill(SeedIndex),
    /// A broker sends the `Hello` requests that are due, to ask the seed brokers for their cluster. The fields are the
    /// broker's index in the seed list and the incarnation of its process.
    Ask(SeedIndex, u64),
    Question(Question),
    /// A seed broker's response arrives, or the request times out (`None`).
    Answer(Question, Option<SeedResponse>),
    /// A broker's write of the cluster's bootstrap record becomes durable. The fields are the broker's index in the
    /// seed list and the incarnation of its process.
    Persisted(SeedIndex, u64),
}

#[derive(Clone, Copy)]
struct Question {
    from: SeedIndex,
    incarnation: u64,
    to: SeedIndex,
    asked: Duration,
}

/// Counts how often the simulation reached each rare scenario. The test fails if one of them never occurred.
#[derive(Debug, Default)]
struct Coverage {
    /// Number of times that the broker which created the cluster was killed while no other broker had the bootstrap
    /// record (the cluster's id and initial voters).
    killed_with_only_record: u32,
    /// Number of times that the only copy of the bootstrap record was lost and the cluster was bootstrapped again.
    bootstrapped_again: u32,
    /// Number of times that the bootstrapping broker lost its disk and learned of the cluster from other brokers.
    rejoined_after_wipe: u32,
}

struct Model {
    seed: u64,
    random: SmallRng,
    start: Instant,
    now: Duration,
    /// Scheduled events, keyed by their time and a sequence number that breaks ties.
    events: BTreeMap<(Duration, u64), Event>,
    brokers: Vec<Broker>,
    /// Counter from which the simulation draws unique numbers for events, incarnations, directories, clusters and
    /// replicas.
    next: u64,
    bootstraps: u32,
    /// The broker that lost its disk, if any. At most one broker may lose its disk, so that a majority of the voters
    /// remains.
    wiped: Option<SeedIndex>,
}

impl Model {
    fn new(seed: u64) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let brokers = random.random_range(3..=5);
        let mut model = Self {
            seed,
            random,
            start: Instant::now(),
            now: Duration::ZERO,
            events: BTreeMap::new(),
            brokers: Vec::new(),
            next: 1,
            bootstraps: 0,
            wiped: None,
        };
        for place in 0..brokers {
            let directory = DirectoryId::new(model.draw().into());
            model.brokers.push(Broker { directory, persisted: None, process: None });
            model.within(ms(1_000), Event::Start(place));
        }
        for _ in 0..model.random.random_range(0..4) {
            let place = model.random.random_range(0..brokers);
            model.within(CALM, Event::Kill(place));
        }
        model
    }

    fn draw(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn at(&mut self, when: Duration, event: Event) {
        let order = self.draw();
        self.events.insert((when, order), event);
    }

    fn within(&mut self, longest: Duration, event: Event) {
        let when = self.now + longest.mul_f64(self.random.random());
        self.at(when, event);
    }

    fn is_calm(&self) -> bool {
        self.now >= CALM
    }

    fn list(&self) -> Vec<String> {
        (0..self.brokers.len()).map(|place| address(place as i32)).collect()
    }

    fn me(&self, place: SeedIndex, incarnation: u64) -> ThisBroker {
        ThisBroker { directory: self.brokers[place].directory, incarnation, ..me(place as i32) }
    }

    fn state(&mut self, place: SeedIndex, incarnation: u64) -> Option<&mut State> {
        let process = self.brokers[place].process.as_mut().filter(|process| process.incarnation == incarnation);
        process.map(|process| &mut process.state)
    }

    /// Runs the simulation until no events are left. All brokers have joined a cluster by then, because a broker
    /// without a cluster keeps sending requests.
    fn run(mut self, seen: &mut Coverage) {
        while let Some(((now, _), event)) = self.events.pop_first() {
            assert!(now < END, "seed {}: no cluster, though all are up: {:?}", self.seed, self.waiting());
            self.now = now;
            self.step(event, seen);
        }
        let bootstrap_record = self.brokers[0].persisted.as_ref().expect("all are members");
        let left = bootstrap_record
            .voters
            .iter()
            .filter(|voter| self.brokers.iter().any(|broker| broker.directory == voter.directory));
        assert!(
            2 * left.count() > bootstrap_record.voters.len(),
            "seed {}: no majority of voters is left: {bootstrap_record:?}",
            self.seed
        );
    }

    fn waiting(&self) -> Vec<Option<Decision>> {
        let decision = |broker: &Broker| match &broker.process {
            Some(Process { state: State::Looking(discovery), .. }) => Some(discovery.decide(self.start + self.now)),
            _ => None,
        };
        self.brokers.iter().map(decision).collect()
    }

    fn step(&mut self, event: Event, seen: &mut Coverage) {
        match event {
            Event::Start(place) => self.start(place),
            Event::Kill(place) => self.kill(place, seen),
            Event::Ask(place, incarnation) => self.ask(place, incarnation),
            Event::Question(question) => {
                let answer = self.answer(question.to);
                self.send(question, Event::Answer(question, answer));
            }
            Event::Answer(question, said) => {
                let at = self.start + question.asked;
                let Some(State::Looking(discovery)) = self.state(question.from, question.incarnation) else { return };
                match said {
                    Some(said) => discovery.heard(question.to, said, at),
                    None => discovery.failed(question.to, at, "nobody answers".to_owned()),
                }
                self.decide(question.from, question.incarnation, seen);
            }
            Event::Persisted(place, incarnation) => {
                let Some(state) = self.state(place, incarnation) else { return };
                let State::Persisting(bootstrap_record) = std::mem::replace(state, State::Member) else { return };
                self.note(place, bootstrap_record);
                let is_told = self.brokers.iter().filter(|broker| broker.persisted.is_some()).count() > 1;
                if !is_told && !self.is_calm() {
                    // The broker is killed before any other broker can have the record, or a little later, or not at
                    // all.
                    match self.random.random_range(0..3) {
                        0 => self.kill(place, seen),
                        1 => self.within(ms(500), Event::Kill(place)),
                        _ => {}
                    }
                }
            }
        }
    }

    fn start(&mut self, place: SeedIndex) {
        if self.brokers[place].process.is_some() {
            return;
        }
        let incarnation = self.draw();
        let state = match &self.brokers[place].persisted {
            Some(_) => State::Member,
            None => State::Looking(Discovery::new(self.me(place, incarnation), &self.list())),
        };
        self.brokers[place].process = Some(Process { incarnation, state });
        self.at(self.now, Event::Ask(place, incarnation));
    }

    fn kill(&mut self, place: SeedIndex, seen: &mut Coverage) {
        let Some(process) = self.brokers[place].process.take() else { return };
        if let State::Persisting(bootstrap_record) = process.state
            && self.random.random_bool(0.5)
        {
            // The record became durable, but the process was killed before it noticed.
            self.note(place, bootstrap_record);
        }
        let knows: Vec<SeedIndex> =
            (0..self.brokers.len()).filter(|at| self.brokers[*at].persisted.is_some()).collect();
        seen.killed_with_only_record += u32::from(knows == [place]);
        if self.wiped.is_none() && self.random.random_bool(0.5) {
            self.wiped = Some(place);
            self.brokers[place].directory = DirectoryId::new(self.draw().into());
            self.brokers[place].persisted = None;
            // The broker restarts with an empty disk only after all its earlier answers have arrived or timed out.
            let back = self.now + ANSWER_MAX + ms(self.random.random_range(0..500));
            self.at(back, Event::Start(place));
        } else {
            self.within(ms(3_000), Event::Start(place));
        }
    }

    fn ask(&mut self, place: SeedIndex, incarnation: u64) {
        let now = self.start + self.now;
        let itself = self.says(place, incarnation, None);
        let Some(State::Looking(discovery)) = self.state(place, incarnation) else { return };
        let asked = discovery.ask(now);
        let again = discovery.ask_again_at().expect("asked");
        discovery.heard(place, itself, now);
        for (to, _) in asked.into_iter().filter(|(to, _)| *to != place) {
            let question = Question { from: place, incarnation, to, asked: self.now };
            self.send(question, Event::Question(question));
        }
        self.at(again - self.start, Event::Ask(place, incarnation));
    }

    /// Simulates the delivery of one message: the `Hello` request `question`, or the response to it. `event` is the
    /// message's arrival, which is scheduled after a random delay. A response may arrive twice. If the delay is too
    /// long, the message is lost and the request times out.
    fn send(&mut self, question: Question, event: Event) {
        let given_up = question.asked + ANSWER_MAX;
        let delay = match self.random.random_range(0..20) {
            0 if !self.is_calm() => ANSWER_MAX.mul_f64(2.0 * self.random.random::<f64>()),
            _ => ms(self.random.random_range(1..20)),
        };
        if self.now + delay >= given_up {
            self.at(given_up, Event::Answer(question, None));
            return;
        }
        if let Event::Answer(question, said) = &event
            && self.random.random_bool(0.1)
        {
            let again = Event::Answer(*question, said.clone());
            self.within(given_up - self.now, again);
        }
        self.at(self.now + delay, event);
    }

    fn says(&self, place: SeedIndex, incarnation: u64, bootstrap_record: Option<BootstrapRecord>) -> SeedResponse {
        let me = self.me(place, incarnation);
        SeedResponse {
            directory: me.directory,
            incarnation,
            seeds: self.list(),
            bootstrap_record,
            ..says(place as i32, &[])
        }
    }

    /// Returns how a broker responds when another one asks for its cluster (`Hello`). `place` is the responder's index
    /// in the seed list. Returns `None` if the responder is down or is still writing the record that identifies its
    /// cluster. During that write it stays silent, because it must not answer that it has no cluster.
    fn answer(&self, place: SeedIndex) -> Option<SeedResponse> {
        let broker = &self.brokers[place];
        let process = broker.process.as_ref().filter(|process| !matches!(process.state, State::Persisting(_)))?;
        Some(self.says(place, process.incarnation, broker.persisted.clone()))
    }

    fn decide(&mut self, place: SeedIndex, incarnation: u64, seen: &mut Coverage) {
        let now = self.start + self.now;
        let Some(State::Looking(discovery)) = self.state(place, incarnation) else { return };
        let bootstrap_record = match discovery.decide(now) {
            Decision::Wait(_) => return,
            Decision::Refuse(reason) => panic!("seed {}: broker {place} is refused: {reason}", self.seed),
            Decision::Follow(bootstrap_record) | Decision::Join(bootstrap_record) => {
                seen.rejoined_after_wipe += u32::from(place == 0 && self.bootstraps > 0 && self.wiped == Some(0));
                bootstrap_record
            }
            Decision::Bootstrap => {
                let discovery = discovery.clone();
                self.bootstraps += 1;
                seen.bootstrapped_again += u32::from(self.bootstraps > 1 && self.wiped == Some(0));
                discovery.found(ClusterId::new(self.draw().into()), || self.draw())
            }
        };
        *self.state(place, incarnation).expect("it looked") = State::Persisting(bootstrap_record);
        // Some disks are slow, so writing the record can take seconds.
        let longest = if self.random.random_bool(0.2) { ms(5_000) } else { ms(20) };
        self.within(longest, Event::Persisted(place, incarnation));
    }

    /// Stores a cluster's bootstrap record (id and initial voters) in a broker's data directory. `place` is the
    /// broker's index in the seed list. Panics if any broker has stored the record of a different cluster.
    fn note(&mut self, place: SeedIndex, bootstrap_record: BootstrapRecord) {
        for (other, broker) in self.brokers.iter().enumerate() {
            if let Some(persisted) = &broker.persisted {
                let is_one = persisted.cluster == bootstrap_record.cluster;
                assert!(is_one, "seed {}: brokers {other} and {place} belong to two clusters", self.seed);
            }
        }
        self.brokers[place].persisted = Some(bootstrap_record);
    }
}

#[test]
fn killed_and_wiped_brokers_form_one_cluster() {
    let mut seen = Coverage::default();
    for seed in 0..SEEDS {
        Model::new(seed).run(&mut seen);
    }
    let Coverage { killed_with_only_record, bootstrapped_again, rejoined_after_wipe } = seen;
    assert!(
        killed_with_only_record > 0 && bootstrapped_again > 0 && rejoined_after_wipe > 0,
        "some cases never occurred: {seen:?}"
    );
}
