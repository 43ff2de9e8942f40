//! Starts a broker whose HTTP port serves the API and the console. Neither crate knows the other.

use crate::connect::registry::OtherRegistry;
use crate::failure::Failure;
use flowstone_broker::{Broker, Config, ConfigError, Listeners, RunningBroker, StartError, http};
use flowstone_client::schemas::{GetSchema, Schema};
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Client, Error};
use flowstone_registry::Remote;
use flowstone_web::{Limits, Sharing, Slots, Web};
use futures::future::BoxFuture;
use std::path::PathBuf;
use std::sync::Arc;

/// Starts a broker like `Broker::start`, with the API and the console on `listen.http`, and with buckets.
pub(crate) async fn start_broker(config: Config) -> Result<RunningBroker, StartError> {
    config.check()?;
    let (streams, searches) = (config.http.streams, config.http.searches);
    let web = Web::new(Limits { request_bytes: config.limits.request_bytes, streams, searches });
    if let Some(remote) = other_registry(&config)? {
        web.use_registry(remote);
    }
    let streams = LimitedSlots { limit: http::Limit::HttpStreams, own: streams, slots: web.streams() };
    let searches = LimitedSlots { limit: http::Limit::HttpSearches, own: searches, slots: web.searches() };
    let site = http::Site::new(move |visitor, request| web.answer(Arc::new(Visitor(visitor)), request));
    let site = site.with_registry(flowstone_web::is_of_registry, flowstone_web::is_public_in_registry);
    let site = site.with_limit(streams).with_limit(searches);
    let buckets = crate::bucket::open(&config)?;
    let mut listeners = Listeners::bind(&config).await?.with_site(site);
    if let Some(bucket) = buckets.archive {
        listeners = listeners.with_store(bucket);
    }
    if let Some(bucket) = buckets.parcels {
        listeners = listeners.with_parcel_store(bucket);
    }
    Broker::start_on(config, listeners).await
}

/// Returns the registry that `http.registry` names, if it names one. Reads its CA file, and sends no request.
fn other_registry(config: &Config) -> Result<Option<Remote>, ConfigError> {
    let http = &config.http;
    let path = |path: &PathBuf| Some(path.clone()).filter(|path| !path.as_os_str().is_empty());
    let other = OtherRegistry {
        registry: Some(http.registry.clone()),
        registry_user: Some(http.registry_user.clone()).filter(|user| !user.is_empty()),
        registry_password_file: path(&http.registry_password_file),
        registry_token_file: path(&http.registry_token_file),
        registry_ca: path(&http.registry_ca),
        registry_password: None,
    };
    let conflict = |why: &str| ConfigError::Conflict(format!("http.registry: {why}"));
    if http.registry.is_empty() && other.has_login() {
        return Err(conflict("it is not set, but its login or CA is; set the URL too"));
    }
    other.remote().map_err(|failure| match failure {
        Failure::Error { message, .. } => conflict(&message),
        Failure::OutputClosed => conflict("it cannot be used"),
    })
}

/// A limit of the API, as one of the broker's shared limits.
struct LimitedSlots {
    limit: http::Limit,
    /// The value in the broker's configuration.
    own: usize,
    slots: Slots,
}

impl http::Limited for LimitedSlots {
    fn apply(&self, overrides: &http::LimitOverrides) {
        self.slots.allow(overrides.or(self.limit, self.own));
    }

    fn uses(&self, detail: http::Detail) -> Vec<http::LimitUse> {
        vec![http::LimitUse::of_parts(self.limit, self.slots.max(), detail, self.slots.taken())]
    }
}

/// The broker's visitor, with the types of the client crate.
struct Visitor(http::Visitor);

impl flowstone_web::Visitor for Visitor {
    fn principal(&self) -> &str {
        self.0.principal()
    }

    fn client_key(&self, sharing: Sharing) -> String {
        self.0.sharing_key(sharing == Sharing::Address)
    }

    fn connect(&self) -> Result<Client, Error> {
        let visitor = self.0.clone();
        Client::relayed(self.0.broker_id(), move |broker| visitor.open(broker)).connect_lazy()
    }

    fn may_store_requests(&self) -> bool {
        self.0.may_store_requests()
    }

    fn local_schema(&self, request: &GetSchema) -> BoxFuture<'static, Option<Schema>> {
        let found = self.0.local_schema(request.to_pb());
        Box::pin(async move { Schema::from_pb(found.await?).ok() })
    }

    fn check(&self, operation: Operation, resource: &Resource) -> Result<(), Error> {
        let (operation, resource) = permission(operation, resource)?;
        Ok(self.0.check(operation, resource)?)
    }

    fn may(&self, operation: Operation, resource: &Resource) -> bool {
        permission(operation, resource).is_ok_and(|(operation, resource)| self.0.may(operation, resource))
    }

    fn revoked(&self, operation: Operation, resource: Resource) -> BoxFuture<'static, Error> {
        let visitor = self.0.clone();
        Box::pin(async move {
            match permission(operation, &resource) {
                Ok((operation, resource)) => visitor.revoked(operation, resource).await.into(),
                Err(error) => error,
            }
        })
    }
}

/// Converts a permission to the broker's types. Fails for one that no request needs, such as `all`.
fn permission(operation: Operation, resource: &Resource) -> Result<(http::Operation, http::Resource<'_>), Error> {
    let unknown = || Error::other(format!("brokers do not check {operation:?} on {resource:?}; report this bug"));
    let operation = match operation {
        Operation::Read => http::Operation::Read,
        Operation::Write => http::Operation::Write,
        Operation::Create => http::Operation::Create,
        Operation::Delete => http::Operation::Delete,
        Operation::Alter => http::Operation::Alter,
        Operation::Describe => http::Operation::Describe,
        Operation::AlterConfigs => http::Operation::AlterConfigs,
        Operation::DescribeConfigs => http::Operation::DescribeConfigs,
        _ => return Err(unknown()),
    };
    let resource = match resource {
        Resource::Topic(name) => http::Resource::Topic(name),
        Resource::Group(name) => http::Resource::Group(name),
        Resource::TransactionalId(name) => http::Resource::TransactionalId(name),
        Resource::Subject(name) => http::Resource::Subject(name),
        Resource::Cluster => http::Resource::Cluster,
        _ => return Err(unknown()),
    };
    Ok((operation, resource))
}
