//! Copies users, ACLs, quotas and spaces: reads the source's lists, and hands them to the destination, which decides.
//!
//! It has connections and a task of its own, so its trouble never holds back a record. It keeps nothing that matters:
//! each pass compares everything.

mod enforcement;
mod reading;
mod spaces;
mod watch;

use std::time::Duration;

use flowstone_client::{Client, ClientBuilder, ErrorCode, Security};
use flowstone_coordination::access::CopyPlan;
use flowstone_inventory::Kind;
use flowstone_protocol::pb;

use self::enforcement::Enforcement;
use self::reading::Reader;
use self::spaces::SourceSpaces;
pub(crate) use self::watch::Watch;
use crate::file::MirrorFile;
use crate::releases::check_destination;
use crate::task::gate::{Gate, NOT_CLEARED};

/// Text before each problem of access in a copier's report.
pub const PROBLEM_PREFIX: &str = CopyPlan::PROBLEM_PREFIX;
/// Most steps of one pass. They are enough to replace all that a cluster can store.
const STEPS_MAX: usize = 1000;

/// The result of one comparison of the two clusters. The texts are for people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pass {
    /// The changes that were made; in a dry run, the first of those that would be made.
    pub changes: Vec<String>,
    /// Number of further changes that are needed.
    pub changes_left: u32,
    /// What could not be read or written. Whether that part is in step is unknown.
    pub failures: Vec<String>,
    /// Differences that let a client do more or less at the destination than at the source.
    pub problems: Vec<String>,
    /// Further things that do not follow the source.
    pub notes: Vec<String>,
    /// Whether the mirror is promoted, so that nothing is copied any more.
    pub has_ended: bool,
    /// Whether the mirror has no topic yet.
    is_early: bool,
}

/// Copies the users, ACLs, quotas and spaces that a copier's file asks for.
#[derive(Debug)]
pub struct AccessCopier {
    mirror: String,
    is_whole: bool,
    reader: Reader,
    builder: ClientBuilder,
    destination: Option<Client>,
    /// Set beside a running copier, which decides whether the source still has the history that was copied.
    gate: Option<Gate>,
}

impl AccessCopier {
    /// Creates the copier, which connects in its first pass. `timeout` limits each call to a client port.
    pub fn new(file: &MirrorFile, timeout: Duration) -> Self {
        let builder = file.to.client().client_id("flowstone-mirror").request_timeout(timeout);
        Self {
            mirror: file.name.clone(),
            is_whole: file.everything,
            reader: Reader::new(file, timeout),
            builder,
            destination: None,
            gate: None,
        }
    }

