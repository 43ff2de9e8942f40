//! Fixes the schemas in which a process reads and writes, at its start.

use flowstone_client::schemas::{self as api, RegisterSchema, Source};
use flowstone_client::{Client, ErrorCode};
use flowstone_registry::{ErrorKind as Cause, Loaded, Registry, Version};
use flowstone_schemas::{Form, Format, Newer, Schema as Parsed};
use futures::future::BoxFuture;

use super::catalog::Catalog;
use super::schema::{on_large_stack, parse};
use super::wire::{Fixed, Half, Role};
use crate::error::{Error, ErrorKind, Result};

impl Catalog {
    /// Checks all schemas, and changes nothing in the registry.
    pub(crate) fn check<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.fix_all(client, true))
    }

    /// Registers the app's own schemas of its outputs. Afterwards, all schemas are fixed.
    pub(crate) fn register<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.fix_all(client, false))
    }

    async fn fix_all(&self, client: &Client, is_check: bool) -> Result<()> {
        let (mut registered, mut others) = (Vec::new(), Vec::new());
        for wire in &self.wires {
            for half in wire.halves().filter(|half| half.fixed.get().is_none()) {
                match half.declared.own {
                    Some(own) if wire.role == Role::Output && self.remote.is_none() => registered.push((half, own)),
                    _ => others.push((half, wire.role == Role::Output)),
                }
            }
        }
        // The latest version of such a subject is not there yet.
        others.retain(|(half, _)| !is_check || registered.iter().all(|(it, _)| it.subject != half.subject));
        for (half, own) in registered {
            let fixed = register(client, &half.subject, own, is_check).await.map_err(|error| about(half, &error))?;
            if !is_check {
                half.fixed.get_or_init(|| fixed);
            }
        }
        for (half, is_written) in others {
            let fixed = self.look_up(client, half, is_written).await.map_err(|error| about(half, &error))?;
            half.fixed.get_or_init(|| fixed);
        }
        Ok(())
    }

    async fn look_up(&self, client: &Client, half: &Half, is_written: bool) -> Result<Fixed> {
        let (registry, subject) = (self.registry(client), &half.subject);
        let setup = |message: String| Error::new(ErrorKind::Setup, message);
        let own = match half.declared.own {
            Some(own) => Some(parsed(own).await?),
            None => None,
        };
        let (own, latest) = match (own, self.version(&registry, subject, Version::Latest).await?) {
            (Some(own), Some(latest)) => (own, latest),
            (None, Some(Loaded { schema, id, .. })) => return Ok(Fixed { schema, id: id.unwrap_or_default() }),
            (Some(schema), None) if !is_written => return Ok(Fixed { schema, id: 0 }),
            (_, None) if self.remote.is_some() => return Err(setup("it has no version; register one".to_owned())),
            (_, None) => {
                return Err(setup(format!(
                    "it has no version. Run `flowstone schema create {subject} FILE`, or give the app's own schema to \
                     `registered_with`"
                )));
            }
        };
        let (newest, mut reasons) = (latest.version.unwrap_or_default(), Vec::new());
        if !is_written {
            let (reader, writer) = (own.clone(), latest.schema.clone());
            reasons = blocking(move || on_large_stack(|| reader.cannot_read(&writer, Newer::Reader))).await?;
            if reasons.is_empty() {
                return Ok(Fixed { schema: own, id: 0 });
            }
        }
        let wanted = (own.format(), own.text(Form::Normalized));
        for number in (1..=newest).rev() {
            if let Some(Loaded { schema, id, .. }) = self.version(&registry, subject, Version::Number(number)).await?
                && (schema.format(), schema.text(Form::Normalized)) == wanted
            {
                return Ok(Fixed { schema: own, id: id.unwrap_or_default() });
            }
        }
        Err(setup(match is_written {
            true => {
                "the app's schema is no version of it. An app only reads another registry, so register it there".into()
            }
            false => format!("the app's schema cannot read version {newest}: {}", reasons.join("; ")),
        }))
    }

    /// Returns `None` if there is no such version.
    async fn version(&self, registry: &Registry, subject: &str, version: Version) -> Result<Option<Loaded>> {
        let error = match registry.load_version(subject, version).await {
            Ok(loaded) => return Ok(Some(loaded)),
            Err(error) => error,
        };
        match error.kind() {
            Cause::Unknown => Ok(None),
            Cause::InvalidSchema if version != Version::Latest => Ok(None),
            _ => Err(self.failure(&error)),
        }
    }

    /// Returns the app's error for one of the registry.
    pub(crate) fn failure(&self, error: &flowstone_registry::Error) -> Error {
        let kind = match error.kind() {
            Cause::Denied if self.remote.is_none() => ErrorKind::Denied,
            Cause::Unreachable => ErrorKind::Cluster,
            _ => ErrorKind::Setup,
        };
        Error::new(kind, error.to_string())
    }
}

async fn register(client: &Client, subject: &str, own: (Format, &'static str), is_check: bool) -> Result<Fixed> {
    let schema = parsed(own).await?;
    let format = match own.0 {
        Format::Avro => api::Format::Avro,
        Format::Protobuf => api::Format::Protobuf,
        _ => api::Format::Json,
    };
    let request = RegisterSchema::new(subject, Source::new(format, own.1)).validate_only(is_check);
    match client.schemas().register(request).await {
        Ok(registered) => Ok(Fixed { schema, id: registered.version.id }),
        Err(error) if error.is_retriable() || error.code() == ErrorCode::PermissionDenied => Err(error.into()),
        Err(error) => Err(Error::new(ErrorKind::Setup, format!("the app's schema is refused: {}", error.message()))),
    }
}

async fn parsed(own: (Format, &'static str)) -> Result<Parsed> {
    blocking(move || parse(own)).await
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(error.to_string()));
    done.map_err(|why| Error::new(ErrorKind::Definition, why))
}

fn about(half: &Half, error: &Error) -> Error {
    error.reworded(format!("cannot use subject `{}`: {error}", half.subject))
}
