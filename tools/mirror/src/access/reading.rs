//! Reads the source's lists: from Flowstone's client port if users are copied, and otherwise with Kafka's protocol.

use std::fmt;
use std::time::Duration;

use flowstone_client::Client;
use flowstone_coordination::config::cluster::SECURITY_ACCESS;
use flowstone_inventory::Kind;
use flowstone_inventory::census::COPIED;
use flowstone_protocol::pb;

use super::spaces::SourceSpaces;
use crate::file::{AccessKinds, MirrorFile, Names};
use crate::problems::some_of;
use crate::source::{self, Broker, Cluster, ErrorKind, Link, Product, Source};

/// What the source has handed out.
#[derive(Default)]
pub(super) struct Read {
    /// The source's part of a request; `None` if the source cannot be reached.
    pub(super) request: Option<pb::CopyAccessRequest>,
    /// `None` if the copies of spaces are to stay as they are.
    pub(super) spaces: Option<SourceSpaces>,
    pub(super) failures: Vec<String>,
    pub(super) notes: Vec<String>,
    /// Whether the source is known to have `security.access=enforce`.
    pub(super) is_enforced: bool,
    /// The kinds of which the source has got some from a mirror, while it was a standby itself.
    pub(super) copied: Vec<Kind>,
}

pub(super) struct Reader {
    kinds: AccessKinds,
    everything: bool,
    topics: Names,
    timeout: Duration,
    source: Source,
    /// The connection to a Kafka port, if its last pass has not failed.
    link: Option<(Broker, Link)>,
    /// Grows with each failed pass, and selects the broker.
    turn: usize,
    /// The last answer of the client port that had lists.
    known: pb::ReadAccessResponse,
}

impl Reader {
    pub(super) fn new(file: &MirrorFile, timeout: Duration) -> Self {
        let source = Source::new(file.from.clone());
        let known = pb::ReadAccessResponse::default();
        Self {
            kinds: file.access,
            everything: file.everything,
            topics: file.topics.clone(),
            timeout,
            source,
            link: None,
            turn: 0,
            known,
        }
    }

    pub(super) async fn read(&mut self) -> Read {
        let mut read = Read::default();
        if let Err(error) = self.read_into(&mut read).await {
            read.failures.push(error.message);
            self.turn += 1;
        }
        read
    }

    async fn read_into(&mut self, read: &mut Read) -> source::Result<()> {
        let cluster = self.source.cluster(&|name| self.topics.matches(name)).await?;
        let product = self.source.product(&cluster).await?;
        if let Product::Flowstone(census) = &product {
            read.copied = census.values(COPIED).filter_map(Kind::named).collect();
            let mut settings = census.values(Kind::ClusterSettings.name());
            read.is_enforced = settings.any(|setting| setting.split_once('=') == Some((SECURITY_ACCESS, "enforce")));
        }
        if let (true, Product::Flowstone(census)) = (self.kinds.spaces, &product) {
            // Without spaces, a copier need not reach the client port.
            let spaces =
                if census.has(Kind::Spaces.name()) { self.spaces(&cluster).await } else { Ok(SourceSpaces::default()) };
            read.spaces =
                spaces.map_err(|why| read.failures.push(format!("cannot read the source's spaces: {why}"))).ok();
        }
        if !(self.kinds.users || self.kinds.acls || self.kinds.quotas) {
            read.request =
                Some(pb::CopyAccessRequest { source_cluster_id: cluster.id.to_string(), ..Default::default() });
            return Ok(());
        }
        // `everything` asks only for what the source has and can hand out.
        let is_needless = self.everything && (has_no_users(&product) || matches!(product, Product::Kafka));
        if self.kinds.users && !is_needless {
            match self.with_users(&cluster).await {
                Ok(request) => {
                    read.request = Some(request);
                    return Ok(());
                }
                // Revoked ACLs must still follow.
                Err(why) => read.failures.push(format!("cannot read the source's users: {why}")),
            }
        }
        let before = read.failures.len();
        let (broker, mut link) = self.connected(&cluster).await?;
        without_users((self.kinds, self.everything), &product, &broker, &mut link, read).await;
        self.link = (!link.is_broken()).then_some((broker, link));
        self.turn += usize::from(read.failures.len() > before);
        Ok(())
    }

