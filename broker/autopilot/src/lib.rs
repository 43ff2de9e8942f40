//! The autopilot's part in a broker. Every broker measures the partitions that it leads, and reports them. The
//! controller drives the state machine of `flowstone_autopilot`, and carries out its actions.
//!
//! This crate decides no move, and stores nothing but the metadata's commands.
//!
//! | module | job |
//! |---|---|
//! | `meter`, `reporter`, `wire` | a partition's load; the task that sends it to the controller; the messages |
//! | `broker_calls` | the calls between brokers |
//! | `helm`, `driver` | the state machine while this broker is the controller; the task that steps it |
//! | [`calls`], `shown`, `notes`, `metrics` | administrators' calls; the state for them, for the health and for Prometheus |

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

mod broker_calls;
pub mod calls;
mod driver;
mod helm;
mod meter;
mod metrics;
mod notes;
mod reporter;
mod shown;
mod wire;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_node::admin::balancer::{Balancer, RebalancePlan};
use flowstone_broker_node::clock;
use flowstone_broker_node::node::Node;
use flowstone_protocol::{Error, TopicPartition};
use futures::future::{BoxFuture, FutureExt};

pub use self::broker_calls::CALL_NAMES;
use self::helm::Helm;
use self::metrics::{Actions, Gauges};
use self::reporter::ChosenLeaders;

/// One broker's state of the autopilot.
#[derive(Debug)]
pub struct Pilot {
    helm: Arc<Helm>,
    chosen: ChosenLeaders,
}

impl Pilot {
    /// Connects the autopilot to `node`. Returns its tasks, which own it. The caller spawns them, and aborts them at the
    /// end.
    pub fn start(node: &Arc<Node>) -> [BoxFuture<'static, ()>; 2] {
        let helm = Arc::new(Helm::new(node));
        let pilot = Arc::new(Self { helm: Arc::clone(&helm), chosen: ChosenLeaders::default() });
        let weak = Arc::downgrade(&pilot);
        node.feature_calls.add(&helm, broker_calls::table());
        node.balancer.get_or_init(|| weak);
        node.metrics.watch(Gauges(Arc::downgrade(&helm)));
        let noted = Arc::downgrade(&helm);
        node.health_notes.add(move |table| {
            let seen = noted.upgrade().and_then(|helm| helm.last_seen());
            notes::of(table, seen.as_deref(), clock::now())
        });
        let reporting = async move { pilot.report().await };
        [reporting.boxed(), driver::run(helm, Actions::new(&node.metrics)).boxed()]
    }

    async fn report(&self) {
        reporter::run(&self.helm.node, &self.chosen).await;
    }
}

impl Balancer for Pilot {
    fn plan(
        &self,
        sizes: HashMap<TopicPartition, u64>,
        copies_max: usize,
        leaders_only: bool,
    ) -> BoxFuture<'_, Result<RebalancePlan, Error>> {
        Box::pin(self.helm.with(move |state, table, usage| {
            let plan = state.autopilot.rebalance(table, usage, &sizes, copies_max, leaders_only, Instant::now());
            RebalancePlan { moves: plan.moves.into_iter().zip(plan.reasons).collect(), transfers: plan.transfers }
        }))
    }

    fn leader_chosen(&self, tp: TopicPartition) {
        self.chosen.add(tp);
    }
}
