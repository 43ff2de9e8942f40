//! Runs the client's side of a SCRAM login at a broker, using the gRPC call `Auth.Login`.

use std::sync::{Arc, Mutex};

use flowstone_api::auth_client::AuthClient;
use flowstone_protocol::pb;
use flowstone_security::scram::{self, ClientLogin, Hash, SaltedPassword, ScramError};
use futures::channel::mpsc;
use tonic::transport::Channel;

use crate::address::ServerAddress;
use crate::error::{Error, ErrorCode, Result};
use crate::locked;
use crate::secret::SecretText;

/// Largest message that the client accepts from a broker during a login, in bytes.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// A user who logs in with a password.
#[derive(Debug)]
pub(super) struct ScramUser {
    name: String,
    hash: Hash,
    /// Cache of the salted password hash, which is the same for all brokers. The mutex is held while the hash is
    /// computed, so that concurrent logins compute it only once. It is locked only on threads for blocking work.
    salted: Arc<Mutex<SaltedPassword>>,
}

impl ScramUser {
    pub(super) fn new(name: String, hash: Hash) -> Self {
        Self { name, hash, salted: Arc::default() }
    }

    /// Logs in with SCRAM at the broker at `address`. Returns the login token that the broker issues.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the broker refuses the password, or cannot prove that it has the user's SCRAM credentials.
    /// This error is [final](Error::is_final): it is not retried.
    pub(super) async fn log_in(
        &self,
        password: &SecretText,
        address: &ServerAddress,
        channel: Channel,
    ) -> Result<String> {
        let refused = |why: &str| {
            Error::new(ErrorCode::Unauthenticated, format!("cannot log in as `{}` at {address}: {why}", self.name))
        };
        let invalid = |error: ScramError| refused(&error.to_string());
        let failed = |status| match Error::from_status(address, status) {
            error if error.code() == ErrorCode::Unauthenticated && error.is_of_broker() => refused(error.message()),
            error => error,
        };
        let cut_short = || Error::unreachable(format!("the broker at {address} ended the login without an answer"));

        let (requests, outbound) = mpsc::unbounded();
        let send = |mechanism: &str, data: Vec<u8>| {
            // If the stream has ended, reading the next response reports that.
            let _ = requests.unbounded_send(pb::LoginRequest { mechanism: mechanism.to_owned(), data: data.into() });
        };
        let (login, first) = ClientLogin::start(self.hash, &self.name, password, &scram::nonce());
        send(self.hash.mechanism(), first);
        let mut auth = AuthClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let mut responses = auth.login(outbound).await.map_err(failed)?.into_inner();

        let challenge = responses.message().await.map_err(failed)?.ok_or_else(cut_short)?;
        let salted = self.salted.clone();
        let prove = move || login.prove_cached(&challenge.data, &mut locked(&salted));
        let (proof, message) = crate::run_blocking(prove).await?.map_err(invalid)?;
        send("", message);

        let last = responses.message().await.map_err(failed)?.ok_or_else(cut_short)?;
        proof.finish(&last.data).map_err(invalid)?;
        if last.token.is_empty() {
            return Err(refused("the broker sent no token; is it a Flowstone broker?"));
        }
        Ok(last.token)
    }
}
