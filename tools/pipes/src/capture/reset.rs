//! Makes a pipe from PostgreSQL, or one of its tables, start over. The next run writes the truncations and the copies.

use flowstone_postgres::{Connection, TableName, quote_name};

use super::catalog::Catalog;
use super::settings::Settings;
use super::slot::{self, Identity, Slot};
use super::state::{Choices, Committer, Copying, Position, State, Tables, Trail};
use crate::database;
use crate::error::{Error, Result};
use crate::pipe::{Pipe, Reset};

pub(crate) async fn reset(pipe: &Pipe, settings: &Settings, what: &Reset) -> Result<Vec<String>> {
    let table = what.table.as_deref().map(str::parse::<TableName>).transpose().map_err(Error::stop)?;
    if let Some(table) = table.as_ref().filter(|table| !settings.tables.contains(table)) {
        return Err(Error::stop(format!("the pipe's `tables` do not have {table}")));
    }
    let mut connection = Connection::open_replication(&settings.sessions()).await?;
    database::lock_for_reset(pipe, &mut connection).await?;
    let mut committer = Committer::take_over(pipe).await?;
    let State { position, mut tables } = State::load(pipe).await?;
    let Some(position) = position else {
        return Ok(vec![format!(
            "the pipe {} has no position in this cluster, so nothing is changed in PostgreSQL",
            pipe.name
        )]);
    };
    if let Some(table) = table {
        let Some(known) = tables.get_mut(&table.to_string()) else {
            return Ok(vec![format!("the pipe has not begun with {table}, so nothing is changed")]);
        };
        known.copy = Some(Copying { is_first: true, empties: true, ..Copying::default() });
        committer.store(&position, &tables).await?;
        return Ok(vec![format!("the next run writes a truncation of {table}, and copies it again")]);
    }

    let (identity, choices) = (Identity::read(&mut connection).await?, Choices::new(&pipe.name, settings));
    let (old, mut done) = (&position.choices, Vec::new());
    // A slot of that name elsewhere belongs to somebody else.
    let is_same_place = identity.system == position.system && old.database == choices.database;
    let drops_slot = is_same_place && Slot::read(&mut connection, &old.slot).await?.is_some_and(|slot| slot.is_usable);
    let is_new_slot_ours = drops_slot && old.slot == choices.slot;
    if !what.remove && !is_new_slot_ours && Slot::read(&mut connection, &choices.slot).await?.is_some() {
        return Err(Error::stop(format!(
            "the slot {} exists, and this pipe has not made it; set another `slot`, or drop it if nothing needs it\n    {}",
            choices.slot,
            slot::removal(&choices.slot)
        )));
    }
    if drops_slot {
        connection.execute(&slot::removal(&old.slot)).await?;
        done.push(format!("dropped the slot {}", old.slot));
    } else if !is_same_place {
        let database = &old.database;
        done.push(format!(
            "the pipe has read another server or database; drop the slot {} of {database} there",
            old.slot
        ));
    }
    if !what.remove {
        let Identity { system, timeline, .. } = identity;
        let claim = Position { lsn: None, is_reset: true, system, timeline, choices, trail: Trail::default() };
        committer.store(&claim, &Tables::new()).await?;
        done.push("the next run writes a truncation of each table, and copies it again".to_owned());
    } else if let Some(publication) =
        Catalog::now(&mut connection, &old.publication, &settings.tables).await?.publication
    {
        let name = &old.publication;
        if is_same_place && settings.owns_publication() && *name == choices.publication && publication.is_ours {
            connection.execute(&format!("drop publication {}", quote_name(name))).await?;
            done.push(format!("dropped the publication {name}"));
        } else {
            done.push(format!("kept the publication {name}, which may have other readers or another owner"));
        }
    }
    connection.close().await;
    Ok(done)
}
