//! Metrics of the autopilot.

use std::fmt;
use std::sync::Weak;

use flowstone_autopilot::{Action, Mode, ObstacleKind};
use flowstone_broker_node::metrics::Metrics;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::helm::Helm;
use crate::shown::{broken_rule, kind_name, load_share};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ActionLabels {
    rule: &'static str,
    kind: &'static str,
    result: &'static str,
}

/// Counts the actions that this broker has carried out as the controller.
#[derive(Debug)]
pub(crate) struct Actions(Family<ActionLabels, Counter>);

impl Actions {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        let (family, help) = (Family::default(), "Actions that the autopilot has begun or tried on this broker");
        metrics.register(|registry| registry.register("autopilot_actions", help, Family::clone(&family)));
        Self(family)
    }

    pub(crate) fn count(&self, action: &Action, is_ok: bool) {
        let (rule, kind) = (action.rule.as_str(), kind_name(action.kind));
        self.0.get_or_create(&ActionLabels { rule, kind, result: if is_ok { "ok" } else { "failed" } }).inc();
    }
}

/// Reports the autopilot's status. Only a controller that has planned has values, so no other broker shows a false 0.
#[derive(Debug)]
pub(crate) struct Gauges(pub(crate) Weak<Helm>);

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(status) = self.0.upgrade().and_then(|helm| helm.last_seen()) else { return Ok(()) };
        let of_kind = |kind| status.obstacles.iter().filter(|it| it.kind == kind).count();
        let obstacles = status.obstacles.iter().filter_map(broken_rule).count();
        let is_active = status.settings.mode == Mode::On && !status.is_paused;
        let maintained = status.brokers.iter().filter(|it| it.maintained_until.is_some()).count();
        let unhealed = of_kind(ObstacleKind::CannotHeal);
        let planned = [
            (
                "autopilot_cannot_heal",
                "Reasons why replicas stay on dead brokers or faulty disks until a person acts",
                unhealed,
            ),
            ("autopilot_obstacles", "Things that the autopilot should do and cannot", obstacles),
            ("autopilot_brakes", "Reasons why the autopilot holds back", status.obstacles.len() - obstacles),
            ("autopilot_advice", "Changes that the autopilot would begin if it were active", status.advice.len()),
        ];
        let always = [
            ("autopilot_active", "1 if the autopilot is on and not paused", usize::from(is_active)),
            ("autopilot_moves", "Moves of the autopilot that are under way", status.moves.len()),
            ("brokers_in_maintenance", "Brokers in maintenance", maintained),
        ];
        for (name, help, value) in planned.into_iter().filter(|_| status.settings.mode != Mode::Off).chain(always) {
            ConstGauge::new(value as i64).encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        let help = "Estimated share of a broker's cores that its replicas take, averaged over `autopilot.window`";
        let mut loads = encoder.encode_descriptor("autopilot_broker_load", help, None, MetricType::Gauge)?;
        for (broker, share) in status.brokers.iter().filter_map(|it| Some((it.broker, load_share(it)?))) {
            ConstGauge::new(share).encode(loads.encode_family(&[("broker", broker.to_string())])?)?;
        }
        Ok(())
    }
}
