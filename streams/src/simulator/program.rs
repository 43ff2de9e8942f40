//! Chooses a chain of steps and its settings from a seed. It chooses only chains whose results follow from the input.

use flowstone_basics::random::Random;

use super::numbers::{LEFT, RIGHT, Reminder};
use super::tables::Tables;

/// The source of the lookups' tables. It has tombstones, and its time is always that of its timestamps.
pub(super) const TABLE: &str = "table";
/// Times and durations are multiples of this, so that records often lie exactly on a boundary.
pub(super) const GRID: i64 = 100;
/// Most milliseconds by which a punctual producer's records lie behind the clock.
pub(super) const DISORDER_MAX: i64 = 2000;
pub(super) const HOUR: i64 = 3_600_000;
/// A history that ends within a run. No table may be further behind, so its records are all there at the start.
pub(super) const SHORT_HISTORY: i64 = 1000;
/// The length of the windows of [`Feed::Windowed`], and the gap of [`Feed::Sessions`].
pub(super) const FEED_WINDOW: i64 = 5 * GRID;

/// Durations are milliseconds. A window `counts` its values, or else adds them up without an inverse.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Replaces a value by its [`words`](super::numbers::words).
    Split,
    Filter,
    /// Puts a record's value into its header.
    Label,
    /// Gives a record the key [`key_of`](super::numbers::key_of) its value.
    Rekey,
    Shuffle,
    Async {
        limit: usize,
    },
    Merge,
    Sliding {
        length: i64,
        every: i64,
        grace: i64,
        counts: bool,
    },
    Session {
        gap: i64,
        grace: i64,
        counts: bool,
    },
    Join {
        is_left: bool,
        is_around: bool,
        span: i64,
        grace: i64,
        rekeys_right: bool,
    },
    /// Finds three values that [`accepts`](super::numbers::accepts) takes.
    Detect {
        is_adjacent: [bool; 3],
        within: i64,
        grace: i64,
    },
    Process(Reminder),
    Lookup(Asked),
    /// Writes what the processor [`Balance`](super::numbers::Balance) tells. No step follows.
    Balance,
    /// Writes a table. No step follows.
    Total(Total),
    /// Writes a table of each key's value with the latest time. No step follows.
    Latest,
    /// Counts by key, and writes each change. No step follows.
    Changes,
    /// It is the only step.
    Tables(Tables),
}

/// The table of a lookup.
#[derive(Clone, Copy, Debug)]
pub(super) enum Asked {
    /// [`TABLE`] itself.
    Source,
    Total(Feed, Total),
    /// The outer join of the other two kinds.
    Joined(Feed, Total),
}

/// How the values of a key become its value in a table.
#[derive(Clone, Copy, Debug)]
pub(super) enum Total {
    Count,
    Sum,
    Fold { is_ordered: bool },
}

/// The values that go into the table of a lookup. All but the last come from [`TABLE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feed {
    Direct,
    Shuffled,
    Rekeyed,
    /// The results of windows, which may be corrected.
    Windowed,
    /// The results of sessions, whose corrections have other times.
    Sessions,
    /// The records of [`RIGHT`], which the stream may have too.
    Right,
}

#[derive(Debug)]
pub(super) struct Program {
    pub(super) steps: Vec<Step>,
    /// Whether the producers never pause, and have right clocks.
    pub(super) is_punctual: bool,
    pub(super) partitions: i32,
    pub(super) keys: u32,
    pub(super) has_event_time: bool,
    /// Whether windows give early results too. Only the final ones are passed on.
    pub(super) is_early: bool,
    pub(super) quiet_after: i64,
    pub(super) jump_max: i64,
    pub(super) history: i64,
    /// The time after which the keys of totals and of the lookups' tables expire.
    pub(super) time_to_live: Option<i64>,
    pub(super) is_guarded: bool,
    /// Whether [`Asked::Source`] lies behind a shuffle.
    pub(super) shuffles_table: bool,
}

