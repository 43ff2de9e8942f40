//! Prints results, messages and questions. No control character from a record or a name reaches the terminal.

use std::io::{self, IsTerminal, Write};

use clap::ValueEnum;
use flowstone_basics::text::{printable, printable_json};
use serde::Serialize;

use crate::admin::{Exit, Failure, Outcome};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// A table for people to read; later releases may add columns
    #[default]
    Table,
    /// For programs; lists are arrays. Later releases may add fields, but never change a field's meaning
    Json,
}

pub(crate) fn print<T: Serialize + ?Sized>(format: Format, result: &T, table: fn(&T) -> String) -> Outcome {
    match format {
        Format::Table => write(&table(result)),
        Format::Json => print_json(result),
    }
}

pub(crate) fn print_json<T: Serialize + ?Sized>(result: &T) -> Outcome {
    let json = serde_json::to_string_pretty(result).map_err(|error| failed(format!("cannot write JSON: {error}")))?;
    write(&json.lines().map(|line| printable_json(line) + "\n").collect::<String>())
}

/// A closed pipe is no error.
fn write(text: &str) -> Outcome {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(failed(format!("cannot write to stdout: {error}")))
        }
        _ => Ok(()),
    }
}

/// Prints a line on stderr, if that is open.
pub fn say(line: &str) {
    let _ = writeln!(io::stderr(), "{}", printable(line));
}

pub(crate) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Fails unless the user answers yes.
pub(crate) fn confirm(question: &str) -> Outcome {
    let _ = write!(io::stderr(), "{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| failed(format!("cannot read the answer: {error}")))?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(failed("nothing was changed; answer y, or use --yes".to_owned())),
    }
}

fn failed(message: String) -> Failure {
    Failure::new(Exit::Failed, message)
}

/// Aligns columns with two spaces between them. There is no other decoration, so that `awk` can read them.
pub(crate) fn aligned<const N: usize>(rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows: Vec<[String; N]> = rows.into_iter().map(|row| row.map(|cell| printable(&cell))).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let (widths, mut text): ([usize; N], _) = (std::array::from_fn(width), String::new());
    let padded = |cell: &str, width: usize| cell.to_owned() + &" ".repeat(width - cell.chars().count());
    for row in &rows {
        let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| padded(cell, width)).collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

/// Formats a number of bytes with binary units, such as `3.5 MiB`.
pub(crate) fn bytes(count: u64) -> String {
    match count.checked_ilog(1024).unwrap_or(0) {
        0 => format!("{count} B"),
        power => {
            let unit = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power as usize - 1];
            format!("{:.1} {unit}", count as f64 / 1024_u64.pow(power) as f64)
        }
    }
}

/// Formats milliseconds since 1970 by RFC 3339.
pub(crate) fn time(millis: i64) -> String {
    const DAY: i64 = 86_400_000;
    const DAYS_IN_400_YEARS: i64 = 146_097;
    let (days, rest) = (millis.div_euclid(DAY), millis.rem_euclid(DAY));
    let (mut year, mut day) = (1970 + days.div_euclid(DAYS_IN_400_YEARS) * 400, days.rem_euclid(DAYS_IN_400_YEARS));
    let mut month: i64 = 1;
    loop {
        let length = match month {
            2 => 28 + i64::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
            4 | 6 | 9 | 11 => 30,
            _ => 31,
        };
        if day < length {
            break;
        }
        (year, month, day) = (year + month / 12, month % 12 + 1, day - length);
    }
    let (hour, minute, second) = (rest / 3_600_000, rest / 60_000 % 60, rest / 1000 % 60);
    format!("{year}-{month:02}-{:02}T{hour:02}:{minute:02}:{second:02}.{:03}Z", day + 1, rest % 1000)
}
