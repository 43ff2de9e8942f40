//! `flowstone broker-admin maintain`: begins or ends the maintenance of a broker, and waits until it leads nothing.

use super::known::known;
use crate::failure::{Failure, Outcome};
use crate::output::status::LongWait;
use crate::output::stdio::say;
use crate::output::{self, Format, List, moves};
use crate::values::moment;
use clap::Args;
use flowstone_client::{Admin, BrokerHealth, BrokerState, MoveDescription};
use std::time::{Duration, Instant};

/// Interval at which the broker's leaderships are counted.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// Time without a leadership moving, after which the rest count as stuck. A broker retries every two seconds.
const STUCK_AFTER: Duration = Duration::from_secs(20);
/// Maximum number of partitions that a message names.
const NAMED_MAX: usize = 5;

#[derive(Args, Debug)]
pub(crate) struct MaintainArgs {
    /// Id of the broker
    broker: i32,
    /// How long the maintenance lasts from now on, up to 30d; repeat the command to change that
    #[arg(long = "for", value_name = "SPAN", default_value = "1h", value_parser = moment::parse_span_with_unit)]
    span: Duration,
    /// End the maintenance now: the broker gets its leaderships back
    #[arg(long, alias = "undo", conflicts_with_all = ["span", "no_wait"])]
    end: bool,
    /// Only check whether it is possible
    #[arg(long)]
    dry_run: bool,
    /// Do not wait until the broker leads nothing
    #[arg(long)]
    no_wait: bool,
}

pub(super) async fn run(admin: &Admin, args: &MaintainArgs, format: Format) -> Outcome {
    let id = args.broker;
    let was_maintained = known(admin, id).await?.maintenance_until_ms.is_some();
    if args.end {
        admin.end_maintenance(id, args.dry_run).await?;
        match (was_maintained, args.dry_run) {
            (false, _) => say(format_args!("broker {id} is not in maintenance")),
            (true, true) => say(format_args!("dry run: the maintenance of broker {id} would end")),
            (true, false) => say(format_args!("the maintenance of broker {id} has ended")),
        }
    } else {
        let until = moment::rfc3339(admin.maintain_broker(id, args.span, args.dry_run).await?);
        if args.dry_run {
            say(format_args!("dry run: broker {id} would be in maintenance until {until}"));
        } else {
            say(format_args!(
                "broker {id} is in maintenance until {until}, or until `flowstone broker-admin maintain {id} --end`"
            ));
        }
        let touches = |moving: &MoveDescription| moving.adding.contains(&id) || moving.removing.contains(&id);
        let remark =
            format!("from or to broker {id} will continue, unless `flowstone partition cancel-move` stops that");
        moves::tell_under_way(admin, touches, &remark).await;
        if !args.dry_run && !args.no_wait {
            wait(admin, id).await?;
        }
    }
    if format == Format::Table { Ok(()) } else { output::print(format, &List(vec![known(admin, id).await?])) }
}

/// Waits until the broker leads nothing. Fails if the remaining leaderships cannot move.
async fn wait(admin: &Admin, id: i32) -> Outcome {
    let mut waiting = LongWait::new();
    let (mut fewest, mut moved_at) = (usize::MAX, Instant::now());
    loop {
        let health = known(admin, id).await?;
        if health.state != BrokerState::Alive {
            say(format_args!(
                "broker {id} is down; the autopilot begins to replace none of its replicas during the maintenance"
            ));
            return Ok(());
        }
        let led = Led::by(admin, &health).await?;
        if led.count == 0 {
            say(format_args!(
                "broker {id} leads nothing; `flowstone cluster health --without {id}` tells whether it can be stopped"
            ));
            return Ok(());
        }
        if led.count < fewest {
            (fewest, moved_at) = (led.count, Instant::now());
        }
        if led.alone.len() == led.count || moved_at.elapsed() >= STUCK_AFTER {
            let state = if health.maintenance_until_ms.is_some() { "stays in" } else { "is no longer in" };
            return Err(Failure::failed(format!("broker {id} {state} maintenance, but {}", led.why_stuck())));
        }
        waiting.show(&format!("broker {id} to hand over {}", moves::counted(led.count)));
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The partitions that a broker still leads.
#[derive(Default)]
struct Led {
    /// Includes the partitions of topics that the user may not see.
    count: usize,
    /// Names of the partitions that have no other replica.
    alone: Vec<String>,
    /// Names of the other partitions.
    replicated: Vec<String>,
}

impl Led {
    async fn by(admin: &Admin, broker: &BrokerHealth) -> Outcome<Self> {
        let mut led = Led::default();
        for topic in admin.survey_topics(true).await?.items {
            for partition in topic.partitions.iter().filter(|partition| partition.leader == Some(broker.id)) {
                let is_alone = partition.replicas.len() + partition.leaving.len() == 1;
                let names = if is_alone { &mut led.alone } else { &mut led.replicated };
                names.push(format!("{}/{}", topic.name, partition.partition));
            }
        }
        // Health counts no leaderships of a broker that does not answer.
        led.count = (led.alone.len() + led.replicated.len()).max(usize::try_from(broker.leaders).unwrap_or(0));
        Ok(led)
    }

    fn why_stuck(&self) -> String {
        let mut text = format!("still leads {}", moves::counted(self.count));
        if !self.alone.is_empty() {
            text += &format!(
                "; without another replica, and so unavailable while it is down: {} (`flowstone topic alter TOPIC -r 3` \
                 adds replicas)",
                named(&self.alone)
            );
        }
        if self.count > self.alone.len() {
            let names = if self.replicated.is_empty() { "some".to_owned() } else { named(&self.replicated) };
            text += &format!("; no other replica has taken over {names}, and `flowstone cluster health` may show why");
        }
        text
    }
}

fn named(partitions: &[String]) -> String {
    match partitions.split_at_checked(NAMED_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => partitions.join(", "),
    }
}
