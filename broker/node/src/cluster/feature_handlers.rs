//! [`FeatureHandlers`]: finds the handler of a call that a crate above this one has declared.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use flowstone_protocol::peer::ForwardRequest;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use futures::future::{self, BoxFuture};
use parking_lot::RwLock;

use super::broker_calls::{Table, node_call_names, unsupported};
use crate::access::Caller;

type Answering = BoxFuture<'static, Result<Bytes, Error>>;
/// Begins to answer a call. Returns `None` if its feature has stopped.
type Handler = Box<dyn Fn(Caller, ForwardRequest) -> Option<Answering> + Send + Sync>;

/// The handlers of all features. The lock is never held across an `await`.
#[derive(Default)]
pub struct FeatureHandlers(RwLock<Served>);

#[derive(Default)]
struct Served {
    /// The references are weak, like those in the handlers, because each feature holds the node.
    features: Vec<Weak<dyn Send + Sync>>,
    by_name: HashMap<&'static str, Handler>,
}

impl FeatureHandlers {
    /// Has `feature` answer the calls of `table`, for as long as it exists.
    ///
    /// # Panics
    /// If one of the names is served already.
    pub fn add<H: Send + Sync + 'static>(&self, feature: &Arc<H>, table: Table<H>) {
        let mut served = self.0.write();
        served.features.push(Arc::downgrade(feature) as Weak<dyn Send + Sync>);
        for (name, answer) in table {
            let feature = Arc::downgrade(feature);
            let handler = move |caller: Caller, message: ForwardRequest| -> Option<Answering> {
                let feature = feature.upgrade()?;
                Some(Box::pin(async move { answer(&*feature, &caller, message).await }))
            };
            served.insert(name, Box::new(handler));
        }
    }

    /// Answers on the broker `me` a call of the broker `from`.
    pub(super) fn answer(&self, me: BrokerId, from: BrokerId, message: ForwardRequest) -> Answering {
        let served = self.0.read();
        let not_ready =
            || Error::new(ErrorCode::LeaderNotReady, format!("broker {me} is starting or stopping; try again"));
        let is_ready = !served.features.is_empty() && served.features.iter().all(|it| it.strong_count() > 0);
        let answering = match served.by_name.get(message.method.as_str()) {
            _ if !is_ready => Err(not_ready()),
            Some(handler) => handler(Caller::broker(from), message).ok_or_else(not_ready),
            None => Err(unsupported(me, &message.method)),
        };
        answering.unwrap_or_else(|error| Box::pin(future::err(error)))
    }
}

impl Served {
    fn insert(&mut self, name: &'static str, handler: Handler) {
        let is_new = node_call_names().all(|own| own != name) && self.by_name.insert(name, handler).is_none();
        assert!(is_new, "two calls between brokers have the name `{name}`");
    }
}

impl fmt::Debug for FeatureHandlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FeatureHandlers").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::cluster::broker_calls::{Answer, BrokerCall, Running, Runs, answer};

    crate::broker_calls! {
        @types malformed = malformed;
        Double(u32) -> u32, Harmless, "Double";
    }

    fn malformed(call: &str, _reason: String) -> Error {
        Error::new(ErrorCode::InvalidRequest, call.to_owned())
    }

    struct Feature;

    impl Runs<Double> for Feature {
        fn run<'a>(&'a self, _caller: &'a Caller, Double(number): Double) -> Running<'a, Double> {
            Box::pin(future::ok(2 * number))
        }
    }

    fn add(handlers: &FeatureHandlers, name: &'static str) -> Arc<Feature> {
        let feature = Arc::new(Feature);
        handlers.add(&feature, vec![(name, answer::<Double, Feature> as Answer<Feature>)]);
        feature
    }

    #[test]
    fn call_is_answered_by_its_name_while_all_features_exist() {
        let (handlers, call) = (FeatureHandlers::default(), Double(21).to_message());
        let ask = |message: &ForwardRequest| {
            let answering = handlers.answer(BrokerId::new(1), BrokerId::new(2), message.clone());
            answering.now_or_never().expect("nothing waits").map_err(|error| error.code)
        };
        assert_eq!(ask(&call), Err(ErrorCode::LeaderNotReady));
        let (_feature, other) = (add(&handlers, Double::NAME), add(&handlers, "Other"));
        assert_eq!(ask(&call), Ok(Bytes::from_static(&[8, 42])));
        let cut = ForwardRequest { request: call.request.slice(..1), ..call.clone() };
        assert_eq!(ask(&cut), Err(ErrorCode::InvalidRequest));
        let unknown = ForwardRequest { method: "Triple".to_owned(), ..call.clone() };
        assert_eq!(ask(&unknown), Err(ErrorCode::Unsupported));
        drop(other);
        assert_eq!(ask(&call), Err(ErrorCode::LeaderNotReady));
    }

    #[test]
    #[should_panic(expected = "have the name `Double`")]
    fn name_of_another_feature_stops_the_start() {
        let handlers = FeatureHandlers::default();
        add(&handlers, Double::NAME);
        add(&handlers, Double::NAME);
    }

    #[test]
    #[should_panic(expected = "have the name `CreateTopic`")]
    fn name_of_the_node_stops_the_start() {
        add(&FeatureHandlers::default(), "CreateTopic");
    }
}
