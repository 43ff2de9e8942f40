//! Tests of the schema registry's calls, and of the validation of records.

mod calls;
mod permissions;
mod validation;

use flowstone_api::coordinators_client::CoordinatorsClient;
use flowstone_api::schemas_client::SchemasClient;
use flowstone_protocol::{Error, pb};
use tonic::transport::Channel;

use crate::single::world::{error_of, until};

pub(crate) fn source(format: pb::SchemaFormat, text: &str) -> pb::SchemaSource {
    pb::SchemaSource { format: format.into(), text: text.to_owned(), ..Default::default() }
}

pub(crate) fn avro(text: &str) -> pb::SchemaSource {
    source(pb::SchemaFormat::Avro, text)
}

/// Adds a reference to version 1 of `subject`.
fn referring(mut source: pb::SchemaSource, name: &str, subject: &str) -> pb::SchemaSource {
    source.references.push(pb::SchemaReference { name: name.to_owned(), subject: subject.to_owned(), version: 1 });
    source
}

/// Returns an Avro record with these fields.
fn record(name: &str, fields: &str) -> String {
    format!(r#"{{"type":"record","name":"{name}","fields":[{fields}]}}"#)
}

fn answer<T>(result: Result<tonic::Response<T>, tonic::Status>) -> Result<T, Error> {
    result.map(tonic::Response::into_inner).map_err(|status| error_of(&status))
}

pub(crate) struct Registry(SchemasClient<Channel>);

impl Registry {
    /// Waits until the broker behind `channel` is the coordinator.
    pub(crate) async fn at(channel: Channel) -> Self {
        let mut client = SchemasClient::new(channel.clone());
        until("the registry's coordinator", async || {
            let kind = pb::CoordinatorKind::Schemas.into();
            let request = pb::FindCoordinatorsRequest { kind, keys: vec![String::new()] };
            CoordinatorsClient::new(channel.clone()).find_coordinators(request).await.ok()?;
            client.describe_schema_settings(pb::DescribeSchemaSettingsRequest::default()).await.ok()
        })
        .await;
        Self(client)
    }

    async fn send(&mut self, request: pb::RegisterSchemaRequest) -> Result<pb::SchemaVersion, Error> {
        Ok(answer(self.0.register_schema(request).await)?.version.expect("a version"))
    }

    async fn register(&mut self, subject: &str, source: pb::SchemaSource) -> Result<pb::SchemaVersion, Error> {
        self.send(pb::RegisterSchemaRequest { subject: subject.into(), source: Some(source), ..Default::default() })
            .await
    }

    /// Registers Avro, and returns the version and the id.
    pub(crate) async fn add(&mut self, subject: &str, text: &str) -> Result<(i32, i32), Error> {
        self.register(subject, avro(text)).await.map(|version| (version.version, version.id))
    }

    async fn look_up(&mut self, subject: &str, source: pb::SchemaSource) -> Result<i32, Error> {
        let request = pb::LookUpSchemaRequest { subject: subject.into(), source: Some(source), ..Default::default() };
        Ok(answer(self.0.look_up_schema(request).await)?.version.expect("a version").version)
    }

    async fn get(&mut self, id: i32) -> Result<pb::GetSchemaResponse, Error> {
        answer(
            self.0.get_schema(pb::GetSchemaRequest { id: Some(id), with_versions: true, ..Default::default() }).await,
        )
    }

    async fn delete(&mut self, subject: &str, permanent: bool) -> Result<Vec<i32>, Error> {
        let request = pb::DeleteSchemaVersionsRequest { subject: subject.into(), version: 0, permanent, import: false };
        Ok(answer(self.0.delete_schema_versions(request).await)?.versions)
    }

    async fn set_level(&mut self, subject: &str, level: pb::SchemaCompatibility) {
        let set = Some(pb::SchemaSettings { compatibility: level.into(), ..Default::default() });
        let request = pb::AlterSchemaSettingsRequest { subject: subject.into(), set, ..Default::default() };
        self.0.alter_schema_settings(request).await.expect("altered");
    }
}
