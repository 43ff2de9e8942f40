//! The route `api/v1/session/oidc`: sends a browser to the identity provider, and logs it in when it comes back.
//!
//! A cookie holds the login's secret and the view to return to. The view is only ever the fragment of a relative URL,
//! so this route cannot redirect to another site.

use std::time::Duration;

use axum::body::Body;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flowstone_broker_node::access::Provider;
use flowstone_broker_node::names::repeated;
use flowstone_protocol::ErrorCode;
use flowstone_security::Secret;
use flowstone_security::code_flow::CodeFlow;
use flowstone_security::session::Session;
use http::{HeaderValue, Method, Response, StatusCode, header};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::cookies::Cookie;
use super::logins::Visit;
use super::port::Port;
use super::refusal::{Refusal, empty_response};
use super::session::wrong_method;
use super::websites::authority;

pub(super) const PATH: &str = "/api/v1/session/oidc";
/// The console, relative to [`PATH`], so that it holds behind any prefix of a proxy.
const CONSOLE: &str = "../../../ui/";
/// Time that a person has to log in at the provider.
const LOGIN_MAX: Duration = Duration::from_secs(15 * 60);
/// Maximum size of a view that is kept in the cookie. After a longer one, the console shows its first page.
const VIEW_BYTES_MAX: usize = 2800;
/// What browsers encode in the fragment of a URL.
const FRAGMENT: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

pub(super) async fn answer(port: &Port, visit: &Visit<'_>) -> Result<Response<Body>, Refusal> {
    if visit.head.method != Method::GET {
        return Ok(wrong_method("GET"));
    }
    let view = view(&parameter(visit, "return").unwrap_or_default())?;
    let provider = port.provider.as_ref().ok_or_else(|| {
        let refusal = Refusal::new(ErrorCode::Unsupported, "this broker offers no OIDC login; set `oidc.client_id`");
        refusal.with_status(StatusCode::NOT_FOUND)
    })?;
    visit.check_protected()?;
    let addressed = format!("{}://{}", visit.sender.scheme(), authority(visit.head).unwrap_or_default());
    let advertised = port.config.http.advertise.first();
    let back = advertised.map_or_else(|| format!("{addressed}{PATH}"), |url| format!("{url}{PATH}"));
    if ["state", "code", "error"].iter().any(|name| parameter(visit, name).is_some()) {
        return finish(provider, visit, &back).await;
    }
    // The cookie must be set for the host to which the browser comes back. `moved` prevents a loop behind a proxy that
    // changes `Host`.
    if advertised.is_some_and(|url| !url.origin().eq_ignore_ascii_case(&addressed))
        && parameter(visit, "moved").is_none()
    {
        return redirect(format!("{back}?moved=true&return={}", encoded(&view)));
    }
    let flow = CodeFlow::generate();
    let mut response = match provider.login_url(&flow, &back).await {
        Ok(url) => redirect(url)?,
        Err(why) => return failed(&why, &view),
    };
    let value = format!("{}.{}", flow.secret.expose(), URL_SAFE_NO_PAD.encode(view));
    Cookie::oidc(visit.node.cluster).write(response.headers_mut(), &value, LOGIN_MAX);
    Ok(response)
}

/// Handles a browser that comes back from the provider.
async fn finish(provider: &Provider, visit: &Visit<'_>, back: &str) -> Result<Response<Body>, Refusal> {
    let cookie = Cookie::oidc(visit.node.cluster);
    let state = Secret::new(parameter(visit, "state").unwrap_or_default());
    let begun = cookie.read(&visit.head.headers).and_then(|value| value.split_once('.'));
    let begun = begun.map(|(secret, view)| (CodeFlow { secret: Secret::new(secret) }, view));
    let (flow, kept_view) = begun.filter(|(flow, _)| flow.state() == state).ok_or_else(|| {
        Refusal::forbidden("`state` is not that of a login which this browser has begun lately; open the console again")
    })?;
    let view = view(&String::from_utf8_lossy(&URL_SAFE_NO_PAD.decode(kept_view).unwrap_or_default()))?;
    let mut response = match log_in(provider, visit, &flow, back).await {
        Ok(session) => {
            let mut response = redirect(format!("{CONSOLE}{view}"))?;
            visit.keep(&session, response.headers_mut());
            response
        }
        Err(why) => failed(&why, &view)?,
    };
    cookie.remove(response.headers_mut());
    Ok(response)
}

async fn log_in(provider: &Provider, visit: &Visit<'_>, flow: &CodeFlow, back: &str) -> Result<Session, String> {
    let (access, origin) = (&visit.node.access, &visit.sender.origin);
    let tokens = match parameter(visit, "code") {
        Some(code) => provider.tokens(flow, back, &code).await,
        None => {
            let error = parameter(visit, "error").unwrap_or_default();
            Err(format!("the identity provider has refused the login with `{}`", repeated(&error)))
        }
    };
    let tokens = tokens.inspect_err(|why| access.audit.login("unknown", origin.ip(), "OIDC", Some(why)))?;
    let session = access.session_by_id_token(origin, &tokens, &provider.client_id, &flow.nonce()).await;
    session.map_err(|error| error.message)
}

/// Checks that `text` is a view of the console, and returns it as the fragment of a URL.
fn view(text: &str) -> Result<String, Refusal> {
    if !text.is_empty() && !text.starts_with('#') {
        return Err(Refusal::forbidden("`return` must be a view of the console, such as `#/topics`"));
    }
    let view = utf8_percent_encode(text, FRAGMENT).to_string();
    Ok(if view.len() <= VIEW_BYTES_MAX { view } else { String::new() })
}

fn failed(why: &str, view: &str) -> Result<Response<Body>, Refusal> {
    redirect(format!("{CONSOLE}?login_error={}{view}", encoded(why)))
}

fn redirect(to: String) -> Result<Response<Body>, Refusal> {
    let to = HeaderValue::try_from(to).map_err(|_| Refusal::invalid("the next step of the login is not a URL"))?;
    let mut response = empty_response(StatusCode::SEE_OTHER);
    response.headers_mut().insert(header::LOCATION, to);
    Ok(response)
}

fn parameter(visit: &Visit<'_>, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(visit.head.uri.query()?.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

fn encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}
