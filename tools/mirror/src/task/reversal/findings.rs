//! [`Findings`]: how a former source's topic differs from the promoted one, and what a reversal may do about it. Pure.

use flowstone_notation::moment;
use flowstone_protocol::{Offset, pb};

/// What the operator has allowed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Consent {
    /// A topic may be dropped although it has committed records that the promoted one lacks.
    pub drops_ends: bool,
    /// A topic may lose the earlier records that the promoted one lacks.
    pub drops_history: bool,
    /// The missed erasures are repeated first.
    pub repeats_erasures: bool,
}

/// How a topic becomes a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// It keeps its records, and the copier adds the newer ones.
    Keep,
    /// It is deleted, and the copier copies the promoted one from its start. A log cannot lose only its end.
    Drop,
    /// Nothing is to do: it is a mirror already, or was deleted.
    Settled,
}

/// The result of [`Reversal::examine`](super::Reversal::examine).
#[derive(Debug)]
pub struct Findings {
    topic: String,
    is_settled: bool,
    is_protected: bool,
    /// Whether the file has `erasures = false`, which lets the promoted topic keep what the former source has erased.
    pub(super) accepts_missed_erasures: bool,
    pub(super) partitions: Vec<Standing>,
    pub(super) erasures: MissedErasures,
}

/// How a partition of the former source stands to the promoted one.
#[derive(Debug)]
pub(super) struct Standing {
    pub(super) partition: i32,
    /// `None` if the promoted partition continues it.
    pub(super) parting: Option<Parting>,
    /// Whether it may have earlier records that a new copy would lack.
    pub(super) has_earlier_records: bool,
    /// The promoted partition's log start, if the copier would delete committed records up to there.
    pub(super) trimmed_to: Option<Offset>,
}

/// Why the promoted partition does not continue the former source's.
#[derive(Debug)]
pub(super) struct Parting {
    pub(super) why: String,
    pub(super) end: End,
}

/// What the former source has behind the last record that both logs share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// No committed record: only aborted transactions and markers.
    Aborted,
    Committed {
        from: Offset,
        records: u64,
    },
    /// The promoted partition has deleted all that could be compared.
    Unknown,
}

#[derive(Debug, Default)]
pub(super) struct MissedErasures {
    pub(super) partitions: Vec<MissedInPartition>,
    /// Why further ones may be missing.
    pub(super) unknown: Option<String>,
}

#[derive(Debug)]
pub(super) struct MissedInPartition {
    pub(super) partition: i32,
    pub(super) promoted_at_ms: Option<i64>,
    /// Each ends where the promoted partition's copied records end, at the latest.
    pub(super) erasures: Vec<pb::ErasedHash>,
}

impl Findings {
    pub(super) fn of_frozen(topic: &str, is_protected: bool) -> Self {
        Self {
            topic: topic.to_owned(),
            is_settled: false,
            is_protected,
            accepts_missed_erasures: false,
            partitions: Vec::new(),
            erasures: MissedErasures::default(),
        }
    }

    pub(super) fn of_settled(topic: &str) -> Self {
        Self { is_settled: true, ..Self::of_frozen(topic, false) }
    }

    /// Returns the number of erasures that the promoted topic has missed.
    pub fn missed_erasures(&self) -> usize {
        self.erasures.partitions.iter().map(|missed| missed.erasures.len()).sum()
    }

    /// Names the missed erasures by their partitions and times. The lists have only the hashes of the keys.
    pub fn erasure_warnings(&self) -> Vec<String> {
        let topic = &self.topic;
        let mut warnings = Vec::new();
        for MissedInPartition { partition, erasures, .. } in &self.erasures.partitions {
            let times = || erasures.iter().filter_map(|erasure| erasure.begun_at);
            let ordered = match times().min().zip(times().max()) {
                Some((first, last)) if first == last => format!(", ordered at {}", moment::rfc3339(first)),
                Some((first, last)) => {
                    format!(", ordered from {} to {}", moment::rfc3339(first), moment::rfc3339(last))
                }
                None => String::new(),
            };
            let count = erasures.len();
            warnings.push(format!(
                "the promoted topic {topic} has missed {count} erasure(s) in partition {partition}{ordered}"
            ));
        }
        if let Some(why) = &self.erasures.unknown {
            warnings.push(format!("it is unknown whether the promoted topic {topic} has missed erasures: {why}"));
        }
        warnings
    }

