//! Tells operators that another program has taken files from this broker, although the broker may have saved them all.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use flowstone_protocol::peer::BrokerNote;
use flowstone_protocol::{BrokerId, advice};
use flowstone_storage::DataDir;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;

/// Time for which the health names a finding. A job that runs each night is then always named.
const NOTED_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// The note and the metric about vanished files. It does not keep the data directory locked.
#[derive(Clone, Debug)]
pub struct VanishedFiles(Weak<DataDir>);

impl VanishedFiles {
    pub fn of(data_dir: &Arc<DataDir>) -> Self {
        Self(Arc::downgrade(data_dir))
    }

    pub(crate) fn note(&self, broker: BrokerId) -> Option<BrokerNote> {
        let (path, found_at) = self.0.upgrade()?.vanished().latest?;
        let age = found_at.elapsed();
        (age < NOTED_FOR).then(|| BrokerNote {
            kind: "vanished".to_owned(),
            what: format!(
                "files of broker {broker} were deleted, moved or replaced, last {} min ago ({}); it has written again \
                 what it had open",
                age.as_secs() / 60,
                path.display()
            ),
            remedy: advice!(
                deleted_files_of_an_idle_broker_are_saved_and_noted,
                "find and stop the program that does this; the note ends after a day, or with the broker's next start"
            )
            .into(),
        })
    }
}

impl Collector for VanishedFiles {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(data_dir) = self.0.upgrade() else { return Ok(()) };
        let found = ConstCounter::new(data_dir.vanished().count);
        let help = "Times that files were written again which another program had deleted, moved or replaced";
        found.encode(encoder.encode_descriptor("files_vanished", help, None, found.metric_type())?)
    }
}
