//! `flowstone cluster limits`: shows the use of the limits that clients share.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::{Failure, Outcome};
use crate::output::{self, List, Row};
use flowstone_client::admin::{LimitUse, LimitUser};

pub(super) const EXAMPLES: &str = "\
Each limit is shown where it is fullest. From 80 % on, `flowstone cluster health` has a note.
Exits with 1 if a broker or a partition could not be counted.

Examples:
  flowstone cluster limits
  flowstone cluster limits -o wide    # also where, and how to raise or free each limit";

impl Row for LimitUse {
    const HEADINGS: &'static [&'static str] =
        &["LIMIT", "USED", "MAX", "FULL", "LARGEST-USERS", "BROKER", "PLACE", "REMEDY"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        let users: Vec<String> = self.users.iter().map(shown).collect();
        vec![
            self.name.clone(),
            self.used.to_string(),
            self.max.to_string(),
            format!("{}%", self.used.saturating_mul(100) / self.max.max(1)),
            if users.is_empty() { "-".to_owned() } else { users.join(", ") },
            self.broker.to_string(),
            self.place.clone().unwrap_or_else(|| "-".to_owned()),
            self.remedy.clone(),
        ]
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

fn shown(user: &LimitUser) -> String {
    match (&user.prefix, &user.name) {
        (Some(prefix), _) => format!("{}* ({})", prefix.escape_debug(), user.used),
        (None, Some(name)) => format!("{} ({})", name.escape_debug(), user.used),
        (None, None) => format!("<hidden> ({})", user.used),
    }
}

pub(super) async fn run(common: &Common) -> Outcome {
    let limits = connect(common).await?.admin().limits().await?;
    output::print(common.output, &List(limits.items))?;
    if limits.missing.is_empty() {
        return Ok(());
    }
    let missing = limits.missing.join("; ");
    Err(Failure::failed(format!("the use may be higher: {missing}; see `flowstone cluster health`")))
}
