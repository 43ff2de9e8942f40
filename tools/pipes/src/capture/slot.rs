//! Reads the replication slot and the server's identity, and judges whether they continue the pipe's position.

use flowstone_postgres::replication::EPOCH_US;
use flowstone_postgres::{Connection, Error, Lsn, quote_name, quote_text};

use super::state::Position;

#[derive(Debug)]
pub(super) struct Slot {
    /// Whether it has `pgoutput`, belongs to this database, lasts, and sends no prepared transactions.
    pub(super) is_usable: bool,
    pub(super) is_active: bool,
    /// `None` while the slot is being made.
    pub(super) confirmed: Option<Lsn>,
    /// Whether the server has removed WAL or rows that the slot needs.
    pub(super) is_invalid: bool,
    /// Whether the server could keep the slot over a failover, and does not.
    pub(super) lacks_failover: bool,
    /// Size of the WAL that it holds, for people.
    pub(super) held: Option<String>,
    /// The slot sends no transaction that is older than this one.
    pub(super) oldest_xid: Option<u32>,
}

/// Which server this is, and how it came about.
#[derive(Debug)]
pub(super) struct Identity {
    pub(super) system: String,
    pub(super) timeline: u32,
    flushed: Lsn,
    /// The earlier timelines, each with the position at which the next one has left it.
    forks: Vec<(u32, Lsn)>,
}

impl Slot {
    pub(super) async fn read(connection: &mut Connection, name: &str) -> Result<Option<Self>, Error> {
        let sql = format!(
            "select plugin = 'pgoutput' and database = current_database() and not temporary
                    and to_jsonb(s)->>'two_phase' is distinct from 'true',
                active, confirmed_flush_lsn, wal_status = 'lost' or to_jsonb(s)->>'invalidation_reason' is not null,
                to_jsonb(s)->>'failover' = 'false', pg_size_pretty(pg_current_wal_lsn() - restart_lsn), catalog_xmin
            from pg_replication_slots s where slot_name = {}",
            quote_text(name)
        );
        Ok(connection.query(&sql).await?.pop().map(|row| Self {
            is_usable: row.flag(0),
            is_active: row.flag(1),
            confirmed: row.parse(2).ok(),
            is_invalid: row.flag(3),
            lacks_failover: row.flag(4),
            held: row.get(5).map(str::to_owned),
            oldest_xid: row.parse(6).ok(),
        }))
    }

    /// Returns whether the server's last transaction before `position` is another one than the pipe has passed on.
    ///
    /// A slot comes back together with its server's WAL. So only what the slot has not confirmed can differ, and that
    /// is decoded once more, without moving the slot.
    pub(super) async fn has_other_past(&self, connection: &mut Connection, position: &Position) -> Result<bool, Error> {
        let Some((confirmed, lsn)) = self.confirmed.zip(position.lsn()).filter(|(confirmed, lsn)| confirmed < lsn)
        else {
            return Ok(false);
        };
        // The message `B` begins a transaction. Its next 16 bytes are the position and the time of the commit.
        let sql = format!(
            r#"select max(encode(substring(data from 2 for 16), 'hex') collate "C")
            from pg_logical_slot_peek_binary_changes({}, '{lsn}', null, 'proto_version', '1', 'publication_names', {})
            where get_byte(data, 0) = ascii('B') and substring(data from 2 for 8) between int8send({}) and int8send({})"#,
            quote_text(&position.choices.slot),
            quote_text(&quote_name(&position.choices.publication)),
            position.trail.from,
            lsn.0 - 1,
        );
        let passed = position.trail.last.filter(|last| last.lsn >= confirmed.0);
        let passed = passed.map(|last| format!("{:016x}{:016x}", last.lsn, last.time_us - EPOCH_US));
        Ok(connection.query_one(&sql).await?.get(0) != passed.as_deref())
    }
}

pub(super) fn creation(name: &str, server_version: u32) -> String {
    let failover = if server_version >= 17 { ", failover => true" } else { "" };
    format!("select pg_create_logical_replication_slot({}, 'pgoutput'{failover});", quote_text(name))
}

