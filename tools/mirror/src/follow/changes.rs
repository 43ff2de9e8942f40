//! Asks for changes of the mirror topics, and handles the answers.

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode, Offset, pb};

use super::pairing::ahead_of;
use super::topic_settings::{follows_retention, for_mirror};
use super::trial::stop_planned;
use super::{Follow, refusal_of};
use crate::context::{Change, Context, Purpose};
use crate::problems::Until;
use crate::requests::{Listing, Note, Request};
use crate::topics::{MirrorTopic, Standing, Topics, key};

/// Average number of unchanged topics whose settings a look compares. Each costs two calls to the destination.
const RECHECKS_PER_LOOK: usize = 100;

impl Follow {
    /// Brings the partitions, settings and log starts of the existing mirror topics in line with the source.
    pub(super) fn adjust(&mut self, cx: &mut Context, topics: &mut Topics, listing: &Listing) {
        if cx.job.everything && cx.now >= self.recheck_at {
            let looks = 1 + topics.mirrored.len() / RECHECKS_PER_LOOK;
            self.recheck_at = cx.now + cx.settings.follow_interval * looks as u32;
            topics.mirrored.values_mut().for_each(|topic| topic.settings = None);
        }
        for (id, topic) in topics.mirrored.iter_mut().filter(|(_, topic)| matches!(topic.standing, Standing::Copied(_)))
        {
            if let Some((source, Some(settings))) = listing.find(&topic.source.topic) {
                let settings = for_mirror(cx, settings);
                let partitions = source.partitions.len();
                if topic.settings.as_ref() != Some(&settings) || partitions > topic.partitions.len() {
                    let name = topic.name.to_string();
                    let partitions = partitions as i32;
                    let request = Request::Alter { topic: name, partitions, settings: settings.clone() };
                    topic.settings = self.change(cx, Change::Alter(*id), request).then_some(settings);
                }
            }
            for (index, partition) in topic.partitions.iter_mut().enumerate() {
                let tp = key(*id, index);
                let offset = partition.copy.wanted_start(follows_retention(&cx.job) && !topic.is_protected);
                let request = || Request::Trim { topic: topic.name.to_string(), partition: tp.partition, offset };
                if offset > partition.trimmed_to && self.change(cx, Change::Trim(tp), request()) {
                    partition.trimmed_to = offset;
                }
            }
        }
    }

    /// Lets each mirror of a restored topic continue, once its ends are known and none is too high.
    pub(crate) fn continue_restored(&mut self, cx: &mut Context, topics: &mut Topics) {
        for (id, topic) in &mut topics.mirrored {
            let Standing::Restored { to, ends } = &topic.standing else { continue };
            if topic
                .partitions
                .iter()
                .any(|partition| partition.copy.committed().is_none() && partition.copy.stopped().is_none())
            {
                continue;
            }
            let request = pb::ChangeMirrorSourceRequest {
                topic_id: Bytes::copy_from_slice(&id.to_bytes()),
                from: Some(topic.source.clone()),
                to: Some(to.clone()),
            };
            if let Some(stopped) = ahead_of(topic, ends) {
                topic.standing = stopped;
            } else if cx.clearance.is_followed {
                topic.standing = Standing::Waiting;
                self.change(cx, Change::Source(*id), Request::ChangeSource(request));
            }
        }
    }

    /// Asks for a change, unless the same kind of change is under way. Returns whether it has asked.
    pub(super) fn change(&mut self, cx: &mut Context, change: Change, request: Request) -> bool {
        let is_new = self.changes.insert(change.clone());
        if is_new {
            cx.ask(Purpose::Change(change), request);
        }
        is_new
    }

    pub(crate) fn changed(&mut self, cx: &mut Context, topics: &mut Topics, change: Change, result: Result<(), Error>) {
        self.changes.remove(&change);
        let id = match &change {
            Change::Create(name) => {
                self.created(cx, name, result);
                return self.settle(cx);
            }
            Change::Source(id) | Change::Alter(id) => *id,
            Change::Trim(tp) => tp.topic,
        };
        if let Some(topic) = topics.mirrored.get_mut(&id) {
            match (change, result) {
                (Change::Trim(_), Ok(())) => {}
                (Change::Source(_), Ok(())) => {
                    cx.note(Note::Progress(format!("topic {} continues from its restored source", topic.name)));
                    cx.is_outdated = true;
                }
                (_, Ok(())) => self.has_changed |= self.lacks_partitions(topic),
                (change, Err(error)) => {
                    let name = topic.name.clone();
                    let why = error.message;
                    let what = match change {
                        Change::Trim(tp) => {
                            topics.partition(tp).into_iter().for_each(|partition| partition.trimmed_to = Offset::ZERO);
                            "log start"
                        }
                        _ => {
                            topic.settings = None;
                            "changes"
                        }
                    };
                    cx.problem(Until::Look, format!("topic {name} cannot follow the source's {what}: {why}"));
                }
            }
        }
        self.settle(cx);
    }

    /// Returns whether the last look has found more partitions at the source than in the mirror.
    fn lacks_partitions(&self, topic: &MirrorTopic) -> bool {
        let listed = self.cluster.as_ref().map_or(&[][..], |cluster| &cluster.topics[..]);
        let found = listed.binary_search_by(|source| (*source.name).cmp(topic.source.topic.as_str()));
        found.is_ok_and(|at| listed[at].partitions.len() > topic.partitions.len())
    }

    fn created(&mut self, cx: &mut Context, name: &str, result: Result<(), Error>) {
        let error = match result {
            Ok(()) if self.trial.is_some() => return,
            Ok(()) => {
                self.has_changed = true;
                return cx.note(Note::Progress(format!("created the mirror topic {name}")));
            }
            Err(error) => error,
        };
        let hint = match error.code {
            ErrorCode::TopicAlreadyExists if !error.message.contains("`prefix`") => {
                "; set a `prefix` in the copier's file"
            }
            ErrorCode::InvalidConfig => {
                "; override the setting under `topic` in the copier's file, or add the topic to `exclude_topics`"
            }
            ErrorCode::InvalidTopicName => "; shorten `prefix`, or add the topic to `exclude_topics`",
            ErrorCode::InvalidPartitions => "; or add the topic to `exclude_topics`",
            _ => "",
        };
        let text = format!("cannot create the mirror topic {name}: {}{hint}", error.message);
        match &mut self.trial {
            Some(trial) => {
                use ErrorCode::{InvalidConfig, InvalidPartitions, InvalidTopicName};
                if !matches!(error.code, InvalidConfig | InvalidPartitions | InvalidTopicName) {
                    self.refusal.get_or_insert(refusal_of(&error));
                }
                stop_planned(trial, name, text);
            }
            None => {
                cx.is_outdated |= error.is_retriable();
                cx.problem(Until::Look, text);
            }
        }
    }
}