    /// Compares the clusters once, and brings the destination in step unless this is a `dry_run`.
    #[inline(never)]
    pub fn pass(&mut self, dry_run: bool) -> futures::future::BoxFuture<'_, Pass> {
        Box::pin(async move {
            let read = self.reader.read().await;
            let mut pass = Pass { failures: read.failures, notes: read.notes, ..Pass::default() };
            let Some(request) = read.request else { return pass };
            if let Some(gate) = &self.gate
                && !gate.is_open().await
            {
                pass.failures.push(NOT_CLEARED.to_owned());
                return pass;
            }
            let request = pb::CopyAccessRequest {
                mirror: self.mirror.clone(),
                validate_only: dry_run,
                is_whole: self.is_whole,
                ..request
            };
            if let Err(error) = self.write(&request, read.spaces, &mut pass).await {
                pass.has_ended = error.code() == ErrorCode::NotAMirror;
                pass.is_early = error.code() == ErrorCode::UnknownTopic;
                pass.failures.push(format!("at the destination: {error}"));
            } else if let Some(to) = self.destination.as_ref().filter(|_| self.is_whole && read.is_enforced) {
                let has_rights = pass.failures.is_empty() && request.lists.is_some_and(|lists| lists.acls.is_some());
                match enforcement::raise(to, has_rights, dry_run).await {
                    Ok(Enforcement::Unchanged) => {}
                    Ok(Enforcement::Raised(change)) => pass.changes.push(change),
                    Ok(Enforcement::Lacking(problem)) => pass.problems.insert(0, problem),
                    Err(error) => pass.failures.push(format!("at the destination: {error}")),
                }
            }
            pass
        })
    }

    /// Returns the changes that a pass would make if the source were still the cluster `copied_from`.
    pub(crate) async fn preview(&mut self, copied_from: &str) -> Pass {
        let read = self.reader.read().await;
        let mut pass = Pass { failures: read.failures, ..Pass::default() };
        let Some(request) = read.request else { return pass };
        let request = pb::CopyAccessRequest {
            mirror: self.mirror.clone(),
            source_cluster_id: copied_from.to_owned(),
            validate_only: true,
            is_whole: self.is_whole,
            ..request
        };
        if let Err(error) = self.write(&request, read.spaces, &mut pass).await {
            pass.has_ended = error.code() == ErrorCode::NotAMirror;
            pass.failures.push(format!("at the destination: {error}"));
        }
        pass
    }

    /// Replaces the users, ACLs, quotas and spaces of a former source that becomes a whole standby. So what was revoked
    /// since the promotion is revoked there too. Does nothing unless the new source had got its own from a mirror, because
    /// the former source may then have the only ones.
    #[inline(never)]
    pub fn reverse(&mut self, dry_run: bool) -> futures::future::BoxFuture<'_, Pass> {
        Box::pin(async move {
            let read = self.reader.read().await;
            let mut pass = Pass { failures: read.failures, ..Pass::default() };
            let spaces = read.spaces.filter(|spaces| spaces.has_copies);
            let has_copies = !read.copied.is_empty() || spaces.is_some();
            let Some(mut request) = read.request.filter(|_| self.is_whole && has_copies) else { return pass };
            if read.copied.is_empty() {
                request.lists = None;
            }
            if let Some(lists) = request.lists.as_mut().filter(|_| !read.copied.contains(&Kind::Users)) {
                lists.principals = None;
            }
            request.mirror = self.mirror.clone();
            request.validate_only = dry_run;
            request.is_whole = true;
            request.replaces_own = true;
            if let Err(error) = self.write(&request, spaces, &mut pass).await {
                pass.failures.push(format!("at the destination: {error}"));
            }
            pass
        })
    }

    async fn write(
        &mut self,
        request: &pb::CopyAccessRequest,
        spaces: Option<SourceSpaces>,
        pass: &mut Pass,
    ) -> flowstone_client::Result<()> {
        let destination = match &self.destination {
            Some(client) => client.clone(),
            None => {
                let client = self.builder.clone().connect().await?;
                let listing = pb::ListMirrorsRequest { name: self.mirror.clone(), with_partitions: false };
                check_destination(&client.mirrors().copying().list(listing).await?)
                    .map_err(|error| flowstone_client::Error::other(error.message))?;
                self.destination.insert(client).clone()
            }
        };
        Self::write_lists(&destination.security(), request, pass).await?;
        match spaces {
            Some(spaces) => spaces.write(&destination, request, pass).await,
            None => Ok(()),
        }
    }

    async fn write_lists(
        security: &Security,
        request: &pb::CopyAccessRequest,
        pass: &mut Pass,
    ) -> flowstone_client::Result<()> {
        for _ in 0..STEPS_MAX {
            let step = security.copy_access(request).await?;
            pass.changes.extend(step.changes);
            pass.changes_left = step.changes_left;
            pass.problems = step.problems;
            if step.changes_left == 0 || request.validate_only {
                pass.notes.extend(step.notes);
                return Ok(());
            }
        }
        pass.failures
            .push("the copies keep changing; check that no other copier of this mirror reads other lists".to_owned());
        Ok(())
    }
}
