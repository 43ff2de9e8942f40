//! Settings of a run with a queue.

use flowstone_queues::Rules;

/// Settings of a run's queue.
#[derive(Debug, Clone)]
pub struct QueuePlan {
    /// The queue's own settings.
    pub rules: Rules,
    /// Number of workers for each partition.
    pub workers: usize,
    /// Share of the workers, in thousandths, that use Kafka's protocol.
    pub kafka_permille: u64,
    /// Whether the topic gets transactions.
    pub has_transactions: bool,
    /// Whether the workers accept inside transactions. None of them may then use Kafka's protocol.
    pub accepts_in_transactions: bool,
    /// Whether an operator pauses the queue, and changes single jobs.
    pub has_operator: bool,
    /// Whether an operator moves the queue to other offsets.
    pub has_seeks: bool,
    /// Whether the topic gets a record that crashes every worker.
    pub has_poison: bool,
    /// Whether that record is the only thing that goes wrong.
    pub is_calm: bool,
    /// Whether the topic may lose committed entries. Then the queue only promises to skip no record that is left.
    pub may_lose_entries: bool,
    /// Whether the topic is compacted.
    pub is_compacted: bool,
    /// Whether the topic's control batches take offsets.
    pub has_control_offsets: bool,
}
