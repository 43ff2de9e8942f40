//! Registers a starting broker with the controller.

use std::time::{Duration, Instant};

use flowstone_broker_net::peer::is_misdirected;
use flowstone_protocol::peer::{RegisterRequest, RegisterResponse};
use flowstone_protocol::{BrokerId, Error, ErrorCode};

use crate::readiness::Readiness;

/// Timeout of one request by which a broker registers with the controller. It allows for two commits on slow disks,
/// because a starting broker has measured nothing yet. The connection's pings find a dead controller sooner.
pub const ANSWER_MAX: Duration = Duration::from_secs(15);
/// Interval between two attempts to register.
const REGISTER_EVERY: Duration = Duration::from_millis(100);
/// How long registering may take before the delay is logged. Brokers that start together usually register sooner.
const LOG_AFTER: Duration = Duration::from_secs(3);
/// Interval between log messages saying that this broker is still not registered.
const LOG_EVERY: Duration = Duration::from_secs(30);

/// Registers this broker with the controller. The closure `contacts` returns the brokers that may be the controller.
/// The closure `register` sends `request` to one of them. Tries these brokers in turn until the registration is
/// accepted.
///
/// # Errors
/// The controller's error, if the controller keeps refusing the registration for the duration `patience`. The wait
/// gives an earlier session of this broker time to expire. A permanent error is returned at once.
pub async fn register<C, R, F>(
    contacts: C,
    register: R,
    request: &RegisterRequest,
    patience: Duration,
    readiness: &Readiness,
) -> Result<RegisterResponse, Error>
where
    C: Fn() -> Vec<BrokerId>,
    R: Fn(BrokerId, RegisterRequest) -> F,
    F: Future<Output = Result<RegisterResponse, Error>>,
{
    let mut refused_since: Option<Instant> = None;
    let mut hint = None;
    let (began, mut logged_at) = (Instant::now(), None::<Instant>);
    loop {
        let (mut why, mut was_refused) = (None, false);
        for broker in hint.take().into_iter().chain(contacts()) {
            match register(broker, request.clone()).await {
                Ok(response) => return Ok(response),
                // The controller has not spoken. Its address may soon be corrected, or another broker may take over.
                Err(error) if is_misdirected(&error) => why = Some(error),
                Err(error) => {
                    hint = error.leader_hint.as_ref().map(|(leader, _)| *leader).filter(|leader| *leader != broker);
                    if error.code == ErrorCode::InvalidRequest && !error.is_retriable() {
                        // Trying again does not change this error.
                        return Err(error);
                    }
                    if !error.is_retriable() || error.code == ErrorCode::InvalidRequest {
                        let since = *refused_since.get_or_insert_with(Instant::now);
                        if since.elapsed() > patience {
                            return Err(error);
                        }
                        tracing::debug!(%broker, %error, "registration refused; retrying");
                        (why, was_refused) = (Some(error), true);
                        break;
                    }
                    why = Some(error);
                    if hint.is_some() {
                        break;
                    }
                }
            }
        }
        if !was_refused && hint.is_none() {
            // No controller was reached, so the next refusal may come from another controller.
            refused_since = None;
        }
        let why = why.map_or_else(|| "no other broker is known yet".to_owned(), |error| error.message);
        let is_due = logged_at.map_or(began.elapsed() > LOG_AFTER, |said| said.elapsed() > LOG_EVERY);
        if is_due {
            // The first message is not a warning, because the other brokers may be starting too.
            match logged_at {
                None => tracing::info!(%why, "waiting to register with the controller"),
                Some(_) => tracing::warn!(%why, "still not registered with the controller; retrying"),
            }
            logged_at = Some(Instant::now());
        }
        readiness.hold("registration", format!("this broker is not registered with the controller yet: {why}"));
        tokio::time::sleep(REGISTER_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;
    use crate::partitions::open::LocalReplicas;

    /// Registers with a fake controller, whose broker id is 2. The closure `say` gets the number of the attempt, and
    /// returns the controller's response.
    async fn register_at(
        patience: Duration,
        say: impl Fn(u32) -> Result<RegisterResponse, Error>,
    ) -> (u32, Result<RegisterResponse, Error>) {
        let (tries, readiness) = (Mutex::new(0), Readiness::new(LocalReplicas::default()));
        let contacts = || vec![BrokerId::new(2)];
        let ask = |_, _| {
            let mut tries = tries.lock().expect("not poisoned");
            *tries += 1;
            std::future::ready(say(*tries))
        };
        let registered = register(contacts, ask, &RegisterRequest::default(), patience, &readiness).await;
        (tries.into_inner().expect("not poisoned"), registered)
    }

    #[tokio::test]
    async fn address_that_leads_to_another_broker_is_no_refusal() {
        let message = "broker 1 tried to connect to broker 2 but has reached broker 3";
        let say = |attempt| match attempt {
            1 | 2 => Err(Error::new(ErrorCode::PermissionDenied, message)),
            _ => Ok(RegisterResponse::default()),
        };
        let (tries, registered) = register_at(Duration::ZERO, say).await;
        assert_eq!((tries, registered.is_ok()), (3, true));
    }

    #[tokio::test]
    async fn persistent_refusal_ends_registration_after_patience() {
        let refused = || Err(Error::new(ErrorCode::Unsupported, "its release is too old"));
        let nobody = || Err(Error::new(ErrorCode::NotLeader, "it is not the controller, and knows of none"));
        let (tries, registered) = register_at(Duration::ZERO, |_| refused()).await;
        assert_eq!((tries, registered.expect_err("it holds").code), (1, ErrorCode::Unsupported));
        // No controller answers between the two refusals, for longer than `patience`. The second refusal comes from
        // another controller.
        let (patience, began) = (Duration::from_secs(2), Mutex::new(None));
        let (_, registered) = register_at(patience, |attempt| {
            let mut began = began.lock().expect("not poisoned");
            match (attempt, *began) {
                (1, _) => {
                    *began = Some(Instant::now());
                    refused()
                }
                (_, Some(since)) if since.elapsed() <= patience => nobody(),
                (_, Some(_)) => {
                    *began = None;
                    refused()
                }
                (_, None) => Ok(RegisterResponse::default()),
            }
        })
        .await;
        registered.expect("the next controller registered it");
    }
}
