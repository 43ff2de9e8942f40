//! Connects to one host, and logs in: with SCRAM, MD5, a password, a certificate, or as a trusted user.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256};
use postgres_protocol::message::frontend;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpStream, UnixStream};

use crate::error::Error;
use crate::target::{Binding, Host, Target};
use crate::tls;
use crate::wire::Wire;

// The requests in a message of the kind `Authentication`.
const OK: u32 = 0;
const CLEAR_TEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// Returns a connection on which the server has accepted the login.
pub(crate) async fn log_in(target: &Target, host: &Host, is_replication: bool) -> Result<Wire, Error> {
    let (mut wire, certificate_hash) = connect(target, host).await?;
    let parameters = [
        ("user", Some(target.user())),
        ("database", Some(target.database())),
        ("client_encoding", Some("UTF8")),
        ("application_name", target.application_name.as_deref()),
        ("options", target.options.as_deref()),
        ("replication", is_replication.then_some("database")),
    ];
    let parameters = parameters.map(|(name, value)| Some((name, value?)));
    frontend::startup_message(parameters.into_iter().flatten(), &mut wire.outgoing).map_err(unsendable)?;

    let (request, data) = next_request(&mut wire).await?;
    let offers = |name: &str| request == SASL && data.split(|byte| *byte == 0).any(|it| it == name.as_bytes());
    let hash = certificate_hash.filter(|_| target.channel_binding != Binding::Disable);
    let (mechanism, binding) = match hash {
        Some(hash) if offers(SCRAM_SHA_256_PLUS) => (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash)),
        _ if target.channel_binding == Binding::Require => {
            return Err(Error::Refused(format!("`channel_binding=require` needs TLS and SCRAM, which {host} lacks")));
        }
        // The server then refuses the login if it has offered the binding, and somebody has removed that offer.
        Some(_) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
        None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
    };
    match (request, <[u8; 4]>::try_from(&data[..])) {
        (OK, _) => return Ok(wire),
        (CLEAR_TEXT, _) => {
            let password = target.password(host)?;
            frontend::password_message(password.expose().as_bytes(), &mut wire.outgoing).map_err(unsendable)?;
        }
        (MD5, Ok(salt)) => {
            let hash = md5_hash(target.user().as_bytes(), target.password(host)?.expose().as_bytes(), salt);
            frontend::password_message(hash.as_bytes(), &mut wire.outgoing).map_err(unsendable)?;
        }
        _ if offers(mechanism) => {
            let mut scram = ScramSha256::new(target.password(host)?.expose().as_bytes(), binding);
            let unproven = |error| Error::Refused(format!("{host} has not proven that it knows the password: {error}"));
            frontend::sasl_initial_response(mechanism, scram.message(), &mut wire.outgoing).map_err(unsendable)?;
            scram.update(&expect(&mut wire, SASL_CONTINUE).await?).map_err(unproven)?;
            frontend::sasl_response(scram.message(), &mut wire.outgoing).map_err(unsendable)?;
            scram.finish(&expect(&mut wire, SASL_FINAL).await?).map_err(unproven)?;
        }
        _ => {
            return Err(Error::Refused(format!(
                "PostgreSQL at {host} asks for a login that is not supported, such as GSSAPI or OAuth; allow \
                 `scram-sha-256` or `cert` for this user in pg_hba.conf"
            )));
        }
    }
    expect(&mut wire, OK).await?;
    Ok(wire)
}

async fn connect(target: &Target, host: &Host) -> Result<(Wire, Option<Vec<u8>>), Error> {
    let unreachable = |error| Error::Unreachable(format!("cannot connect to PostgreSQL at {host}: {error}"));
    if host.is_socket() {
        let socket = UnixStream::connect(format!("{}/.s.PGSQL.{}", host.name, host.port)).await;
        return Ok((Wire::new(socket.map_err(unreachable)?), None));
    }
    let socket = TcpStream::connect((host.name.as_str(), host.port)).await.map_err(unreachable)?;
    let keepalive =
        TcpKeepalive::new().with_time(target.keepalives_idle).with_interval(Duration::from_secs(10)).with_retries(3);
    socket
        .set_nodelay(true)
        .and_then(|()| SockRef::from(&socket).set_tcp_keepalive(&keepalive))
        .map_err(unreachable)?;
    tls::negotiate(socket, target, host).await
}

async fn next_request(wire: &mut Wire) -> Result<(u32, Bytes), Error> {
    let (kind, body) = wire.receive().await?;
    match (kind, body.first_chunk()) {
        (b'R', Some(request)) => Ok((u32::from_be_bytes(*request), body.slice(4..))),
        (b'E', _) => Err(Error::reported(&body)),
        _ => Err(Error::unexpected(kind)),
    }
}

async fn expect(wire: &mut Wire, wanted: u32) -> Result<Bytes, Error> {
    match next_request(wire).await? {
        (request, data) if request == wanted => Ok(data),
        (request, _) => Err(Error::Protocol(format!("step {request} of a login, instead of {wanted}"))),
    }
}

pub(crate) fn unsendable(error: io::Error) -> Error {
    Error::Settings(format!("cannot send a text to PostgreSQL: {error}"))
}
