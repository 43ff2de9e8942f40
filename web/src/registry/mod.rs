//! Confluent's REST API of the schema registry, at the root of the port. The routes only translate to
//! [`Client::schemas`](flowstone_client::Client::schemas): the registry's coordinator decides, and checks permissions.
//!
//! Unlike below `/api/v1/`, unknown parameters and fields are ignored, since each client sends some of its own.
//! `dry_run` is refused, and so are those values of Confluent's API whose ignoring would give a wrong result.

mod answers;
mod errors;
mod ids;
mod lists;
pub(crate) mod paths;
mod request;
mod settings;
mod submitted;
mod versions;

use std::sync::Arc;

use axum::body::Body;
use http::request::Parts;
use http::{HeaderValue, Method, Response, header};
use serde_json::json;

use crate::call::{Call, Shared};
use crate::failure::Failure;
use crate::query::Query;
use crate::route::{self, Answer, Route};
use crate::visitor::Visitor;

/// Returns the routes. The most used ones come first.
pub(crate) fn routes() -> Vec<Route> {
    const GET: Method = Method::GET;
    const POST: Method = Method::POST;
    const PUT: Method = Method::PUT;
    const DELETE: Method = Method::DELETE;

    vec![
        Route::new(GET, "schemas/ids/{id}", &[], ids::schema),
        Route::new(GET, "schemas/guids/{guid}", &[], ids::schema),
        Route::new(POST, "subjects/{subject}/versions", &[], submitted::register),
        Route::new(POST, "subjects/{subject}", &[], submitted::look_up),
        Route::new(GET, "subjects/{subject}/versions/{version}", &[], versions::version),
        Route::new(GET, "schemas/ids/{id}/schema", &[], ids::text),
        Route::new(GET, "schemas/ids/{id}/subjects", &[], ids::subjects),
        Route::new(GET, "schemas/ids/{id}/versions", &[], ids::versions),
        Route::new(GET, "schemas/guids/{guid}/ids", &[], ids::ids),
        Route::new(GET, "schemas/types", &[], lists::types),
        Route::new(GET, "schemas", &[], lists::schemas),
        Route::new(GET, "subjects", &[], lists::subjects),
        Route::new(DELETE, "subjects/{subject}", &[], versions::delete),
        Route::new(GET, "subjects/{subject}/metadata", &[], versions::latest_with_metadata),
        Route::new(GET, "subjects/{subject}/versions", &[], lists::versions),
        Route::new(DELETE, "subjects/{subject}/versions/{version}", &[], versions::delete),
        Route::new(GET, "subjects/{subject}/versions/{version}/schema", &[], versions::text),
        Route::new(GET, "subjects/{subject}/versions/{version}/referencedby", &[], versions::referrers),
        Route::new(POST, "compatibility/subjects/{subject}/versions", &[], submitted::check),
        Route::new(POST, "compatibility/subjects/{subject}/versions/{version}", &[], submitted::check),
        Route::new(GET, "config", &[], settings::config),
        Route::new(PUT, "config", &[], settings::set_config),
        Route::new(DELETE, "config", &[], settings::reset_config),
        Route::new(GET, "config/{subject}", &[], settings::config),
        Route::new(PUT, "config/{subject}", &[], settings::set_config),
        Route::new(DELETE, "config/{subject}", &[], settings::reset_config),
        Route::new(GET, "mode", &[], settings::mode),
        Route::new(PUT, "mode", &[], settings::set_mode),
        Route::new(DELETE, "mode", &[], settings::reset_mode),
        Route::new(GET, "mode/{subject}", &[], settings::mode),
        Route::new(PUT, "mode/{subject}", &[], settings::set_mode),
        Route::new(DELETE, "mode/{subject}", &[], settings::reset_mode),
        Route::new(GET, "contexts", &[], lists::contexts),
        Route::new(GET, "v1/metadata/id", &[], cluster_id),
        Route::new(GET, "v1/metadata/version", &[], release),
        Route::new(GET, "v1/metadata/visibility", &[], lists::visibility),
        Route::new(GET, "", &[], probe),
    ]
}

/// Answers a request for which [`paths::is_of_registry`] holds.
pub(crate) async fn answer(
    routes: &[Route],
    shared: Arc<Shared>,
    visitor: Arc<dyn Visitor>,
    head: Parts,
    body: Body,
) -> Response<Body> {
    let media_type = answers::media_type(&head.headers);
    let routed = async {
        let path = paths::below_root(head.uri.path())?;
        let mut query = Query::parse(head.uri.query().unwrap_or_default())?;
        let method = if head.method == Method::HEAD { &Method::GET } else { &head.method };
        let (route, names) = route::find(routes, method, &path, &mut query).map_err(|it| paths::explain(&path, it))?;
        if query.flag("dry_run")? {
            return Err(Failure::invalid("the schema registry has no `dry_run`, so nothing was done"));
        }
        route.handle(Call::new(visitor, names, query, head.headers, body, shared)).await
    };
    let mut response = routed.await.unwrap_or_else(errors::into_response);
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

async fn cluster_id(call: Call) -> Answer {
    let id = request::soon(call.client()?.admin().describe_cluster()).await?.cluster_id;
    let clusters = json!({"kafka-cluster": id, "schema-registry-cluster": "schema-registry"});
    answers::value(json!({"id": "", "scope": {"path": [], "clusters": clusters}}))
}

async fn release(_: Call) -> Answer {
    answers::value(json!({"version": env!("CARGO_PKG_VERSION"), "commitId": ""}))
}

/// Tools ask for the root to see whether the registry's server is up.
async fn probe(_: Call) -> Answer {
    answers::value(json!({}))
}
