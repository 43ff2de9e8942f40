//! Reads the source's lists: from Flowstone's client port if users are copied, and otherwise with Kafka's protocol.

use std::fmt;
use std::time::Duration;

use flowstone_protocol::pb;

use crate::file::{AccessKinds, MirrorFile};
use crate::problems::some_of;
use crate::source::{self, Broker, ErrorKind, Link, Source};

/// What the source has handed out.
#[derive(Default)]
pub(super) struct Read {
    /// The source's part of a request; `None` if the source cannot be reached.
    pub(super) request: Option<pb::CopyAccessRequest>,
    pub(super) failures: Vec<String>,
    pub(super) notes: Vec<String>,
}

pub(super) struct Reader {
    kinds: AccessKinds,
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
        Self { kinds: file.access, timeout, source, link: None, turn: 0, known }
    }

    pub(super) async fn read(&mut self) -> Read {
        let mut read = Read::default();
        if self.kinds.users {
            match self.with_users().await {
                Ok(request) => return Read { request: Some(request), ..read },
                // Revoked ACLs must still follow.
                Err(why) => read.failures.push(format!("cannot read the users at `from.server`: {why}")),
            }
        }
        let before = read.failures.len();
        match self.connected().await {
            Ok((broker, mut link)) => {
                without_users(self.kinds, &broker, &mut link, &mut read).await;
                self.link = (!link.is_broken()).then_some((broker, link));
            }
            Err(error) => read.failures.push(error.message),
        }
        self.turn += usize::from(read.failures.len() > before);
        read
    }

    async fn with_users(&mut self) -> Result<pb::CopyAccessRequest, String> {
        let request = pb::ReadAccessRequest { known_digest: self.known.digest };
        let cluster = self.source.cluster(&|_| false).await.map_err(|error| error.message)?;
        let client = self.source.client(&cluster, self.timeout).await.map_err(|error| error.message)?;
        let answer = client.ok_or("it is not set")?.security().read_access(request).await;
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
    async fn connected(&mut self) -> source::Result<(Broker, Link)> {
        let (open, cluster) = (self.link.take(), self.source.cluster(&|_| false).await?);
        let broker = cluster.brokers[self.turn % cluster.brokers.len()].clone();
        match open.filter(|(of, _)| *of == broker) {
            Some(open) => Ok(open),
            None => self.source.connect(&broker).await.map(|link| (broker, link)),
        }
    }
}

/// Reads each list on its own, so that a refused one does not hold back the others.
async fn without_users(kinds: AccessKinds, broker: &Broker, link: &mut Link, read: &mut Read) {
    let (mut lists, mut password_users) = (pb::AccessLists::default(), Vec::new());
    if kinds.acls {
        match link.acls().await {
            Ok(acls) => lists.acls = Some(pb::ListAclsResponse { acls, copied: Vec::new() }),
            Err(error) => read.failures.push(format!("cannot copy the ACLs: {error}")),
        }
    }
    if kinds.quotas {
        match link.quotas().await {
            Ok((quotas, others)) => {
                lists.quotas = Some(pb::ListQuotasResponse { quotas, copied: Vec::new() });
                let reason = "quotas not copied, since only users and addresses have them at the destination";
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
    let source_cluster_id = broker.cluster.to_string();
    read.request =
        Some(pb::CopyAccessRequest { source_cluster_id, lists: Some(lists), password_users, ..Default::default() });
}

/// Leaves out the keys of passwords.
impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("kinds", &self.kinds).finish_non_exhaustive()
    }
}
