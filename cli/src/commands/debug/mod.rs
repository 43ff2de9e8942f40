//! `flowstone debug`: collects data for a bug report, and shows the contents of segment files and objects.

mod bundle;
mod segment;

pub(crate) use bundle::run as bundle;
use clap::Subcommand;
pub(crate) use segment::run as segment;
use std::path::PathBuf;

const EXAMPLES: &str = "\
Examples:
  flowstone debug bundle                                    what a bug report needs
  flowstone debug segment DATA_DIR/topics/ID/0/FILE.log     the batches in a data file";

const SEGMENT_EXAMPLES: &str = "\
Examples:
  flowstone debug segment /var/lib/flowstone/topics/ID/0/FILE.log
  flowstone debug segment ARCHIVE/CLUSTER_ID/objects/ID/0/FILE    # from a bucket, download the object first

The exit code is 1 if the file is damaged: the batches before the damage are shown.";

/// Collect what a bug report needs, or look into a data file
#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum DebugCommand {
    /// Collect versions, configuration, health and metrics in a .tar.gz file; no records, no secrets
    Bundle(bundle::BundleArgs),
    /// List the batches of a segment file or an archive's object, up to the first that is damaged
    #[command(after_help = SEGMENT_EXAMPLES)]
    Segment {
        /// The file: `<base offset>-<first index>.log` in a broker's data directory, or an object
        file: PathBuf,
    },
}
