//! The table of routes, and the search for a request's route in it.

use axum::body::Body;
use flowstone_client::ErrorCode;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Response, StatusCode, header};
use percent_encoding::percent_decode_str;

use crate::call::{Call, Names};
use crate::failure::Failure;
use crate::query::Query;

/// What a handler returns.
pub(crate) type Answer = Result<Response<Body>, Failure>;

/// Stands in a path for a name that the parameter `name` gives. Browsers and proxies rewrite `..` and `%2F` in a path.
pub(crate) const NAMED_IN_QUERY: &str = "-";
/// The placeholder that stays encoded, because it may stand for any bytes.
const ENCODED: &str = "key";

/// One method on one path.
pub struct Route {
    /// The HTTP method.
    pub method: Method,
    /// The path below `/api/v1/`, with placeholders: `topics/{topic}/records`.
    pub path: &'static str,
    /// The query parameters that the route accepts, apart from `name`. A request with another one is refused, except
    /// on the route for webhooks.
    pub parameters: &'static [&'static str],
    pub(crate) takes_other_parameters: bool,
    handler: Box<dyn Fn(Call) -> BoxFuture<'static, Answer> + Send + Sync>,
}

impl Route {
    pub(crate) fn new<F: Future<Output = Answer> + Send + 'static>(
        method: Method,
        path: &'static str,
        parameters: &'static [&'static str],
        handler: fn(Call) -> F,
    ) -> Self {
        Self {
            method,
            path,
            parameters,
            takes_other_parameters: false,
            handler: Box::new(move |call| Box::pin(handler(call))),
        }
    }

    /// Leaves it to the handler to check the parameters that are not the route's.
    pub(crate) fn taking_other_parameters(self) -> Self {
        Self { takes_other_parameters: true, ..self }
    }

    pub(crate) fn handle(&self, call: Call) -> BoxFuture<'static, Answer> {
        (self.handler)(call)
    }

    fn has_path(&self, path: &str) -> bool {
        let mut given = path.split('/');
        let fits =
            |wanted: &str, given: &str| if wanted.starts_with('{') { !given.is_empty() } else { wanted == given };
        self.path.split('/').all(|wanted| given.next().is_some_and(|given| fits(wanted, given)))
            && given.next().is_none()
    }

    fn names_in(&self, path: &str) -> Result<Names, Failure> {
        let placeholders = self.path.split('/').zip(path.split('/'));
        placeholders
            .filter_map(|(wanted, given)| Some((wanted.strip_prefix('{')?.strip_suffix('}')?, given)))
            .map(|(placeholder, given)| match percent_decode_str(given).decode_utf8() {
                _ if placeholder == ENCODED => Ok((placeholder, given.to_owned())),
                Ok(name) => Ok((placeholder, name.into_owned())),
                Err(_) => Err(Failure::invalid(format!("the {placeholder} in the path is not UTF-8"))),
            })
            .collect()
    }
}

/// Finds the first route that has this method and path. Takes `name` out of `query` if the path refers to it.
pub(crate) fn find<'a>(
    routes: &'a [Route],
    method: &Method,
    path: &str,
    query: &mut Query,
) -> Result<(&'a Route, Names), Failure> {
    let on_path = || routes.iter().filter(|route| route.has_path(path));
    let Some(route) = on_path().find(|route| route.method == method) else {
        let methods: Vec<_> = on_path().map(|route| route.method.as_str()).collect();
        return Err(if methods.is_empty() { not_found() } else { wrong_method(method, &methods.join(", ")) });
    };
    let mut names = route.names_in(path)?;
    if let Some((_, first)) = names.first_mut().filter(|(_, first)| first == NAMED_IN_QUERY)
        && let Some(name) = query.take("name")?
    {
        *first = name;
    }
    Ok((route, names))
}

pub(crate) fn not_found() -> Failure {
    let message = "there is no such path; /api/v1/openapi.json lists the routes, and the console is at /ui/";
    Failure::new(ErrorCode::Unsupported, message).with_status(StatusCode::NOT_FOUND)
}

pub(crate) fn wrong_method(method: &Method, allowed: &str) -> Failure {
    let allow = HeaderValue::from_str(allowed).expect("names of methods are ASCII");
    Failure::new(ErrorCode::Unsupported, format!("this path has no method {method}; use {allowed}"))
        .with_status(StatusCode::METHOD_NOT_ALLOWED)
        .with_header(header::ALLOW, allow)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the path of the route and its names, or the status of the refusal.
    fn found(method: Method, target: &str) -> Result<(&'static str, Vec<String>), u16> {
        let route = |method, path| Route::new(method, path, &[], |_| std::future::pending());
        let routes = [route(Method::GET, "groups"), route(Method::GET, "groups/{group}/at/{partition}")];
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut query = Query::parse(query).expect("a valid query");
        find(&routes, &method, path, &mut query)
            .and_then(|found| query.refuse_all_but(&[]).map(|()| found))
            .map(|(route, names)| (route.path, names.into_iter().map(|(_, name)| name).collect()))
            .map_err(|failure| failure.status().as_u16())
    }

    #[test]
    fn names_are_decoded_or_come_from_the_query() {
        for (target, group) in [("a%2Fb+c/at/1", "a/b+c"), ("-/at/1?name=..", ".."), ("-/at/1", "-")] {
            let names = vec![group.to_owned(), "1".to_owned()];
            assert_eq!(found(Method::GET, &format!("groups/{target}")), Ok(("groups/{group}/at/{partition}", names)));
        }
    }

    #[test]
    fn wrong_paths_methods_and_names_are_refused() {
        assert_eq!(found(Method::GET, "groups"), Ok(("groups", vec![])));
        assert_eq!(found(Method::POST, "groups"), Err(405));
        for path in ["groups/", "groups//at/1", "groups/a/at", "groups/a/at/1/2", ""] {
            assert_eq!(found(Method::GET, path), Err(404), "{path}");
        }
        assert_eq!(found(Method::GET, "groups/%FF/at/1"), Err(400));
        assert_eq!(found(Method::GET, "groups/a/at/1?name=b"), Err(400));
    }
}
