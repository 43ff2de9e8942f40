//! The simulated network between brokers, and between clients and brokers. It can delay, lose, repeat and reorder
//! messages, and connections can be cut.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_basics::random::Random;

/// A sender or receiver of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Node {
    /// The broker with this index.
    Broker(usize),
    /// All simulated clients, which the network treats as a single node.
    Clients,
}

/// How reliable the simulated network is while no connection is cut.
#[derive(Debug, Clone, Copy)]
pub struct Weather {
    pub(crate) delay_micros: (u64, u64),
    pub(crate) lost_permille: u64,
    pub(crate) twice_permille: u64,
    /// Whether a message may overtake an earlier one between the same nodes.
    pub(crate) reorders: bool,
    /// Share of network messages, in thousandths, that arrive 1 to 20 seconds late. Longer delays are covered by the
    /// scenario tests.
    pub(crate) very_late_permille: u64,
}

impl Weather {
    pub(crate) const CALM: Self =
        Self { delay_micros: (50, 300), lost_permille: 0, twice_permille: 0, reorders: false, very_late_permille: 0 };

    pub(crate) fn drawn(random: &mut Random) -> Self {
        let mut weather = Self::CALM;
        if random.one_in(2) {
            weather.delay_micros.1 = [500, 2_000, 20_000, 80_000][random.index(4)];
        }
        if random.one_in(3) {
            weather.lost_permille = [1, 10, 100][random.index(3)];
        }
        if random.one_in(3) {
            weather.twice_permille = [5, 50][random.index(2)];
        }
        weather.reorders = random.one_in(3);
        if random.one_in(4) {
            weather.very_late_permille = 3;
        }
        weather
    }
}

/// The simulated network between all nodes.
#[derive(Debug)]
pub(crate) struct Network {
    random: Random,
    pub(crate) weather: Weather,
    /// Further delay of each message between two brokers.
    pub(crate) peer_delay: Duration,
    cut: BTreeMap<(Node, Node), u32>,
    last_delivery: BTreeMap<(Node, Node), Duration>,
}

impl Network {
    pub(crate) fn new(random: Random, weather: Weather) -> Self {
        Self { random, weather, peer_delay: Duration::ZERO, cut: BTreeMap::new(), last_delivery: BTreeMap::new() }
    }

    /// Cuts the connection from one node to another. Cuts of the same connection add up: it works again only after
    /// `mend` was called once for each cut.
    pub(crate) fn cut(&mut self, from: Node, to: Node) {
        *self.cut.entry((from, to)).or_default() += 1;
    }

    /// Undoes one cut of the connection from the node `from` to the node `to`. The connection works again once `mend`
    /// was called as often as `cut`.
    pub(crate) fn mend(&mut self, from: Node, to: Node) {
        if let Some(cuts) = self.cut.get_mut(&(from, to)) {
            *cuts -= 1;
            if *cuts == 0 {
                self.cut.remove(&(from, to));
            }
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.peer_delay = Duration::ZERO;
        self.weather = Weather::CALM;
    }

    pub(crate) fn is_cut(&self, from: Node, to: Node) -> bool {
        self.cut.contains_key(&(from, to))
    }

    /// Returns the arrival times of a message that is sent now. The message may arrive once, twice or never.
    pub(crate) fn deliveries(&mut self, from: Node, to: Node, now: Duration) -> Deliveries {
        if self.is_cut(from, to) || self.random.permille(self.weather.lost_permille) {
            return Deliveries([None, None]);
        }
        let first = self.delivery(from, to, now);
        let second = self.random.permille(self.weather.twice_permille).then(|| self.delivery(from, to, now));
        Deliveries([Some(first), second])
    }

    fn delivery(&mut self, from: Node, to: Node, now: Duration) -> Duration {
        let (least, most) = self.weather.delay_micros;
        if self.random.permille(self.weather.very_late_permille) {
            return now + self.random.millis(1_000, 20_000);
        }
        let mut at = now + self.random.micros(least, most);
        if from != Node::Clients && to != Node::Clients {
            at += self.peer_delay;
        }
        if !self.weather.reorders {
            let last = self.last_delivery.entry((from, to)).or_default();
            at = at.max(*last + Duration::from_nanos(1));
            *last = at;
        }
        at
    }
}

/// Arrival times of one message, as returned by [`Network::deliveries`]. A lost message has no arrival time, and a
/// duplicated message has two.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deliveries([Option<Duration>; 2]);

impl Deliveries {
    pub(crate) fn once(self) -> Option<Duration> {
        self.0[0]
    }

    pub(crate) fn all(self) -> impl Iterator<Item = Duration> {
        self.0.into_iter().flatten()
    }
}
