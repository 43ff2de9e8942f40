//! Parses log filters such as `info,flowstone_broker=debug`.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Parses a log filter, such as `info` or `info,flowstone_broker=debug`.
///
/// # Errors
/// If the filter is malformed. The error text shows how to write one.
pub fn parse(level: &str) -> Result<EnvFilter, String> {
    // `EnvFilter` would take a misspelled level for the name of a module, and silence all other modules.
    let is_unknown = |word: &&str| !word.contains(['=', '[']) && word.parse::<LevelFilter>().is_err();
    let parsed = match level.split(',').map(str::trim).find(is_unknown) {
        Some(word) => Err(format!("`{word}` is not a log level")),
        None => EnvFilter::builder().parse(level).map_err(|error| error.to_string()),
    };
    parsed
        .map_err(|why| format!("{why}; write a level as in `info`, or per module as in `info,flowstone_broker=debug`"))
}