    async fn client(&mut self, cluster: &Cluster) -> Result<Client, String> {
        let client = self.source.client(cluster, self.timeout).await.map_err(|error| error.message)?;
        client.ok_or_else(|| "set `from.server` to its client ports".to_owned())
    }

    async fn spaces(&mut self, cluster: &Cluster) -> Result<SourceSpaces, String> {
        let client = self.client(cluster).await?;
        SourceSpaces::read(&client).await.inspect_err(|_| self.source.forget_client())
    }

    async fn with_users(&mut self, cluster: &Cluster) -> Result<pb::CopyAccessRequest, String> {
        let request = pb::ReadAccessRequest { known_digest: self.known.digest };
        let answer = self.client(cluster).await?.security().read_access(request).await;
        let answer = answer.inspect_err(|_| self.source.forget_client()).map_err(|error| error.to_string())?;
        self.known = pb::ReadAccessResponse { lists: answer.lists.or(self.known.lists.take()), ..answer };
        let mut lists = self.known.lists.clone().ok_or("the answer has no lists")?;
        lists.acls.take_if(|_| !self.kinds.acls);
        lists.quotas.take_if(|_| !self.kinds.quotas);
        Ok(pb::CopyAccessRequest {
            source_cluster_id: self.known.cluster_id.clone(),
            lists: Some(lists),
            ..Default::default()
        })
    }

    /// Returns a connection to a broker that the cluster counts as live. Others may have old lists.
    async fn connected(&mut self, cluster: &Cluster) -> source::Result<(Broker, Link)> {
        let open = self.link.take();
        let broker = cluster.brokers[self.turn % cluster.brokers.len()].clone();
        match open.filter(|(of, _)| *of == broker) {
            Some(open) => Ok(open),
            None => self.source.connect(&broker).await.map(|link| (broker, link)),
        }
    }
}

/// Reads each list on its own, so that a refused one does not hold back the others.
async fn without_users(
    (kinds, everything): (AccessKinds, bool),
    product: &Product,
    broker: &Broker,
    link: &mut Link,
    read: &mut Read,
) {
    let lacks_subjects = matches!(product, Product::Kafka);
    let mut lists = pb::AccessLists::default();
    let mut password_users = Vec::new();
    if kinds.acls {
        match link.acls(!lacks_subjects, everything).await {
            Ok(acls) => lists.acls = acls.map(|acls| pb::ListAclsResponse { acls, copied: Vec::new() }),
            Err(error) => read.failures.push(format!("cannot copy the ACLs: {error}")),
        }
    }
    if kinds.quotas {
        match link.quotas().await {
            Ok((quotas, others)) => {
                lists.quotas = Some(pb::ListQuotasResponse { quotas, copied: Vec::new() });
                let reason = "quotas not copied, since these names cannot have quotas at the destination";
                read.notes.extend((!others.is_empty()).then(|| format!("{reason}: {}", some_of(&others, ", "))));
            }
            Err(error) => read.failures.push(format!("cannot copy the quotas: {error}")),
        }
    }
    match link.password_users().await {
        Ok(users) => password_users = users,
        // Hosted services keep their users elsewhere.
        Err(error) if error.kind == ErrorKind::Unsupported => {
            read.notes.push("the source does not list its users, and none of them is copied".to_owned());
        }
        Err(error) => read.failures.push(format!("it is unknown which users cannot log in: {error}")),
    }
    if kinds.users && has_no_users(product) && password_users.is_empty() {
        lists.principals = Some(pb::ListPrincipalsResponse::default());
    }
    let source_cluster_id = broker.cluster.to_string();
    read.request = Some(pb::CopyAccessRequest {
        source_cluster_id,
        lists: Some(lists),
        password_users,
        lacks_subjects,
        ..Default::default()
    });
}

fn has_no_users(product: &Product) -> bool {
    matches!(product, Product::Flowstone(census) if !census.has(Kind::Users.name()))
}

/// Leaves out the keys of passwords.
impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("kinds", &self.kinds).finish_non_exhaustive()
    }
}