    /// Says which part of its history the topic loses as a mirror, if the promoted one lacks a part.
    pub fn lost_history(&self) -> Option<String> {
        let mut trimmed =
            self.partitions.iter().filter_map(|standing| Some((standing.partition, standing.trimmed_to?)));
        let (partition, start) = trimmed.next()?;
        let others = match trimmed.count() {
            0 => String::new(),
            count => format!(", and those of {count} further partition(s)"),
        };
        Some(format!("the records of partition {partition} below offset {start}{others}"))
    }

    /// Says for each partition what [`Method::Drop`] takes from its end.
    pub fn ends(&self) -> Vec<String> {
        let describe = |(partition, parting): (i32, &Parting)| match parting.end {
            End::Aborted => format!("partition {partition} loses an end without a committed record"),
            End::Committed { from, records } => {
                format!("partition {partition} loses {records} committed record(s) from offset {from} on")
            }
            End::Unknown => format!("partition {partition} loses records that cannot be compared"),
        };
        self.partings().map(describe).collect()
    }

    /// Decides how the topic becomes a mirror.
    ///
    /// # Errors
    /// What stands in the way, and what the user can do.
    pub fn method(&self, consent: Consent) -> Result<Method, String> {
        if self.is_settled {
            return Ok(Method::Settled);
        }
        let Some((_, first)) = self.partings().next() else { return self.check_keep(consent).map(|()| Method::Keep) };

        let mut obstacles = if consent.drops_ends { Vec::new() } else { self.losses() };
        if !consent.drops_history {
            obstacles.extend(self.earlier_records());
        }
        if self.missed_erasures() > 0 && !consent.repeats_erasures {
            obstacles.push("it has the only list of the missed erasures; add `--repeat-erasures`".to_owned());
        }
        if self.is_protected {
            obstacles
                .push("it is protected from deletion; end that at `to`, so that it can be copied again".to_owned());
        }
        if obstacles.is_empty() {
            return Ok(Method::Drop);
        }
        Err(format!("{}. It would have to be deleted and copied again, but:\n  {}", first.why, obstacles.join("\n  ")))
    }

    /// Checks that nothing which only this topic has gets lost if it becomes a mirror as it is.
    fn check_keep(&self, consent: Consent) -> Result<(), String> {
        let mut obstacles = Vec::new();
        if let Some(records) = self.lost_history().filter(|_| !consent.drops_history) {
            obstacles.push(format!(
                "it begins earlier than the promoted one, so the copier would delete the only copy of {records}; to keep \
                 them, add a retention to the file, such as `topic = {{ \"retention.ms\" = \"365d\" }}`; to give them \
                 up, add `--drop-history`"
            ));
        }
        if self.missed_erasures() > 0 && !consent.repeats_erasures && !self.accepts_missed_erasures {
            obstacles.push(
                "the promoted one still serves records that were erased in it; add `--repeat-erasures`, or accept that \
                 with `erasures = false` in the file"
                    .to_owned(),
            );
        }
        if obstacles.is_empty() { Ok(()) } else { Err(obstacles.join("\n  ")) }
    }

    /// Names the earlier records that the deletion of the topic may lose, each with a way to save them.
    fn earlier_records(&self) -> impl Iterator<Item = String> {
        let topic = &self.topic;
        self.partitions.iter().filter(|standing| standing.has_earlier_records).map(move |Standing { partition, .. }| {
            format!(
                "its partition {partition} may have earlier records that the promoted one lacks; save them at `to` with \
                 `flowstone consume {topic} -p {partition} -e -o json`, and add `--drop-history`"
            )
        })
    }

    fn partings(&self) -> impl Iterator<Item = (i32, &Parting)> {
        self.partitions.iter().filter_map(|standing| Some((standing.partition, standing.parting.as_ref()?)))
    }

