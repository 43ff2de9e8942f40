//! Fits a plan to the partitions of a cluster: which inputs are read together, and how many tasks that makes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::placement::KeyPartitioner;

use crate::error::{Error, ErrorKind, Result};
use crate::origins::Origins;
use crate::plan::{InputId, OperatorId, Plan, tasks_topic};
use crate::timestamp::millis;

/// Stands for the retention of the sources, where that is not known.
pub(crate) const USUAL_RETENTION: Duration = Duration::from_secs(7 * 86_400);

/// A topic that exists in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Existing {
    pub(crate) id: String,
    pub(crate) partitions: i32,
    pub(crate) partitioner: KeyPartitioner,
}

/// Inputs whose equal keys meet. Their partitions of one number are a task.
#[derive(Debug)]
pub(crate) struct Stage {
    /// Tables come first, so that they are ahead of a stream's records of the same time.
    pub(crate) inputs: Vec<InputId>,
    pub(crate) operators: Vec<OperatorId>,
    pub(crate) partitions: i32,
}

/// A task: the index of its stage, and the number of its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TaskId {
    pub(crate) stage: usize,
    pub(crate) number: i32,
}

/// What an internal topic is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Shuffle,
    Changelog,
    Tasks,
}

pub(crate) struct Layout {
    pub(crate) plan: Arc<Plan>,
    pub(crate) stages: Vec<Stage>,
    /// Number of partitions, by [`InputId`].
    pub(crate) partitions: Vec<i32>,
    /// What gives a key its task, by [`InputId`]. All inputs of a stage have the same.
    pub(crate) partitioners: Vec<KeyPartitioner>,
    /// The sources, and the internal topics that exist.
    pub(crate) topics: BTreeMap<String, Existing>,
    /// The topics that the inputs and changelogs continue, by their names.
    pub(crate) origins: BTreeMap<String, Origins>,
    /// The most bytes of key, value and headers that a written topic takes, by its name, as far as that is known.
    pub(crate) record_bytes_max: BTreeMap<String, usize>,
    /// Whether the topic for dead letters is compacted, and so takes no record without a key.
    pub(crate) compacts_letters: bool,
    /// Local state of another generation is thrown away.
    pub(crate) generation: u64,
    /// The manifest's count of the changes that exclude earlier versions.
    pub(crate) version: u64,
    /// For how long a quiet partition keeps results open to corrections, in milliseconds.
    pub(crate) corrects_for: i64,
}

impl Layout {
    /// Chooses the partition counts. `topics` must have all sources.
    pub(crate) fn new(plan: Arc<Plan>, topics: BTreeMap<String, Existing>, generation: u64) -> Result<Self> {
        let mut layout = Self {
            partitions: vec![0; plan.inputs.len()],
            partitioners: vec![KeyPartitioner::default(); plan.inputs.len()],
            compacts_letters: false,
            version: 0,
            corrects_for: millis(plan.settings.correct_for.unwrap_or(USUAL_RETENTION)),
            plan,
            stages: Vec::new(),
            origins: BTreeMap::new(),
            record_bytes_max: BTreeMap::new(),
            topics,
            generation,
        };
        for inputs in stages(&layout.plan) {
            let is_fed = |id: &OperatorId| layout.plan.operators[*id].feeds.iter().any(|feed| inputs.contains(feed));
            let operators = (0..layout.plan.operators.len()).filter(is_fed).collect();
            let mut stage = Stage { inputs, operators, partitions: 0 };
            stage.partitions = layout.count_partitions(&stage)?;
            stage.inputs.iter().for_each(|input| layout.partitions[*input] = stage.partitions);
            layout.stages.push(stage);
        }
        Ok(layout)
    }

    fn count_partitions(&self, stage: &Stage) -> Result<i32> {
        let app = &self.plan.name;
        let counted = |topic: &String| self.topics.get(topic).map(|existing| (topic.clone(), existing.partitions));
        let inputs = stage.inputs.iter().map(|id| &self.plan.inputs[*id]);
        let sources: Vec<_> = inputs.filter(|input| !input.is_shuffle()).filter_map(|it| counted(&it.topic)).collect();
        let internal: Vec<_> = self.internal_topics_of(stage).iter().filter_map(|(topic, _)| counted(topic)).collect();
        let Some((first, count)) = sources.first().or(internal.first()) else {
            let sources = self.plan.inputs.iter().filter(|input| !input.is_shuffle());
            return Ok(sources.filter_map(|input| counted(&input.topic)).map(|(_, count)| count).max().unwrap_or(1));
        };
        let message = if let Some((other, theirs)) = sources.iter().find(|(_, theirs)| theirs != count) {
            format!(
                "`{app}` joins `{first}` ({count} partitions) with `{other}` ({theirs}): equal keys do not meet. Read \
                 one through `.shuffle()`."
            )
        } else if let Some((other, theirs)) = internal.iter().find(|(_, theirs)| theirs != count) {
            format!(
                "`{first}` has {count} partitions, but the state in `{other}` is for {theirs}: keys have moved. Read the \
                 source through `.shuffle()`, which keeps the state. A reset would not help: the old records of a key \
                 stay in their old partition"
            )
        } else {
            return Ok(*count);
        };
        Err(Error::new(ErrorKind::Setup, message))
    }

