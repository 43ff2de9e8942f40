//! Reads a Flowstone cluster through gRPC.

mod access;
mod consumers;
mod sight;
mod topics;

use flowstone_client::{Client, ConfigSource};
use flowstone_inventory::Kind;
use flowstone_protocol::pb::{self, ResourceType};
use flowstone_registry::Remote;

use self::topics::Topics;
use super::{registry, schemas, spelling};
use crate::calls::{Known, why};
use crate::facts::Facts;
use crate::options::View;

/// The answers that several kinds need.
pub(super) struct Reader<'a> {
    client: &'a Client,
    registry: Option<&'a Remote>,
    view: View<'a>,
    login: Known<pb::WhoAmIResponse>,
    acls: Known<Vec<pb::Acl>>,
    topics: Topics,
}

impl<'a> Reader<'a> {
    pub(super) async fn open(client: &'a Client, registry: Option<&'a Remote>, view: View<'a>) -> Self {
        let admin = client.admin();
        let login = admin.call_controller(&pb::WhoAmIRequest {}).await.map_err(why);
        let acls = admin.call_controller(&pb::ListAclsRequest { with_subjects: true }).await;
        let mut acls = acls.map(|answer| answer.acls).map_err(why);
        // An owner who may not describe the cluster gets only the ACLs of its spaces.
        if acls.is_ok() && client.spaces().list_without_use().await.is_ok_and(|listed| !listed.is_complete) {
            acls = Err("the login sees only the ACLs of its spaces; it needs `describe` on the cluster".to_owned());
        }
        let topics = Topics::read(&admin, view, sight::hides(&login, &acls, ResourceType::Topic)).await;
        Self { client, registry, view, login, acls, topics }
    }

    pub(super) async fn read(&self, kind: Kind) -> Known<Facts> {
        let admin = &self.client.admin();
        let view = self.view;
        let topics = &self.topics;
        let hides = |resource| sight::hides(&self.login, &self.acls, resource);
        let of_groups = || Facts::missing(hides(ResourceType::Group).as_ref().or(topics.hidden.as_ref()));
        let of_subjects = || Facts::missing(hides(ResourceType::Subject).as_ref());
        match (kind, self.registry) {
            (Kind::Topics, _) => Ok(topics.names()),
            (Kind::TopicSettings, _) => Ok(topics.settings(view)),
            (Kind::Records, _) => Ok(topics.logs(admin).await),
            (Kind::GroupOffsets, _) => consumers::offsets(admin, view, of_groups()).await,
            (Kind::Queues, _) => consumers::queues(admin, view, of_groups()).await,
            (Kind::QueueProgress, _) => consumers::progress(admin, view, of_groups()).await,
            (Kind::Schemas, Some(remote)) => registry::versions(remote, view).await,
            (Kind::Schemas, None) => schemas::versions(&self.client.schemas(), view, of_subjects()).await,
            (Kind::SchemaSettings, Some(remote)) => registry::settings(remote, view).await,
            (Kind::SchemaSettings, None) => schemas::settings(&self.client.schemas(), view, of_subjects()).await,
            (Kind::Users, _) => access::users(admin).await,
            (Kind::Roles, _) => access::roles(admin).await,
            (Kind::Acls, _) => Ok(spelling::acls(self.acls.as_ref()?)),
            (Kind::Quotas, _) => access::quotas(admin).await,
            (Kind::Spaces, _) => access::spaces(&self.client.spaces()).await,
            (Kind::ClusterSettings, _) => self.settings().await,
            (Kind::Erasures, _) => Ok(topics.erasures(admin).await),
            (Kind::LostRanges, _) => Ok(topics.lost_ranges()),
            (Kind::Pins, _) => Ok(topics.pins()),
            (Kind::AuditLog | Kind::Usage | Kind::DeletedTopics, _) => Err("it is not read".to_owned()),
        }
    }

    async fn settings(&self) -> Known<Facts> {
        let mut facts = Facts::default();
        for setting in self.client.admin().cluster_config().await.map_err(why)? {
            // The name exists to tell two clusters apart.
            if setting.key != "cluster.name" && setting.key != "clock.ignored_brokers" {
                facts.setting(&[&setting.key], &setting.value, setting.source == ConfigSource::Default);
            }
        }
        Ok(facts)
    }
}
