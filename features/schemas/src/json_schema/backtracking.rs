//! Runs the patterns that the crate `regex` cannot: look-around, back references, and large counts of large classes.
//!
//! `fancy-regex` stops after a fixed number of backtracks, but does not report how many it needed. So a search is
//! tried with rising limits, and each attempt is paid for in advance from the steps of the record.

use std::sync::OnceLock;

use fancy_regex::{Expr, Regex, RegexBuilder};

use super::stop::Stop;

/// The number of backtracks that each attempt allows.
const BACKTRACKS: [usize; 6] = [8, 64, 512, 4_096, 32_768, 262_144];
/// Maximum size of one compiled part of a pattern, in bytes.
const PART_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the cache of one such part, in bytes.
const CACHE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Backtracking {
    /// The pattern in the syntax of `fancy-regex`.
    pattern: Box<str>,
    /// One program for each limit in [`BACKTRACKS`], compiled when it is first needed.
    programs: [OnceLock<Result<Regex, String>>; BACKTRACKS.len()],
    growth: Growth,
    /// Whether a backtrack may read the rest of the text again without the library counting that.
    rereads: bool,
}

/// How the work between two backtracks grows with the text's length: 0 is constant, 1 linear, 2 quadratic.
/// Look-around gives back what it has read, so a loop around it can read the same text many times.
#[derive(Clone, Copy, Debug, Default)]
struct Growth {
    whole: u32,
    /// The growth of the most expensive look-around.
    look_around: u32,
}

impl Backtracking {
    /// Compiles a pattern. The error tells why it cannot be run.
    pub(super) fn new(pattern: &str) -> Result<Self, String> {
        let tree = Expr::parse_tree(pattern).map_err(cause)?;
        let growth = Growth::of(&tree.expr).ok_or("it has syntax that ECMA-262 lacks")?;
        let compiled = Self {
            pattern: pattern.into(),
            programs: Default::default(),
            growth,
            rereads: tree.expr.has_descendant_or_self(is_uncounted),
        };
        compiled.program(0).as_ref().map_err(String::clone)?;
        Ok(compiled)
    }

    /// Searches `text`. `width` is the pattern's length with its counts multiplied out.
    pub(super) fn matches(
        &self,
        text: &str,
        width: usize,
        spend: &mut dyn FnMut(usize) -> Result<(), Stop>,
    ) -> Result<bool, Stop> {
        let Growth { whole, look_around } = self.growth;
        let read = |growth: u32| text.len().saturating_pow(growth) / 16;
        let reread = if self.rereads { text.len() / 256 } else { 0 };
        let per_backtrack = read(look_around).saturating_add(1 + reread + width / 1_024);
        for (attempt, backtracks) in BACKTRACKS.into_iter().enumerate() {
            spend(per_backtrack.saturating_mul(backtracks).saturating_add(read(whole)).saturating_add(text.len()))
                .map_err(|_| Stop::Backtracks)?;
            if let Ok(is_match) = self.program(attempt).as_ref().map_err(|_| Stop::Unusable)?.is_match(text) {
                return Ok(is_match);
            }
        }
        Err(Stop::Backtracks)
    }

    fn program(&self, attempt: usize) -> &Result<Regex, String> {
        self.programs[attempt].get_or_init(|| {
            let mut builder = RegexBuilder::new(&self.pattern);
            builder.delegate_size_limit(PART_BYTES_MAX).delegate_dfa_size_limit(CACHE_BYTES_MAX);
            builder.backtrack_limit(BACKTRACKS[attempt]).build().map_err(cause)
        })
    }
}

impl Growth {
    /// Returns `None` for the library's extensions, such as recursion, whose work has no such bound.
    fn of(expr: &Expr) -> Option<Self> {
        match expr {
            Expr::Concat(parts) | Expr::Alt(parts) => parts.iter().try_fold(Self::default(), |most, part| {
                let part = Self::of(part)?;
                Some(Self { whole: most.whole.max(part.whole), look_around: most.look_around.max(part.look_around) })
            }),
            Expr::Group(inner) => Self::of(inner),
            Expr::LookAround(inner, _) | Expr::AtomicGroup(inner) => {
                Self::of(inner).map(|it| Self { look_around: it.whole, ..it })
            }
            Expr::Repeat { child, hi: 0 | 1, .. } => Self::of(child),
            Expr::Repeat { child, .. } => {
                Self::of(child).map(|it| Self { whole: it.whole.max(it.look_around + 1), ..it })
            }
            Expr::Empty
            | Expr::Any { .. }
            | Expr::Assertion(_)
            | Expr::Literal { .. }
            | Expr::Delegate { .. }
            | Expr::Backref { .. } => Some(Self::default()),
            _ => None,
        }
    }
}

/// Returns whether `expr` is a back reference, or a loop that the library may run as a single step.
fn is_uncounted(expr: &Expr) -> bool {
    match expr {
        Expr::Repeat { hi: 2.., .. } => !expr.has_descendant(|it| matches!(it, Expr::LookAround(..))),
        other => matches!(other, Expr::Backref { .. }),
    }
}

/// Describes an error without its position, which is one in the translated pattern.
fn cause(error: fancy_regex::Error) -> String {
    match error {
        fancy_regex::Error::ParseError(_, cause) => cause.to_string(),
        other => other.to_string(),
    }
}
