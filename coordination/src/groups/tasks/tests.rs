//! Tests of the assignor `tasks`: chosen cases, and seeded histories in which members come, go and catch up.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::{ErrorCode, TopicId, TopicPartition};

use super::{Copies, READY_BELOW, REPORTED_TASKS_MAX, Readiness, STANDBYS_MAX, TaskReport, TaskState, assign};
use crate::groups::assignment::{self, Assignor, Candidate, WantedTopic};
use crate::metadata::placement::SeededRandom;

#[derive(Clone)]
struct Process {
    candidate: Candidate,
    state: TaskState,
    /// The state that the process has: records lacking, by task.
    lags: BTreeMap<i32, u64>,
}

impl Process {
    fn tasks(&self) -> BTreeSet<i32> {
        self.candidate.current.iter().map(|tp| tp.partition.get()).collect()
    }

    fn copies(&self) -> Copies {
        self.state.copies.clone().unwrap_or_default()
    }

    fn copied(&self) -> BTreeSet<i32> {
        &self.copies().warming | &self.copies().standbys
    }
}

struct World {
    topics: Vec<WantedTopic>,
    processes: Vec<Process>,
    standbys: usize,
    joins: usize,
}

impl World {
    fn new(partitions: &[u32], standbys: usize) -> Self {
        let topic = |(id, partitions): (u128, &u32)| WantedTopic {
            id: TopicId::new(id),
            name: format!("topic-{id}"),
            partitions: *partitions,
            racks: Vec::new(),
        };
        Self { topics: (1..).zip(partitions).map(topic).collect(), processes: Vec::new(), standbys, joins: 0 }
    }

    fn join(&mut self, lags: &[(i32, u64)]) -> &mut Process {
        self.joins += 1;
        let (order, topics) = (format!("m-{:04}", self.joins), (0..self.topics.len()).collect());
        let candidate = Candidate { order, rack: String::new(), topics, current: Vec::new() };
        let state = TaskState { is_connected: true, ..TaskState::default() };
        self.processes.push(Process { candidate, state, lags: lags.iter().copied().collect() });
        self.processes.last_mut().expect("pushed")
    }

    /// Returns a group in which `count` members have reached their balance.
    fn settled(partitions: &[u32], standbys: usize, count: usize) -> Self {
        let mut world = Self::new(partitions, standbys);
        (0..count).for_each(|_| _ = world.join(&[]));
        world.settle();
        world
    }

    fn shares(&self) -> Vec<(Vec<TopicPartition>, Copies)> {
        self.processes.iter().map(|process| (process.candidate.current.clone(), process.copies())).collect()
    }

    fn counts(&self) -> Vec<usize> {
        self.processes.iter().map(|process| process.tasks().len()).collect()
    }

    fn can_own(&self, process: &Process, task: i32) -> bool {
        process.candidate.topics.iter().any(|topic| task.unsigned_abs() < self.topics[*topic].partitions)
    }

    /// Lets connected members report, and assigns. Checks the result, and that another run does not change it.
    fn assign(&mut self) {
        for process in self.processes.iter_mut().filter(|process| process.state.is_connected) {
            let readiness = Readiness::new(process.lags.clone().into_iter()).expect("valid");
            process.state.report = Some(TaskReport { standbys: self.standbys, readiness });
        }
        let before = self.processes.clone();
        self.run();
        self.check(&before);
        let owners = |world: &Self| world.processes.iter().map(Process::tasks).collect::<Vec<_>>();
        let (once, once_owners) = (self.shares(), owners(self));
        self.run();
        assert_eq!(owners(self), once_owners, "tasks move again");
        if self.processes.iter().all(|process| process.state.report.is_some()) {
            assert_eq!(self.shares(), once, "copies move again");
        }
    }

    fn run(&mut self) {
        let (members, states): (Vec<_>, Vec<_>) =
            self.processes.iter().map(|process| (process.candidate.clone(), process.state.clone())).unzip();
        for (process, (partitions, copies)) in self.processes.iter_mut().zip(assign(&self.topics, &members, &states)) {
            process.candidate.current = partitions;
            process.state.copies = process.state.report.is_some().then_some(copies);
        }
    }

