//! A fake server that implements only the gRPC service `Auth`. Tests can make it violate the SCRAM protocol.

use std::sync::{Arc, Mutex, MutexGuard};

use flowstone_api::ErrorStatus;
use flowstone_api::auth_server::{Auth, AuthServer};
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_security::Secret;
use flowstone_security::scram::{self, ClientFirst, Hash, ITERATIONS, Keys};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::{Request, Response, Status, Streaming};

use super::secured::PASSWORD;

/// How the server breaks the rules of SCRAM.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lie {
    Iterations(u64),
    ForeignNonce,
    WrongSignature,
    NoSignature,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) lie: Option<Lie>,
    /// The only token that `WhoAmI` accepts. Each login replaces it.
    pub(crate) valid_token: String,
    pub(crate) logins: usize,
    pub(crate) proofs: usize,
    /// Login tokens that clients have presented in `WhoAmI` calls to this fake server.
    pub(crate) shown: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct FakeAuth {
    pub(crate) address: String,
    state: Arc<Mutex<State>>,
}

impl FakeAuth {
    pub(crate) async fn start(state: State) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let fake = Self { address: listener.local_addr().unwrap().to_string(), state: Arc::new(Mutex::new(state)) };
        let server = tonic::transport::Server::builder().add_service(AuthServer::new(fake.clone()));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        fake
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Runs the server's side of one SCRAM login. Returns `None` if the client abandons the login.
    async fn exchange(&self, mut requests: Streaming<pb::LoginRequest>, reply: impl Fn(Vec<u8>, String)) -> Option<()> {
        let first = requests.message().await.ok()??;
        let hash = Hash::from_mechanism(&first.mechanism).unwrap();
        let lie = self.state().lie;
        let keys = Keys::generate(hash, &Secret::new(PASSWORD));
        let (challenge, text) = ClientFirst::parse(hash, &first.data).unwrap().challenge(keys, &scram::nonce());
        let text = String::from_utf8(text).unwrap();
        let text = match lie {
            Some(Lie::Iterations(count)) => text.replace(&format!(",i={ITERATIONS}"), &format!(",i={count}")),
            Some(Lie::ForeignNonce) => text.replacen("r=", "r=other", 1),
            _ => text,
        };
        reply(text.into_bytes(), String::new());
        let proof = requests.message().await.ok()??;
        let mut state = self.state();
        state.proofs += 1;
        let signature = match lie {
            Some(Lie::WrongSignature) => format!("v={}=", "A".repeat(43)).into_bytes(),
            Some(Lie::NoSignature) => Vec::new(),
            _ => challenge.finish(&proof.data).unwrap(),
        };
        state.logins += 1;
        state.valid_token = format!("token-{}", state.logins);
        reply(signature, state.valid_token.clone());
        Some(())
    }
}

#[tonic::async_trait]
impl Auth for FakeAuth {
    type LoginStream = UnboundedReceiverStream<Result<pb::LoginResponse, Status>>;

    async fn login(
        &self,
        request: Request<Streaming<pb::LoginRequest>>,
    ) -> Result<Response<Self::LoginStream>, Status> {
        let (responses, stream) = mpsc::unbounded_channel();
        let reply =
            move |data: Vec<u8>, token| drop(responses.send(Ok(pb::LoginResponse { data: data.into(), token })));
        let fake = self.clone();
        tokio::spawn(async move { fake.exchange(request.into_inner(), reply).await });
        Ok(Response::new(stream.into()))
    }

    async fn who_am_i(&self, request: Request<pb::WhoAmIRequest>) -> Result<Response<pb::WhoAmIResponse>, Status> {
        let header = request.metadata().get("authorization").unwrap().to_str().unwrap();
        let token = header.strip_prefix("Bearer ").unwrap().to_owned();
        let mut state = self.state();
        state.shown.push(token.clone());
        match token == state.valid_token {
            true => Ok(Response::new(pb::WhoAmIResponse { principal: token, ..Default::default() })),
            false => Err(Error::new(ErrorCode::Unauthenticated, "the token has expired").to_status()),
        }
    }
}