pub(super) fn removal(name: &str) -> String {
    format!("select pg_drop_replication_slot({});", quote_text(name))
}

impl Identity {
    pub(super) async fn read(replication: &mut Connection) -> Result<Self, Error> {
        let row = replication.query_one("IDENTIFY_SYSTEM").await?;
        let mut identity =
            Self { system: row.text(0).to_owned(), timeline: row.parse(1)?, flushed: row.parse(2)?, forks: Vec::new() };
        if identity.timeline > 1 {
            let history = match replication.query_one(&format!("TIMELINE_HISTORY {}", identity.timeline)).await {
                // The file is missing. Only a position on the present timeline can then go on.
                Err(error) if error.code() == Some("58P01") => return Ok(identity),
                history => history?,
            };
            identity.forks.extend(history.text(1).lines().filter_map(|line| {
                let mut words = line.split_whitespace();
                Some((words.next()?.parse::<u32>().ok()?, words.next()?.parse::<Lsn>().ok()?))
            }));
        }
        Ok(identity)
    }

    /// Returns why the stream would not go on exactly at `position`, which is at `lsn`.
    pub(super) fn gap(&self, position: &Position, lsn: Lsn, slot: Option<&Slot>) -> Option<String> {
        let fork = self.forks.iter().find(|(timeline, _)| *timeline == position.timeline).map(|(_, at)| *at);
        let shared_until = if self.timeline == position.timeline { Some(self.flushed) } else { fork };
        let name = &position.choices.slot;
        Some(match slot {
            _ if self.system != position.system => {
                format!(
                    "this is another PostgreSQL than before: its system id is {}, not {}",
                    self.system, position.system
                )
            }
            _ if shared_until.is_none_or(|until| until < lsn) => format!(
                "the server lacks changes that the topics have, up to {lsn} on timeline {}, as after a failover or a restore",
                position.timeline
            ),
            None => format!("the slot {name} is gone, and with it the changes since {lsn}"),
            Some(Slot { is_invalid: true, .. }) => {
                format!("PostgreSQL has invalidated the slot {name}, as it does beyond `max_slot_wal_keep_size`")
            }
            Some(Slot { confirmed, .. }) if confirmed.is_none_or(|confirmed| confirmed > lsn) => format!(
                "the slot {name} is ahead of the pipe's position {lsn}: it was made anew, another program has read it, \
                 or the topics were restored"
            ),
            Some(_) => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capture::state::Trail;

    #[test]
    fn position_goes_on_only_on_a_server_that_has_all_of_its_past() {
        let choices = r#"{"database":"d","slot":"s","publication":"p","types":"exact","format":"json"}"#;
        let choices = serde_json::from_str(choices).unwrap();
        let (system, trail) = ("7".to_owned(), Trail::default());
        let position = Position { lsn: Some(100), is_reset: false, system, timeline: 2, choices, trail };
        for (system, timeline, flushed, fork, confirmed, wanted) in [
            ("7", 2, 100, 0, 100, None),
            ("7", 3, 200, 100, 90, None),
            ("8", 2, 100, 0, 100, Some("another PostgreSQL")),
            ("7", 2, 99, 0, 90, Some("lacks changes")),
            ("7", 3, 200, 99, 90, Some("lacks changes")),
            ("7", 2, 200, 0, 101, Some("ahead")),
        ] {
            let forks = vec![(1, Lsn(5)), (2, Lsn(fork))];
            let identity = Identity { system: system.to_owned(), timeline, flushed: Lsn(flushed), forks };
            let confirmed = Some(Lsn(confirmed));
            let slot = Slot {
                is_usable: true,
                is_active: false,
                confirmed,
                is_invalid: false,
                lacks_failover: false,
                held: None,
                oldest_xid: None,
            };
            let gap = identity.gap(&position, Lsn(100), Some(&slot));
            assert_eq!(gap.is_some(), wanted.is_some(), "{gap:?}");
            assert!(gap.unwrap_or_default().contains(wanted.unwrap_or_default()));
        }
    }
}