    /// Returns the stage that reads an input.
    pub(crate) fn stage_of(&self, input: InputId) -> &Stage {
        self.stages.iter().find(|stage| stage.inputs.contains(&input)).expect("each input is in a stage")
    }

    /// Returns the number of the task that has `key`, in the stage of `input`.
    #[inline]
    pub(crate) fn partition_for(&self, input: InputId, key: &[u8]) -> i32 {
        self.partitioners[input].partition(key, self.partitions[input])
    }

    fn internal_topics_of(&self, stage: &Stage) -> Vec<(String, Purpose)> {
        let shuffles = stage.inputs.iter().map(|id| &self.plan.inputs[*id]).filter(|input| input.is_shuffle());
        let stores = stage.operators.iter().filter_map(|id| self.plan.operators[*id].store.as_ref());
        let changelogs = stores.map(|store| (self.plan.changelog_topic(store), Purpose::Changelog));
        shuffles.map(|input| (input.topic.clone(), Purpose::Shuffle)).chain(changelogs).collect()
    }

    /// Returns the internal topics that tasks need, with their partition counts.
    pub(crate) fn internal_topics(&self) -> Vec<(String, Purpose, i32)> {
        let of_stage = |stage: &Stage| {
            let partitions = stage.partitions;
            self.internal_topics_of(stage).into_iter().map(move |(topic, purpose)| (topic, purpose, partitions))
        };
        let tasks = (tasks_topic(&self.plan.name), Purpose::Tasks, self.numbers());
        self.stages.iter().flat_map(of_stage).chain([tasks]).collect()
    }

    /// Returns how many different numbers the tasks have.
    pub(crate) fn numbers(&self) -> i32 {
        self.stages.iter().map(|stage| stage.partitions).max().unwrap_or(1)
    }

    pub(crate) fn tasks(&self) -> impl Iterator<Item = TaskId> {
        let of_stage = |(stage, it): (usize, &Stage)| (0..it.partitions).map(move |number| TaskId { stage, number });
        self.stages.iter().enumerate().flat_map(of_stage)
    }

    /// Returns the topics that the tasks of a stage read, in the order of their inputs.
    pub(crate) fn input_topics(&self, stage: usize) -> impl Iterator<Item = &str> {
        self.stages[stage].inputs.iter().map(|id| self.plan.inputs[*id].topic.as_str())
    }

    /// Returns the operators of a stage that have a store.
    pub(crate) fn stores(&self, stage: usize) -> impl Iterator<Item = OperatorId> {
        self.stages[stage].operators.iter().copied().filter(|id| self.plan.operators[*id].store.is_some())
    }

    /// Returns a task's name for people, such as `orders+payments/3`.
    pub(crate) fn task_name(&self, task: TaskId) -> String {
        format!("{}/{}", self.input_topics(task.stage).collect::<Vec<_>>().join("+"), task.number)
    }

    /// Returns the limit of a written topic, if a record of this size is above it.
    #[inline]
    pub(crate) fn limit_below(&self, topic: &str, bytes: usize) -> Option<usize> {
        // No topic has a lower limit in practice, and this spares the lookup.
        const SMALL: usize = 512;
        if bytes <= SMALL { None } else { self.record_bytes_max.get(topic).copied().filter(|limit| *limit < bytes) }
    }

    pub(crate) fn topic_id(&self, topic: &str) -> &str {
        self.topics.get(topic).map_or("", |existing| &existing.id)
    }
}

/// Groups the inputs, so that those of one meeting are in one group.
fn stages(plan: &Plan) -> Vec<Vec<InputId>> {
    let mut stages: Vec<Vec<InputId>> = (0..plan.inputs.len()).map(|input| vec![input]).collect();
    for meeting in &plan.meetings {
        let met = stages.extract_if(.., |stage| stage.iter().any(|input| meeting.contains(input))).flatten().collect();
        stages.push(met);
    }
    stages.iter_mut().for_each(|stage| stage.sort_by_key(|id| (!plan.inputs[*id].is_table, *id)));
    stages.sort();
    stages
}
