//! From PostgreSQL to topics.

use flowstone_postgres::Target;
use flowstone_tool_file::Table;

use crate::database;
use crate::error::{Error, Result};
use crate::finding::Finding;
use crate::pipe::{Pipe, Reset};

const MISSING: &str = "this program cannot read from PostgreSQL";

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) target: Target,
}

impl Settings {
    pub(crate) fn read(from: &Table<'_>, _outer: &[&str]) -> Option<Self> {
        Some(Self { target: database::target(from)? })
    }
}

pub(crate) async fn check(_: &Pipe, _: &Settings) -> Result<Vec<Finding>> {
    Ok(vec![Finding::refused(MISSING)])
}

pub(crate) async fn run(_: &Pipe, _: &Settings) -> Result<()> {
    Err(Error::stop(MISSING))
}

pub(crate) async fn reset(_: &Pipe, _: &Settings, _: &Reset) -> Result<Vec<String>> {
    Err(Error::stop(MISSING))
}
