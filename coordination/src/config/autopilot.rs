//! The cluster's settings for the autopilot.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode};

use super::units::{parse_duration, show_duration};

pub const MODE: &str = "autopilot.mode";
pub const DEAD_AFTER: &str = "autopilot.dead_after";
pub const DISK_MAX: &str = "autopilot.disk_max";
pub const WINDOW: &str = "autopilot.window";

const TIMES: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(365 * 86_400);
const PERCENTS: RangeInclusive<u8> = 10..=95;

/// A setting of the autopilot.
#[derive(Debug)]
pub struct Key {
    pub name: &'static str,
    /// Empty for [`MODE`], whose default depends on the release that formed the cluster.
    pub default: &'static str,
    pub doc: &'static str,
}

pub static KEYS: [Key; 4] = [
    Key { name: DEAD_AFTER, default: "15m", doc: "How long a broker must be dead before its replicas go to others." },
    Key { name: DISK_MAX, default: "80%", doc: "Used share of a disk above which replicas leave it." },
    Key {
        name: MODE,
        default: "",
        doc: "`on` moves replicas and leaders, `advise` shows what it would move, or `off`.",
    },
    Key {
        name: WINDOW,
        default: "30m",
        doc: "Time over which loads are averaged, and for which a moved partition rests.",
    },
];

impl Key {
    pub fn named(name: &str) -> Option<&'static Self> {
        KEYS.iter().find(|key| key.name == name)
    }

    /// Returns `value` in canonical form.
    pub(super) fn canonical(&self, value: &str) -> Result<String, Error> {
        let checked = match self.name {
            MODE => Mode::named(value).map(|mode| mode.to_string()).ok_or("write `on`, `advise` or `off`".to_owned()),
            DISK_MAX => parse_percent(value).map(|percent| format!("{percent}%")),
            _ => parse_time(value).map(show_duration),
        };
        checked.map_err(|why| {
            let text = format!("cluster config {} = `{}`: {why}", self.name, value.escape_debug());
            Error::new(ErrorCode::InvalidConfig, text)
        })
    }
}

/// Whether the autopilot acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    On,
    /// The autopilot plans, and carries nothing out.
    Advise,
    Off,
}

impl Mode {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Advise => "advise",
            Self::Off => "off",
        }
    }

    fn named(name: &str) -> Option<Self> {
        [Self::On, Self::Advise, Self::Off].into_iter().find(|mode| mode.as_str() == name)
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The settings that are in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    pub mode: Mode,
    pub dead_after: Duration,
    pub disk_max_percent: u8,
    pub window: Duration,
}

impl Settings {
    /// Reads the cluster's stored `settings`. An unknown mode, which a newer release may have written, reads as
    /// `advise`.
    pub(crate) fn of(settings: &BTreeMap<String, String>, default_mode: Mode) -> Self {
        let time = |key: &str| settings.get(key).and_then(|value| parse_time(value).ok());
        Self {
            mode: settings.get(MODE).map_or(default_mode, |name| Mode::named(name).unwrap_or(Mode::Advise)),
            dead_after: time(DEAD_AFTER).unwrap_or(Duration::from_secs(15 * 60)),
            disk_max_percent: settings.get(DISK_MAX).and_then(|value| parse_percent(value).ok()).unwrap_or(80),
            window: time(WINDOW).unwrap_or(Duration::from_secs(30 * 60)),
        }
    }

    /// Returns `autopilot.disk_max` as a share of 1.
    pub fn disk_max(&self) -> f64 {
        f64::from(self.disk_max_percent) / 100.0
    }
}

fn parse_time(value: &str) -> Result<Duration, String> {
    let time = parse_duration(value)?;
    let range = || format!("must be from {} to {}", show_duration(*TIMES.start()), show_duration(*TIMES.end()));
    TIMES.contains(&time).then_some(time).ok_or_else(range)
}

fn parse_percent(value: &str) -> Result<u8, String> {
    let percent = value.strip_suffix('%').unwrap_or(value).trim_end().parse().ok();
    let range = || format!("must be a whole percentage from {}% to {}%", PERCENTS.start(), PERCENTS.end());
    percent.filter(|percent| PERCENTS.contains(percent)).ok_or_else(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_checked_and_stored_in_canonical_form() {
        let rows = [
            (MODE, "advise", Ok("advise")),
            (MODE, "true", Err("write `on`")),
            (DISK_MAX, "70", Ok("70%")),
            (DISK_MAX, "95 %", Ok("95%")),
            (DISK_MAX, "0.8", Err("from 10% to 95%")),
            (DISK_MAX, "96%", Err("from 10% to 95%")),
            (DISK_MAX, "%", Err("from 10% to 95%")),
            (WINDOW, "1.5m", Ok("90s")),
            (WINDOW, "999ms", Err("must be from 1s")),
            (DEAD_AFTER, "15", Err("not a duration")),
        ];
        for (key, value, expected) in rows {
            match (Key::named(key).expect("known").canonical(value), expected) {
                (Ok(stored), Ok(expected)) => assert_eq!(stored, expected),
                (Err(error), Err(part)) => assert!(error.message.contains(part), "{}", error.message),
                (found, _) => panic!("{key} = {value}: {found:?}"),
            }
        }
    }

    #[test]
    fn listed_defaults_are_those_in_effect() {
        let listed = KEYS.iter().map(|key| (key.name.to_owned(), key.default.to_owned())).collect();
        assert_eq!(Settings::of(&listed, Mode::On), Settings::of(&BTreeMap::new(), Mode::Advise));
    }
}