    fn check(&self, before: &[Process]) {
        let all = &self.processes;
        for task in 0..self.topics.iter().map(|topic| topic.partitions as i32).max().unwrap_or(0) {
            let able = all.iter().filter(|process| self.can_own(process, task)).count();
            let owners: Vec<_> = all.iter().zip(before).filter(|(now, _)| now.tasks().contains(&task)).collect();
            assert_eq!(owners.len(), able.min(1), "owners of task {task}");
            let Some(&(owner, earlier)) = owners.first() else { continue };
            let subscribed = owner.candidate.topics.iter().map(|topic| &self.topics[*topic]);
            let wanted = subscribed.filter(|topic| task.unsigned_abs() < topic.partitions).map(|topic| topic.id);
            let given = owner.candidate.current.iter().filter(|tp| tp.partition.get() == task).map(|tp| tp.topic);
            assert!(given.eq(wanted), "task {task} is not together");
            assert!(!owner.copied().contains(&task));
            let had_owner = before.iter().any(|it| it.tasks().contains(&task) && self.can_own(it, task));
            if had_owner && !earlier.tasks().contains(&task) {
                let is_ready = owner.lags.get(&task).is_some_and(|lag| *lag < READY_BELOW);
                assert!(is_ready && owner.state.is_connected, "task {task} moved to a member that is not ready");
            }
            assert!(all.iter().filter(|it| it.copies().warming.contains(&task)).count() <= 1);
            if all.iter().all(|process| process.state.report.is_some()) {
                let standbys = all.iter().filter(|process| process.copies().standbys.contains(&task));
                assert_eq!(standbys.count(), self.standbys.min(able - 1), "standbys of task {task}");
            }
        }
    }

    /// Gives each task that a member runs or copies a lag from `lag`. Its other copies become old.
    fn work(&mut self, mut lag: impl FnMut() -> u64) {
        for process in self.processes.iter_mut().filter(|process| process.state.is_connected) {
            process.lags.values_mut().for_each(|lag| *lag = READY_BELOW);
            process.lags.extend(process.copied().into_iter().map(|task| (task, lag())));
            process.lags.extend(process.tasks().into_iter().map(|task| (task, 0)));
        }
    }

    /// One round of warm-ups must reach the balance, and then nothing may change.
    fn settle(&mut self) {
        for _ in 0..2 {
            self.assign();
            self.work(|| 0);
        }
        assert!(self.processes.iter().all(|process| process.copies().warming.is_empty()));
        let settled = self.shares();
        self.assign();
        assert_eq!(self.shares(), settled);
    }

    /// Forgets what a coordinator has in memory.
    fn fail_over(&mut self) {
        self.processes.iter_mut().for_each(|process| process.state = TaskState::default());
    }
}

fn draw(draws: &mut SeededRandom, below: usize) -> usize {
    draws.next() as usize % below
}

fn spread(counts: impl Iterator<Item = usize> + Clone) -> usize {
    counts.clone().max().unwrap_or(0) - counts.min().unwrap_or(0)
}

#[test]
fn task_moves_only_after_warm_up() {
    let mut world = World::settled(&[4, 2], 0, 1);
    world.join(&[]);
    for (lag, counts) in [(None, [4, 0]), (Some(READY_BELOW), [4, 0]), (Some(READY_BELOW - 1), [3, 1])] {
        world.processes[1].lags.extend(lag.map(|lag| (2, lag)));
        world.assign();
        assert_eq!(world.counts(), counts);
        assert_eq!(&world.processes[1].tasks() | &world.processes[1].copied(), [2, 3].into());
    }
}

#[test]
fn members_without_state_get_their_tasks_at_once() {
    let mut world = World::settled(&[6], 0, 1);
    let all: Vec<_> = (0..6).map(|task| (task, 0)).collect();
    world.join(&all);
    world.join(&all);
    world.assign();
    assert_eq!(world.counts(), [2, 2, 2]);
    assert!(world.processes.iter().all(|process| process.copied().is_empty()));
}

#[test]
fn unowned_tasks_go_to_readiest_member_even_if_unbalanced() {
    let mut world = World::new(&[4], 0);
    world.join(&[(0, 90_000), (1, 90_000)]);
    world.join(&[(0, 50_000), (1, 50_000), (2, 70_000)]);
    world.assign();
    assert_eq!(world.processes[1].tasks(), [0, 1, 2].into());
    assert_eq!(world.processes[0].copied(), [0].into());
}

#[test]
fn returning_member_warms_up_its_old_copies() {
    let mut world = World::settled(&[9], 0, 4);
    let gone = world.processes.remove(1);
    world.settle();
    world.join(&gone.tasks().into_iter().map(|task| (task, READY_BELOW)).collect::<Vec<_>>());
    world.assign();
    assert_eq!(world.processes[3].copied(), gone.tasks());
}

