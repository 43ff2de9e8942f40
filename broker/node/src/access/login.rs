//! The broker's side of a SASL login. gRPC and Kafka's protocol carry the same messages.

use std::fmt;
use std::sync::Arc;

use flowstone_broker_net::sockets::origin::Origin;
use flowstone_protocol::{Error, ErrorCode};
use flowstone_security::scram::{self, Challenge, ClientFirst, Hash, ScramError};
use flowstone_security::{oauth, plain};

use super::authentication::{Access, Attempt};
use super::caller::Caller;
use super::identity::unauthenticated;
use crate::names::repeated;

/// A login in progress on one connection or stream.
pub struct Login {
    access: Arc<Access>,
    origin: Origin,
    expects: Expects,
}

/// Kind of SASL message that the broker expects next from a client that is logging in.
enum Expects {
    Password,
    Jwt,
    ScramFirst(Hash),
    /// There is a challenge for each password of the user. All have sent the same message.
    ScramFinal(Hash, Vec<(Challenge, Attempt)>),
    /// No further message is expected, because the login has succeeded or failed.
    Nothing,
}

/// The broker's answer to one message of a login.
#[derive(Debug)]
pub struct Step {
    /// SASL message for the client; may be empty.
    pub reply: Vec<u8>,
    /// The client that has logged in; `None` while the login needs another message.
    pub caller: Option<Caller>,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("origin", &self.origin).finish_non_exhaustive()
    }
}

impl Login {
    /// Begins a login with the SASL mechanism of this name.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the connection does not offer the mechanism.
    pub fn new(access: &Arc<Access>, origin: Origin, mechanism: &str) -> Result<Self, Error> {
        let offered = access.mechanisms(&origin);
        if !offered.contains(&mechanism) {
            let why = match mechanism {
                "PLAIN" => "needs TLS",
                "OAUTHBEARER" => "needs `oidc.issuer` in the broker's configuration",
                _ => "is not known",
            };
            let message = format!("SASL mechanism `{}` {why}; use one of: {}", repeated(mechanism), offered.join(", "));
            return Err(Error::new(ErrorCode::Unsupported, message));
        }
        let expects = match Hash::from_mechanism(mechanism) {
            Some(hash) => Expects::ScramFirst(hash),
            None if mechanism == "PLAIN" => Expects::Password,
            None => Expects::Jwt,
        };
        Ok(Self { access: Arc::clone(access), origin, expects })
    }

    /// Returns whether the client's next message contains a JWT.
    pub fn expects_jwt(&self) -> bool {
        matches!(self.expects, Expects::Jwt)
    }

    /// Handles the client's next SASL message in this login.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the login fails. A failed login cannot be continued.
    pub async fn step(&mut self, message: &[u8]) -> Result<Step, Error> {
        let (access, origin) = (&self.access, &self.origin);
        let malformed = |mechanism: &str, why: &dyn fmt::Display| {
            access.audit.login("unknown", origin.ip(), mechanism, Some("malformed message"));
            unauthenticated(format!("the {mechanism} message is malformed: {why}"))
        };
        let (reply, caller) = match std::mem::replace(&mut self.expects, Expects::Nothing) {
            Expects::Password => {
                let (user, password) = plain::parse(message).map_err(|why| malformed("PLAIN", &why))?;
                (Vec::new(), access.with_password(origin, &user, &password).await?)
            }
            Expects::Jwt => {
                let token = oauth::parse(message).map_err(|why| malformed("OAUTHBEARER", &why))?;
                (Vec::new(), access.with_jwt(origin, token.expose()).await?)
            }
            Expects::ScramFirst(hash) => {
                let first = ClientFirst::parse(hash, message).map_err(|why| malformed(hash.mechanism(), &why))?;
                let (nonce, mut challenges, mut reply) = (scram::nonce(), Vec::new(), None);
                for (keys, attempt) in access.begin(first.user(), &[hash]) {
                    let (challenge, message) = first.clone().challenge(keys, &nonce);
                    challenges.push((challenge, attempt));
                    reply.get_or_insert(message);
                }
                let reply = reply.expect("even an unknown user has keys");
                self.expects = Expects::ScramFinal(hash, challenges);
                return Ok(Step { reply, caller: None });
            }
            Expects::ScramFinal(hash, challenges) => {
                let tried = challenges.into_iter().map(|(challenge, attempt)| (challenge.finish(message), attempt));
                let (proved, attempt) = tried.min_by_key(|(proved, _)| proved.is_err()).expect("there is a challenge");
                let reply = match proved {
                    Ok(reply) => Some(reply),
                    Err(ScramError::WrongProof) => None,
                    Err(why) => return Err(malformed(hash.mechanism(), &why)),
                };
                let caller = access.finish(origin, hash.mechanism(), attempt, reply.is_some()).await?;
                (reply.unwrap_or_default(), caller)
            }
            Expects::Nothing => return Err(unauthenticated("a message arrived after the end of the login")),
        };
        Ok(Step { reply, caller: Some(caller) })
    }
}
