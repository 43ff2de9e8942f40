//! `flowstone cluster upgrade`: shows, holds and finishes an upgrade.

use crate::command_line::args::Common;
use crate::connect::connect;
use crate::failure::Outcome;
use crate::output::stdio::{confirm, say};
use crate::output::{self, Format, Row, Shown};
use crate::values::moment;
use clap::{Args, Subcommand};
use flowstone_client::{Admin, BrokerRelease, Upgrade, UpgradeState};

#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone cluster upgrade           # each broker's release, and when the feature level rises
  flowstone cluster upgrade hold      # keep the way back open
  flowstone cluster upgrade finish    # use the new features now")]
pub(crate) struct UpgradeArgs {
    #[command(subcommand)]
    command: Option<UpgradeCommand>,
}

#[derive(Debug, Subcommand)]
enum UpgradeCommand {
    /// Keep the feature level from rising, so that brokers can go back for as long as you like
    #[command(after_help = "Example:\n  flowstone cluster upgrade hold")]
    Hold,
    /// End a hold; the whole wait begins again
    #[command(after_help = "Example:\n  flowstone cluster upgrade resume")]
    Resume,
    /// Raise the feature level now; the older release is refused from then on
    #[command(after_help = "\
Examples:
  flowstone cluster upgrade finish --dry-run
  flowstone cluster upgrade finish --yes")]
    Finish(FinishArgs),
}

#[derive(Args, Debug)]
struct FinishArgs {
    /// Only check whether the upgrade can be finished
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation; scripts are never asked
    #[arg(short, long)]
    yes: bool,
}

impl Row for BrokerRelease {
    const HEADINGS: &'static [&'static str] = &["BROKER", "VERSION", "SUPPORTS-LEVEL", "SINCE", "STATE"];
    const NARROW: usize = 5;

    fn cells(&self) -> Vec<String> {
        vec![
            self.id.to_string(),
            self.version.clone(),
            self.feature_level.to_string(),
            self.since_ms.map_or_else(|| "-".to_owned(), moment::rfc3339),
            if self.alive { "alive" } else { "dead" }.to_owned(),
        ]
    }

    fn name(&self) -> String {
        self.id.to_string()
    }
}

impl Shown for Upgrade {
    fn table(&self, wide: bool) -> String {
        let level = self.feature_level;
        let way_back = match self.can_go_back {
            true => format!("open, to any release that supports feature level {level}"),
            false => format!("none to a release below feature level {level}"),
        };
        let mut pairs = vec![
            ("upgrade", self.summary.clone().unwrap_or_else(|| "none is under way".to_owned())),
            ("feature level", level.to_string()),
            ("way back", way_back),
        ];
        pairs.extend(self.held_since_ms.map(|since| ("held since", moment::rfc3339(since))));
        pairs.extend(self.waiting_features.iter().map(|feature| ("waiting", feature.clone())));
        pairs.extend(self.remedy.clone().map(|remedy| ("next", remedy)));
        format!("{}\n{}", output::pairs(pairs), output::table_of(&self.brokers, wide))
    }

    fn name(&self) -> String {
        self.feature_level.to_string()
    }
}

pub(super) async fn run(args: UpgradeArgs, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let admin = client.admin();
    let upgrade = match args.command {
        None => return output::print(common.output, &admin.describe_upgrade().await?),
        Some(UpgradeCommand::Finish(args)) => return finish(&admin, &args, common.output).await,
        Some(UpgradeCommand::Hold) => admin.hold_upgrade().await?,
        Some(UpgradeCommand::Resume) => admin.resume_upgrade().await?,
    };
    say(format_args!("{}", upgrade.summary.as_deref().unwrap_or("no upgrade is held, and none is under way")));
    output::print_done(common.output, &upgrade)
}

async fn finish(admin: &Admin, args: &FinishArgs, format: Format) -> Outcome {
    // Report a refusal and the warnings before asking for confirmation.
    let planned = admin.finish_upgrade(true).await?;
    let (from, to) = (planned.feature_level, planned.newest_level);
    if planned.state == UpgradeState::Finished {
        say(format_args!("there is no upgrade to finish: no broker supports more than feature level {from}"));
        return output::print_done(format, &planned);
    }
    for warning in &planned.warnings {
        say(format_args!("warning: {warning}"));
    }
    if args.dry_run {
        say(format_args!("dry run: the feature level would rise from {from} to {to}"));
        return output::print_done(format, &planned);
    }
    let held = if planned.held_since_ms.is_some() { "The upgrade is held. " } else { "" };
    confirm(
        &format!("{held}Raise the feature level from {from} to {to}? No broker can go back afterwards."),
        args.yes,
    )?;
    let finished = admin.finish_upgrade(false).await?;
    say(format_args!("the cluster has feature level {}; older releases are refused", finished.feature_level));
    output::print_done(format, &finished)
}
