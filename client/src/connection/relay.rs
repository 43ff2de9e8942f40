//! Connects a client that runs inside a broker. That broker opens the connections, and vouches for the client's user.

use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;

use super::connector::Transport;
use crate::address::ServerAddress;
use crate::error::{Error, ErrorCode, Result};

type Opening = BoxFuture<'static, Result<Box<dyn Transport>>>;

/// Opens a connection to the broker with a given id.
pub(crate) struct Relay {
    /// Id of the broker in which the client runs.
    pub(crate) own_broker: i32,
    open: Box<dyn Fn(i32) -> Opening + Send + Sync>,
}

impl Relay {
    pub(crate) fn new<T, E, F>(own_broker: i32, open: impl Fn(i32) -> F + Send + Sync + 'static) -> Self
    where
        T: Transport + 'static,
        E: fmt::Display,
        F: Future<Output = std::result::Result<T, E>> + Send + 'static,
    {
        let open = move |broker| -> Opening {
            let opening = open(broker);
            Box::pin(async move {
                let opened = opening.await.map_err(|error| Error::unreachable(error.to_string()))?;
                Ok(Box::new(opened) as Box<dyn Transport>)
            })
        };
        Self { own_broker, open: Box::new(open) }
    }

    /// Returns the id of the broker that `address` stands for.
    ///
    /// # Errors
    /// `UNSUPPORTED` for `HOST:PORT` and `unix:PATH`, which would bypass the relay.
    pub(super) fn broker_at(address: &ServerAddress) -> Result<i32> {
        address.broker_id().ok_or_else(|| {
            let message = format!("a relayed client cannot connect to {address}; it reaches brokers only by their ids");
            Error::new(ErrorCode::Unsupported, message).into_final()
        })
    }

    pub(super) async fn open(&self, broker: i32, within: Duration) -> Result<Box<dyn Transport>> {
        let late = |_| Error::unreachable(format!("broker {broker} did not answer in {within:?}; is it running?"));
        tokio::time::timeout(within, (self.open)(broker)).await.map_err(late)?
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay").field("own_broker", &self.own_broker).finish_non_exhaustive()
    }
}