    /// Returns what the deletion of the topic may lose at its ends, each with a way to save it.
    fn losses(&self) -> Vec<String> {
        let topic = &self.topic;
        let mut losses = Vec::new();
        for (partition, Parting { end, .. }) in self.partings() {
            match end {
                End::Aborted => {}
                End::Committed { from, records } => losses.push(format!(
                    "its partition {partition} may have the only copy of {records} committed record(s); save them at `to` \
                     with `flowstone consume {topic} -p {partition} --from {from} -e -o json`, and add `--drop-ends`"
                )),
                End::Unknown => losses.push(format!(
                    "its partition {partition} may have records that were never copied; save them, and then run \
                     `flowstone topic trim {topic} {partition} end` at `to`, or add `--drop-ends`"
                )),
            }
        }

        if self.erasures.unknown.is_some() {
            losses.push("it may have the only list of missed erasures; add `--drop-ends` to accept that".to_owned());
        }
        losses
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DROPS: Consent = Consent { drops_ends: true, drops_history: false, repeats_erasures: false };
    const FORGETS: Consent = Consent { drops_ends: false, drops_history: true, repeats_erasures: false };
    const REPEATS: Consent = Consent { drops_ends: false, drops_history: false, repeats_erasures: true };

    fn with_ends(ends: &[Option<End>]) -> Findings {
        let mut findings = Findings::of_frozen("t", false);
        for (partition, end) in (0..).zip(ends) {
            let parting = end.map(|end| Parting { why: "they differ".to_owned(), end });
            findings.partitions.push(Standing { partition, parting, has_earlier_records: false, trimmed_to: None });
        }
        findings
    }

    fn refusal(findings: &Findings, consent: Consent) -> String {
        findings.method(consent).expect_err("it is refused")
    }

    #[test]
    fn topic_is_dropped_by_itself_only_if_every_end_is_aborted() {
        assert_eq!(with_ends(&[None, None]).method(DROPS), Ok(Method::Keep));
        assert_eq!(with_ends(&[None, Some(End::Aborted)]).method(Consent::default()), Ok(Method::Drop));

        let committed = End::Committed { from: Offset::new(7), records: 2 };
        for (end, advice) in [(committed, "consume t -p 1 --from 7"), (End::Unknown, "trim t 1 end")] {
            let findings = with_ends(&[Some(End::Aborted), Some(end)]);
            assert!(refusal(&findings, REPEATS).contains(advice));
            assert_eq!(findings.method(DROPS), Ok(Method::Drop));
        }
    }

    #[test]
    fn continued_topic_is_refused_for_its_history_and_its_missed_erasures() {
        let mut findings = with_ends(&[None, None]);
        findings.partitions[1].trimmed_to = Some(Offset::new(3));
        assert!(refusal(&findings, DROPS).contains("partition 1 below offset 3"));
        assert_eq!(findings.method(FORGETS), Ok(Method::Keep));

        let mut findings = with_ends(&[None]);
        let erasures = vec![pb::ErasedHash::default()];
        findings.erasures.partitions.push(MissedInPartition { partition: 0, promoted_at_ms: None, erasures });
        assert!(refusal(&findings, DROPS).contains("--repeat-erasures"));
        assert_eq!(findings.method(REPEATS), Ok(Method::Keep));
        findings.accepts_missed_erasures = true;
        assert_eq!(findings.method(DROPS), Ok(Method::Keep));
    }

    #[test]
    fn aborted_end_does_not_cost_earlier_records_erasures_or_a_protected_topic() {
        let aborted = || with_ends(&[None, Some(End::Aborted)]);

        let mut findings = aborted();
        findings.partitions[0].has_earlier_records = true;
        for consent in [REPEATS, DROPS] {
            assert!(refusal(&findings, consent).contains("partition 0 may have earlier records"));
        }
        assert_eq!(findings.method(FORGETS), Ok(Method::Drop));

        let mut findings = aborted();
        findings.erasures.unknown = Some("no answer".to_owned());
        assert!(refusal(&findings, REPEATS).contains("may have the only list"));

        let mut findings = aborted();
        let erasures = vec![pb::ErasedHash::default()];
        findings.erasures.partitions.push(MissedInPartition { partition: 0, promoted_at_ms: None, erasures });
        assert!(refusal(&findings, DROPS).contains("--repeat-erasures"));
        assert_eq!(findings.method(REPEATS), Ok(Method::Drop));

        let findings = Findings { is_protected: true, ..aborted() };
        assert!(refusal(&findings, DROPS).contains("protected"));
    }
}