/// Returns the topic for the results of the step with this index.
pub(super) fn results_topic(index: usize) -> String {
    format!("results-{index}")
}

pub(super) fn late_topic(index: usize) -> String {
    format!("late-{index}")
}

impl Total {
    fn choose(random: &mut Random, is_ordered: bool) -> Self {
        random.one_of(&[Self::Count, Self::Sum, Self::Fold { is_ordered }])
    }
}

impl Step {
    fn choose(random: &mut Random, program: &Program) -> Self {
        let (span, grace) = (random.one_of(&[1, 3, 5, 10, 20]) * GRID, random.one_of(&[0, 0, 2, 5, 20]) * GRID);
        let [a, b, c] = [2, 2, 2].map(|count| random.one_in(count));
        match random.index(33) {
            0 => Self::Split,
            1..=4 => Self::Rekey,
            5 => Self::Shuffle,
            6 | 7 => Self::Async { limit: random.one_of(&[1, 2, 8]) },
            8 => Self::Merge,
            9..=11 => Self::Sliding { length: span * random.one_of(&[1, 1, 2, 3]), every: span, grace, counts: a && b },
            12..=14 => Self::Session { gap: span, grace, counts: a && b },
            15..=17 => Self::Join { is_left: a, is_around: b, span, grace, rekeys_right: c },
            18 | 19 => Self::Detect { is_adjacent: [false, a && b, a && c], within: 3 * span, grace },
            20 | 21 => Self::Process(Reminder { delay: span }),
            22 if a => Self::Changes,
            22 => Self::Latest,
            23 => Self::Total(Total::choose(random, false)),
            24 if a => Self::Total(Total::choose(random, false)),
            24 => Self::Filter,
            25 => Self::Label,
            26 => Self::Balance,
            _ if a && b => Self::Lookup(Asked::Source),
            _ => {
                let feeds = [Feed::Direct, Feed::Shuffled, Feed::Rekeyed, Feed::Windowed, Feed::Sessions, Feed::Right];
                let feed = random.one_of(if program.history == SHORT_HISTORY { &feeds[..3] } else { &feeds[..] });
                let total = Total::choose(random, matches!(feed, Feed::Direct | Feed::Shuffled | Feed::Right));
                // For the expiry of a count, a result that was withdrawn is still a change.
                let is_exempt =
                    feed == Feed::Sessions && program.time_to_live.is_some() && matches!(total, Total::Count);
                let total = if is_exempt { Total::Sum } else { total };
                Self::Lookup(if a && c { Asked::Joined(feed, total) } else { Asked::Total(feed, total) })
            }
        }
    }

    /// Returns the name under which the step is counted.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Split => "flat_map",
            Self::Filter => "filter",
            Self::Label => "set_header",
            Self::Rekey => "key_by",
            Self::Shuffle => "shuffle",
            Self::Async { .. } => "map_async",
            Self::Merge => "merge",
            Self::Sliding { .. } => "window",
            Self::Session { .. } => "session",
            Self::Join { is_left: false, .. } => "join",
            Self::Join { is_left: true, .. } => "left_join",
            Self::Detect { .. } => "detect",
            Self::Process(_) => "process",
            Self::Lookup(_) => "lookup",
            Self::Total(Total::Count) => "count",
            Self::Total(Total::Sum) => "aggregate",
            Self::Total(Total::Fold { .. }) => "fold",
            Self::Balance => "correct",
            Self::Latest => "to_table",
            Self::Changes => "changes",
            Self::Tables(tables) => tables.name(),
        }
    }

    /// Returns whether the step holds results back until a time.
    pub(super) fn is_timed(self) -> bool {
        matches!(
            self,
            Self::Sliding { .. } | Self::Session { .. } | Self::Join { .. } | Self::Detect { .. } | Self::Process(_)
        )
    }

    /// Returns whether the results after the program's steps follow from the input alone, and not from the order of
    /// arrival.
    fn can_follow(self, program: &Program) -> bool {
        let before = &program.steps;
        let keeps_order =
            |step: &&Self| matches!(step, Self::Shuffle | Self::Async { .. } | Self::Filter | Self::Label);
        match self {
            _ if matches!(before.last(), Some(Self::Total(_) | Self::Balance | Self::Latest | Self::Changes)) => false,
            // The records of a key must come from one partition.
            Self::Process(_) => before.iter().all(|step| keeps_order(&step)),
            // The records of a key must have different times.
            Self::Detect { .. } => {
                let mut changes = before.iter().filter(|step| !keeps_order(step) && !matches!(step, Self::Lookup(_)));
                matches!(changes.clone().next_back(), Some(Self::Sliding { .. } | Self::Session { .. }))
                    || changes.all(|step| matches!(step, Self::Rekey))
            }
            Self::Latest => matches!(before.last(), Some(Self::Sliding { .. } | Self::Session { .. })),
            // A correction is a change too.
            Self::Changes => !before.iter().any(|step| step.is_timed() || matches!(step, Self::Lookup(_))),
            _ => true,
        }
    }
}

