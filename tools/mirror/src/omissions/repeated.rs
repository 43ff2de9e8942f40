//! Repeats the survey beside a running copier, so that its trouble never holds back a record.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_inventory::{Answer, Kind, Way};
use flowstone_protocol::pb::{ListMirrorsResponse, MirrorOmission, MirrorOmissions};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::naming::{Holdings, omission};
use super::survey::Survey;
use crate::file::MirrorFile;
use crate::problems::some_of;
use crate::requests::{Listing, Note};
use crate::settings::{Mode, Settings};

/// The id of the surveyed cluster, and what is left out of it.
type Found = (Arc<str>, Vec<MirrorOmission>);

/// The surveys of a running copier. They end when this is dropped.
pub(crate) struct Surveys {
    listings: watch::Sender<Option<Listing>>,
    results: mpsc::Receiver<Found>,
    /// The result of the last survey that the source has answered.
    latest: Option<Found>,
    /// The clusters from which the mirror's topics are copied.
    sources: BTreeSet<String>,
    /// Whether new omissions are logged. A promotion has shown them before it asked.
    is_logged: bool,
    task: JoinSet<()>,
}

impl Surveys {
    pub(crate) fn start(file: &MirrorFile, settings: &Settings, mode: &Mode, timeout: Duration) -> Self {
        let (listings, listed) = watch::channel(None);
        let (found, results) = mpsc::channel(1);
        let mut task = JoinSet::new();
        if matches!(mode, Mode::Run | Mode::Promote(_)) {
            task.spawn(repeat(file.clone(), (settings.follow_interval, timeout), listed, found));
        }
        Self { listings, results, latest: None, sources: BTreeSet::new(), is_logged: matches!(mode, Mode::Run), task }
    }

    /// Takes the copier's listing of the source. One with settings leads to the next survey.
    pub(crate) fn listed(&self, listing: &Listing) {
        if !listing.settings.is_empty() {
            // A topic has some fifty settings, and a survey reads only its own ones.
            let settings = listing.settings.iter().map(|settings| match settings {
                Ok(settings) => Ok(settings.iter().filter(|setting| setting.is_own).cloned().collect()),
                Err(error) => Err(error.clone()),
            });
            let (cluster, settings) = (listing.cluster.clone(), settings.collect());
            self.listings.send_replace(Some(Listing { cluster, settings, hidden: Vec::new(), lineage: Ok(None) }));
        }
    }

    /// Takes the copier's listing of the destination.
    pub(crate) fn mirrored(&mut self, listed: &ListMirrorsResponse) {
        let topics = listed.mirrors.iter().flat_map(|mirror| &mirror.topics);
        self.sources =
            topics.filter_map(|topic| Some(topic.origin.as_ref()?.source.as_ref()?.cluster_id.clone())).collect();
    }

    /// Waits until the omissions change, and returns the messages about the new ones. Cancel-safe.
    pub(crate) async fn news(&mut self) -> Vec<Note> {
        while let Some(found) = self.results.recv().await {
            if self.latest.as_ref() != Some(&found) {
                let (_, told) = self.latest.replace(found.clone()).unwrap_or_default();
                let new = found.1.into_iter().filter(|omission| self.is_logged && !told.contains(omission));
                return new.map(|omission| Note::Progress(omission.text)).collect();
            }
        }
        // The last list would otherwise be reported for ever as the present one.
        if let Some(Err(error)) = self.task.join_next().await
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
        std::future::pending().await
    }

    /// Returns the list for a report, with the sentences about what the import of schemas has left out.
    pub(crate) fn latest(&self, of_schemas: &[String]) -> Option<MirrorOmissions> {
        // Another cluster at the source's address must not replace the list.
        let (_, mut items) = self.latest.clone().filter(|(cluster, _)| self.sources.contains(&**cluster))?;
        if !of_schemas.is_empty() {
            items.push(omission(Kind::SchemaSettings, Answer::Carried, &some_of(of_schemas, "; "), true));
        }
        Some(MirrorOmissions { items })
    }
}

async fn repeat(
    file: MirrorFile,
    (follow_interval, timeout): (Duration, Duration),
    mut listed: watch::Receiver<Option<Listing>>,
    found: mpsc::Sender<Found>,
) {
    let mut survey = Survey::new(&file, timeout);
    let mut known = Holdings::default();
    while listed.changed().await.is_ok() {
        let Some(listing) = listed.borrow_and_update().clone() else { continue };
        // The copier reports a source that fails, and the last list stays.
        let Ok(mut holdings) = survey.take(&listing).await else { continue };
        holdings.remember(known);
        drop(found.send((listing.cluster.id, holdings.left_out(&file, Way::Copier))).await);
        known = holdings;
        // Without a census the lists are long, and the source logs each one that it denies.
        tokio::time::sleep(if known.is_kafka { follow_interval * 6 } else { follow_interval / 2 }).await;
    }
}
