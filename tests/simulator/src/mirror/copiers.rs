//! Runs a copier's state machine, carries out its requests, and kills and pauses it.

use std::sync::Arc;
use std::time::Duration;

use flowstone_mirror::{Answer, Copier, Effect, Job, Mode, Note, Outcome, Request, RequestId, Settings, Start};
use futures::StreamExt;
use futures::future::{FutureExt, LocalBoxFuture};
use futures::stream::FuturesUnordered;

use super::promises::Claimant;
use super::source::Links;
use super::{NAME, PAIRS, PREFIX, destination, source};
use crate::World;
use crate::clients::callers::Caller;

const TICK_MS: u64 = 100;

impl World {
    pub(crate) fn start_copiers(&mut self) {
        let Some(plan) = self.plan.mirror.clone() else { return };
        for number in 0..plan.copiers {
            self.add_caller(async move |caller| {
                caller.until(|world| world.registered == world.brokers.len()).await;
                // Only one is started again after the faults, which keeps the run short.
                while number == 0 || !caller.with(|world| world.is_healing).await {
                    // A copier refuses to begin while too few brokers live for its topics.
                    let outcome = run(&caller, Mode::Run).await;
                    caller.tell(|world| match outcome {
                        Some(outcome) => world.hear_note(Note::Problem(format!("{outcome:?}"))),
                        None => world.counts.copier_deaths += 1,
                    });
                    caller.idle(10, 2_000).await;
                }
            });
        }
        self.start_mirror_operator(plan);
    }

    fn new_copier(&self, mode: Mode) -> Option<Copier> {
        let (plan, millis) = (self.plan.mirror.as_ref()?, Duration::from_millis);
        let job = Job {
            name: NAME.to_owned(),
            prefix: PREFIX.to_owned(),
            wants_topic: Arc::new(|name| PAIRS.iter().any(|(source, _)| source.topic() == name)),
            has_groups: self.plan.members > 0,
            has_registry: false,
            everything: false,
            topic_settings: Default::default(),
            bytes_per_second: plan.bytes_per_second.filter(|_| !self.is_healing),
            start: Start::Earliest,
        };
        let settings = Settings {
            tick: millis(TICK_MS),
            backoff_max: millis(400),
            follow_interval: millis(1_000),
            round_interval: millis(500),
            rival_pause: millis(1_500),
            fetch_wait: millis(400),
            quiet_time: millis(400),
            promote_patience: millis(1_500),
            partition_bytes_max: plan.fetch_bytes * 2,
            total_bytes_max: plan.fetch_bytes * 8,
            fetch_bytes: plan.fetch_bytes,
            append_bytes: plan.append_bytes,
            key_bytes_max: plan.fetch_bytes * 2,
            seam_bytes: plan.fetch_bytes / 8,
        };
        Some(Copier::new(job, settings, mode))
    }

    fn hear_note(&mut self, note: Note) {
        self.note("copier", &[], || format!("{note:?}"));
        match note {
            Note::Progress(text) => self.counts.copier_rivalries += u64::from(text.starts_with("another copier")),
            Note::Problem(text) => self.mirroring.problem = text,
        }
    }
}

/// Runs a new copier until it has an outcome. Returns `None` if it is killed before; its requests may still arrive.
pub(super) async fn run(caller: &Caller, mode: Mode) -> Option<Outcome> {
    let (caller, mut claimant) = (caller.repeating(), Claimant::new(caller.now()));
    let mut copier = caller.with(move |world| world.new_copier(mode)).await?;
    let (links, mut open) = (Links::default(), FuturesUnordered::new());
    let tick = || caller.idle(TICK_MS, TICK_MS).map(|()| None).boxed_local();
    open.push(tick());
    loop {
        for effect in copier.poll(caller.now()) {
            match effect {
                Effect::Ask(id, request) => {
                    claimant.note(&request, caller.now());
                    open.push(send(&caller, &links, id, request, claimant.clone()));
                }
                Effect::Close(link) => links.close(link),
                Effect::Note(note) => caller.tell(|world| world.hear_note(note)),
            }
        }
        if let Some(outcome) = copier.outcome() {
            return Some(outcome.clone());
        }
        if let Some((id, answer)) = open.next().await? {
            copier.answered(caller.now(), id, answer);
            continue;
        }
        match caller.with(|world| (!world.is_healing).then(|| world.random.below(120))).await {
            Some(0..4) => return None,
            Some(4) => caller.idle(200, 2_000).await,
            _ => {}
        }
        open.push(tick());
    }
}

