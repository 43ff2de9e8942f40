//! Calls to the schema registry, which first ask a broker for its coordinator.

use std::net::SocketAddr;

use flowstone_api::coordinators_client::CoordinatorsClient;
use flowstone_api::schemas_client::SchemasClient;
use flowstone_protocol::{Error, ErrorCode, pb};
use tonic::transport::Channel;

use crate::channels::lazy_channel;
use crate::cluster::{error_of, soon, until};

/// Asks the broker at `ask` for the coordinator, which creates `__schemas`. Returns its id and a client of it.
pub async fn coordinator(ask: SocketAddr) -> Result<(i32, SchemasClient<Channel>), Error> {
    let request = pb::FindCoordinatorsRequest { kind: pb::CoordinatorKind::Schemas.into(), keys: vec![String::new()] };
    let answer = soon("the coordinator", CoordinatorsClient::new(lazy_channel(ask)).find_coordinators(request)).await;
    let found = answer.map_err(error_of)?.into_inner().coordinators.remove(0);
    let broker = found.broker.ok_or_else(|| Error::new(ErrorCode::NoLeader, format!("{:?}", found.error)))?;
    Ok((broker.broker_id, SchemasClient::new(lazy_channel(broker.address.parse().expect("an address")))))
}

/// Registers an Avro record named `name` under the subject `subject`, and returns its id. Tries again after any error.
pub async fn register(ask: SocketAddr, subject: &str, name: &str) -> i32 {
    let text = format!(r#"{{"type":"record","name":"{name}","fields":[]}}"#);
    let source = Some(pb::SchemaSource { text, ..Default::default() });
    let request = pb::RegisterSchemaRequest { subject: subject.to_owned(), source, ..Default::default() };
    until("a registration", async || {
        let (_, mut client) = coordinator(ask).await.map_err(|error| error.to_string())?;
        let answer = soon("an id", client.register_schema(request.clone())).await;
        Ok(answer.map_err(|status| status.to_string())?.into_inner().version.expect("a version").id)
    })
    .await
}

/// Returns the name of the record that [`register`] has stored with this id; `None` if the id is unknown.
pub async fn name_of(ask: SocketAddr, id: i32) -> Option<String> {
    until("a schema", async || {
        let (_, mut client) = coordinator(ask).await.map_err(|error| error.to_string())?;
        let request = pb::GetSchemaRequest { id: Some(id), ..Default::default() };
        match soon("an answer", client.get_schema(request)).await.map_err(error_of) {
            Ok(answer) => {
                let text = answer.into_inner().source.expect("a source").text;
                let (_, name) = text.split_once(r#""name":""#).expect("a record");
                Ok(name.split('"').next().map(str::to_owned))
            }
            Err(error) if error.code == ErrorCode::UnknownSchema => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    })
    .await
}
