//! The port for the HTTP API and the console (`listen.http`).
//!
//! ```text
//!   listener --> requests --> sender, websites --> logins --> request_body --> Site --> response_body
//!   TLS, limits               proxies, CORS        |                           the program's routes
//!                                                  session, oidc_login: the routes below `api/v1/session`
//! ```
//!
//! This module decides who may send a request, and as whom. It never knows what the site does with the request.

mod cookies;
mod listener;
mod logins;
mod oidc_login;
mod port;
mod refusal;
mod request_body;
mod requests;
mod response_body;
mod sender;
mod session;
mod visitor;
mod websites;

pub use self::listener::serve;
pub use self::port::{Port, Site};
pub use self::visitor::{LocalSchemas, Visitor};