/// Checks what a request claims, and carries it out.
fn send(
    caller: &Caller,
    links: &Links,
    id: RequestId,
    request: Request,
    claimant: Claimant,
) -> LocalBoxFuture<'static, Option<(RequestId, Answer)>> {
    let (caller, links, claim) = (caller.clone(), links.clone(), request.clone());
    caller.tell(move |world| {
        world.note("copier asks", &[id.0], || format!("{claim:?}"));
        if let Request::Append { request, .. } = &claim {
            world.mirroring.thinning.note_append(request.batches.clone());
        }
        world.judge_request(&claim, &claimant);
    });
    Box::pin(async move {
        let answer = match request {
            Request::Topics { with_settings } => Answer::Topics(source::topics(&caller, with_settings).await),
            Request::Groups { stable, .. } => Answer::Groups(source::groups(&caller, stable).await),
            Request::Offsets { partitions, bound } => {
                Answer::Offsets(source::offsets(&caller, partitions, bound).await)
            }
            Request::Check { link, broker, partitions } => {
                Answer::Checked(links.check(&caller, link, &broker, partitions).await)
            }
            Request::Fetch { link, partitions, bytes_max, wait } => {
                let offsets = Vec::from_iter(partitions.iter().map(|(_, from)| *from));
                let answer = links.fetch(&caller, link, partitions, bytes_max, wait).await;
                let read = offsets.into_iter().zip(answer.iter().flatten());
                let read =
                    Vec::from_iter(read.filter_map(|(from, it)| Some((from, it.as_ref().ok()?.records.clone()))));
                caller.tell(move |world| {
                    read.into_iter().for_each(|(from, batches)| world.mirroring.thinning.note_fetch(from, batches))
                });
                Answer::Fetched(answer)
            }
            Request::Compare(_) => unreachable!("the source here loses records only by a recovery, or as Kafka does"),
            Request::Schemas => unreachable!("no source has a registry here"),
            Request::CopyQueue(_) => unreachable!("no source has a queue here"),
            Request::Mirror => Answer::Mirror(destination::list(&caller).await),
            Request::Read { tp, offsets, .. } => Answer::Read(destination::read(&caller, tp, offsets).await),
            Request::Create(request) => Answer::Done(destination::create(&caller, request).await),
            // The simulated source never changes its settings or its partitions.
            Request::Alter { .. } => Answer::Done(Ok(())),
            Request::ChangeSource(request) => unreachable!("no source is restored here: {request:?}"),
            Request::Trim { topic, partition, offset } => {
                Answer::Done(destination::trim(&caller, &topic, partition, offset).await)
            }
            Request::Append { request, .. } => Answer::Appended(destination::append(&caller, request).await),
            Request::CopyOffsets(request) => Answer::OffsetsCopied(destination::copy_offsets(&caller, request).await),
            Request::Report(request) => Answer::Reported(destination::report(&caller, request).await),
            Request::End(request) => Answer::Done(destination::end(&caller, request.topics).await),
        };
        let text = caller.with(|world| world.plan.prints).await.then(|| format!("{answer:?}"));
        caller.tell(move |world| world.note("copier hears", &[id.0], || text.unwrap_or_default()));
        Some((id, answer))
    })
}