#[test]
fn restart_of_static_member_changes_nothing() {
    let mut world = World::settled(&[9], 1, 3);
    let before = world.shares();
    let away = &mut world.processes[1];
    (away.state.is_connected, away.state.is_away) = (false, true);
    world.assign();
    assert_eq!(world.shares(), before);
    // It returns under a new member id, which is stored before its report arrives.
    world.processes[1].state = TaskState::default();
    world.assign();
    world.processes[1].lags.values_mut().for_each(|lag| *lag = READY_BELOW);
    world.processes[1].state.is_connected = true;
    world.assign();
    assert_eq!(world.shares(), before);
}

#[test]
fn partitions_of_another_assignor_are_brought_together() {
    let mut world = World::new(&[3, 3], 0);
    world.join(&[]);
    world.join(&[(0, 0)]);
    let members: Vec<_> = world.processes.iter().map(|process| process.candidate.clone()).collect();
    let split = assignment::assign(Assignor::RoundRobin, &world.topics, &members);
    world.processes.iter_mut().zip(split).for_each(|(process, target)| process.candidate.current = target);
    world.assign();
    assert_eq!(world.processes[1].tasks(), [0].into());
}

#[test]
fn new_coordinator_keeps_owners_and_standbys() {
    for seed in 0..200 {
        let draws = &mut SeededRandom::from_seed(seed);
        let mut world = World::settled(&[1 + draw(draws, 20) as u32], draw(draws, 3), 1 + draw(draws, 6));
        let before = world.shares();
        world.fail_over();
        let mut waiting: Vec<usize> = (0..before.len()).collect();
        while !waiting.is_empty() {
            world.assign();
            let at = waiting.swap_remove(draw(draws, waiting.len()));
            world.processes[at].state.is_connected = true;
            world.assign();
            assert_eq!(world.shares()[at], before[at], "seed {seed}");
        }
        assert_eq!(world.shares(), before, "seed {seed}");
    }
}

#[test]
fn random_histories_keep_all_rules_and_converge() {
    for seed in 0..300 {
        let draws = &mut SeededRandom::from_seed(seed);
        let partitions = [(); 3].map(|()| 1 + draw(draws, 16) as u32);
        let (mut world, is_mixed) = (World::new(&partitions, draw(draws, 3)), seed % 3 == 0);
        world.join(&[]);
        for _ in 0..30 {
            let (at, count) = (draw(draws, world.processes.len()), world.processes.len());
            match draw(draws, 8) {
                0 | 1 => world.join(&[]).candidate.topics.retain(|_| !is_mixed || draw(draws, 2) == 0),
                2 if count > 1 => drop(world.processes.remove(at)),
                3 => world.processes[at].state.is_connected ^= true,
                4 => world.topics[draw(draws, 3)].partitions += 1,
                5 if draw(draws, 4) == 0 => world.fail_over(),
                _ => world.work(|| draws.next() % (3 * READY_BELOW)),
            }
            world.assign();
        }
        world.processes.iter_mut().for_each(|process| process.state.is_connected = true);

        // Lags that change, but stay too high, change nothing.
        let mut behind = |world: &mut World| {
            world.work(|| READY_BELOW + 1 + draws.next() % 1_000);
            world.assign();
            world.shares()
        };
        behind(&mut world);
        behind(&mut world);
        assert_eq!(behind(&mut world), behind(&mut world), "seed {seed}");

        world.settle();
        if !is_mixed {
            assert!(spread(world.counts().into_iter()) <= 1, "seed {seed}: {:?}", world.counts());
            let standbys = world.processes.iter().map(|process| process.copies().standbys.len());
            assert!(spread(standbys) <= 2, "seed {seed}");
        }
    }
}

#[test]
fn reports_beyond_the_limits_are_refused() {
    let lags = |count: usize| Readiness::new((0..count as i32).map(|task| (task, 0))).map_err(|error| error.code);
    assert!(lags(REPORTED_TASKS_MAX).is_ok());
    assert_eq!(lags(REPORTED_TASKS_MAX + 1), Err(ErrorCode::InvalidRequest));
    assert!(Readiness::new([(3, 0), (-1, 0)].into_iter()).is_err());
    let most = STANDBYS_MAX as i32;
    let accepted = [-1, 0, most, most + 1].map(|count| TaskReport::new(count, Readiness::default()).is_ok());
    assert_eq!(accepted, [false, true, true, false]);
}
