//! Carries out a copier's requests to the source.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use flowstone_protocol::{LeaderEpoch, pb};

use super::destination_calls::DestinationCalls;
use super::queues::QueueCalls;
use crate::file::{MirrorFile, Names};
use crate::requests::{Answer, Checked, Listing, Request};
use crate::source::{
    Bound, Broker, Cluster, ErrorKind, FetchFrom, Link, Nearby, Partition, Result, Source, SourceError,
};

#[derive(Debug)]
pub(super) struct SourceCalls {
    source: Source,
    nearby: Option<Nearby>,
    topics: Names,
    groups: Names,
    /// The sources of the wanted mirror topics that are not promoted. Locked only to read or replace them.
    mirrored: Mutex<Vec<pb::MirrorSource>>,
}

impl SourceCalls {
    pub(super) fn new(file: &MirrorFile) -> Self {
        let topics = file.topics.clone();
        let groups = file.groups.clone();
        let source = Source::new(file.from.clone());
        Self { nearby: Nearby::of(&source), source, topics, groups, mirrored: Mutex::default() }
    }

    /// Notes which of the source's topics have mirrors.
    pub(super) fn expect(&self, listed: &pb::ListMirrorsResponse) {
        let origins = listed.mirrors.iter().flat_map(|mirror| &mirror.topics).filter_map(|topic| topic.origin.as_ref());
        let sources = origins.filter(|origin| origin.promoted_at_ms == 0).filter_map(|origin| origin.source.clone());
        let wanted = sources.filter(|source| self.topics.matches(&source.topic)).collect();
        *self.mirrored.lock().unwrap_or_else(PoisonError::into_inner) = wanted;
    }

    /// Returns the mirrored topics that the listing lacks and that may still exist. A source hides the topics that a user
    /// may not describe, and a round must not take those for deleted.
    async fn hidden(&self, cluster: &Cluster) -> Result<Vec<(String, SourceError)>> {
        let mirrored = self.mirrored.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let is_missing = |name: &&str| cluster.topics.binary_search_by(|topic| (*topic.name).cmp(name)).is_err();
        let names = mirrored.iter().filter(|source| *source.cluster_id == *cluster.id).map(|source| &*source.topic);
        let missing: BTreeSet<&str> = names.filter(is_missing).collect();
        let mut hidden = Vec::new();
        if !missing.is_empty() && self.source.confirm_gone(cluster, missing.clone()).await.is_err() {
            for name in missing {
                match self.source.confirm_gone(cluster, BTreeSet::from([name])).await {
                    Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
                    result => hidden.extend(result.err().map(|error| (name.to_owned(), error))),
                }
            }
        }
        Ok(hidden)
    }

    /// Carries out a request that needs no particular connection.
    pub(super) async fn ask(&self, request: Request) -> Answer {
        match request {
            Request::Topics { with_settings } => Answer::Topics(self.list(with_settings).await),
            Request::Offsets { partitions, bound } => {
                Answer::Offsets(self.source.offsets(&partitions.iter().collect::<Vec<_>>(), bound).await)
            }
            other => unreachable!("{other:?} is no request to the source"),
        }
    }

    /// Reads the wanted groups and queues. Only a promotion asks for `stable` offsets, and for the queues' workers.
    pub(super) async fn groups(
        &self,
        cluster: &Cluster,
        stable: bool,
        queues: &QueueCalls,
        destination: &DestinationCalls,
    ) -> Answer {
        let mut groups = self.source.readable_groups(cluster, &|name| self.groups.matches(name), stable).await;
        queues.complete((&self.source, cluster), destination.copying().await, stable, &mut groups).await;
        Answer::Groups(Ok(groups))
    }

    async fn list(&self, with_settings: bool) -> Result<Listing> {
        let cluster = self.source.cluster(&|name| self.topics.matches(name)).await?;
        // Only rounds list without settings.
        let hidden = if with_settings { Vec::new() } else { self.hidden(&cluster).await? };
        let mut settings = Vec::new();
        if with_settings && !cluster.topics.is_empty() {
            // The leaders are of use even without the settings.
            let read = self.source.settings(&cluster, &cluster.topics.iter().collect::<Vec<_>>()).await;
            settings = read.unwrap_or_else(|error| vec![Err(error); cluster.topics.len()]);
            self.nearby.iter().for_each(|nearby| nearby.learn(&cluster, &settings));
        }
        match self.source.lineage(&cluster).await {
            // Nothing is copied from a source that is too old.
            Err(error) if error.kind == ErrorKind::Unsupported => Err(error),
            lineage => Ok(Listing { cluster, settings, hidden, lineage }),
        }
    }

    /// Carries out a check or a fetch. Also returns the connection, unless it has failed.
    pub(super) async fn read(&self, mut link: Option<Link>, request: Request) -> (Answer, Option<Link>) {
        match request {
            Request::Check { broker, partitions, .. } => {
                let checked = self.check(&mut link, &broker, &partitions).await;
                let link = link.filter(|_| checked.is_ok());
                (Answer::Checked(checked), link)
            }
            Request::Fetch { partitions, bytes_max, wait, .. } => {
                let from =
                    partitions.iter().map(|(partition, offset)| FetchFrom { partition, offset: *offset, bytes_max });
                let from: Vec<_> = from.collect();
                let fetched = match (&mut link, &self.nearby) {
                    (Some(link), Some(nearby)) => nearby.fetch(link, &from, bytes_max, wait).await,
                    (Some(link), None) => link.fetch(&from, bytes_max, wait).await,
                    (None, _) => Err(SourceError {
                        kind: ErrorKind::Unreachable,
                        message: "the connection to the source is closed".to_owned(),
                    }),
                };
                let link = link.filter(|_| fetched.is_ok());
                (Answer::Fetched(fetched), link)
            }
            other => unreachable!("{other:?} has no connection"),
        }
    }

    async fn check(
        &self,
        link: &mut Option<Link>,
        broker: &Broker,
        asked: &[(Partition, LeaderEpoch)],
    ) -> Result<Vec<Result<Checked>>> {
        let link = match link {
            Some(link) => link,
            // With a rack, a connection's fetches alternate between different partitions.
            None if self.nearby.is_some() => link.insert(self.source.connect(broker).await?),
            None => link.insert(self.source.connect(broker).await?.with_session()),
        };
        let known = asked.iter().filter(|(_, epoch)| *epoch != LeaderEpoch::NONE);
        let known: Vec<_> = known.map(|(partition, epoch)| (partition, *epoch)).collect();
        let mut epoch_ends = if known.is_empty() { Vec::new() } else { link.epoch_ends(&known).await? }.into_iter();
        // The log start comes after the epochs, so that it explains any epoch that the source has forgotten.
        let partitions: Vec<_> = asked.iter().map(|(partition, _)| partition).collect();
        let starts = link.offsets(&partitions, Bound::Start).await?;
        let ends = link.offsets(&partitions, Bound::End).await?;
        let checked = asked.iter().zip(starts).zip(ends).map(|(((_, epoch), start), end)| {
            let epoch_end = if *epoch == LeaderEpoch::NONE { None } else { epoch_ends.next().transpose()?.flatten() };
            Ok(Checked { epoch_end, log_start: start?, high_watermark: end? })
        });
        Ok(checked.collect())
    }
}