impl Program {
    pub(super) fn choose(random: &mut Random) -> Self {
        let mut program = Self {
            steps: Vec::new(),
            is_punctual: random.index(10) < 2,
            partitions: random.one_of(&[1, 2, 2, 3]),
            keys: random.one_of(&[1, 3, 6, 12]),
            has_event_time: random.one_in(3),
            is_early: random.one_in(4),
            quiet_after: random.one_of(&[GRID, GRID, 5 * GRID, DISORDER_MAX]),
            jump_max: random.one_of(&[10 * GRID, 30 * GRID, HOUR]),
            history: if random.one_in(3) { SHORT_HISTORY } else { 12 * HOUR },
            time_to_live: {
                let time_to_live = random.one_of(&[3, 10, 30]) * GRID;
                random.one_in(4).then_some(time_to_live)
            },
            is_guarded: random.one_in(8),
            shuffles_table: random.one_in(2),
        };
        match random.index(24) {
            0..=2 => program.steps.push(Step::Tables(Tables::choose(random))),
            3 => {
                let count = if random.one_in(3) { Step::Changes } else { Step::Total(Total::Count) };
                program.steps.extend([Step::Split, Step::Rekey, count]);
            }
            choice => {
                // These first steps do what they do nowhere else in a chain.
                let span = random.one_of(&[3, 5, 10]) * GRID;
                let first = match choice {
                    4..=6 => Some(Step::Process(Reminder { delay: span })),
                    7 | 8 => Some(Step::Session { gap: span, grace: 0, counts: false }),
                    9 | 10 => Some(Step::Detect { is_adjacent: [false; 3], within: 5 * span, grace: span }),
                    _ => None,
                };
                program.keys = program.keys.min(if first.is_some() { random.one_of(&[1, 3, 6]) } else { u32::MAX });
                program.steps.extend(first);
                for _ in program.steps.len() as u64..random.within(2, 5) {
                    let step = Some(Step::choose(random, &program)).filter(|step| step.can_follow(&program));
                    program.steps.extend(step);
                }
            }
        }
        program
    }

    /// Returns the sources that the app reads.
    pub(super) fn sources(&self) -> Vec<&'static str> {
        let of_step = |step: &Step| -> &[&str] {
            match step {
                Step::Merge | Step::Join { .. } | Step::Tables(_) | Step::Lookup(Asked::Total(Feed::Right, _)) => {
                    &[RIGHT]
                }
                Step::Lookup(Asked::Joined(Feed::Right, _)) => &[RIGHT, TABLE],
                Step::Lookup(_) => &[TABLE],
                _ => &[],
            }
        };
        let is_read = |source: &&str| *source == LEFT || self.steps.iter().any(|step| of_step(step).contains(source));
        [LEFT, RIGHT, TABLE].into_iter().filter(is_read).collect()
    }
}
