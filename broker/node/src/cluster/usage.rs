//! Collects what the controller knows about the brokers' disks and loads, for placement and for the autopilot.

use std::time::Instant;

use flowstone_coordination::metadata::unfit::Unfit;
use flowstone_coordination::metadata::usage::Usage;

use super::controller_client::ControllerClient;
use super::unfit;

impl ControllerClient {
    /// Returns the brokers' disks and loads. They are known only while this broker is the controller.
    pub fn usage(&self) -> Usage {
        let mut usage = self.state.usage();
        let slow = self.verdicts.disks().into_iter().filter(|(_, reason)| *reason == Unfit::SlowDisk);
        usage.degraded.extend(slow.map(|(broker, _)| broker).chain(self.hung_brokers()));
        self.verdicts.with_degraded(|verdicts| {
            usage.degraded.extend(verdicts.degraded(Instant::now()).map(|(broker, _)| broker));
        });
        usage.unfit = unfit::by_faults(self);
        usage
    }
}
