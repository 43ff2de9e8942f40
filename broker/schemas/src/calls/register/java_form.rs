//! Serves a Java producer that may not register, if its Protobuf file has a nested message behind a map.
//!
//! That producer counts the entries of maps, and the file's text does not declare them. With the file's id, Java would
//! read its records as other messages. So it gets the file's version number, with the id of its own form.

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_coordination::schemas::commands::{Basis, Registration, SchemaCommand, SchemaReply};
use flowstone_protocol::internal::SchemaValue;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_schemas::Form;

use super::{Call, audited};
use crate::calls::access::{limits, odd_reply};
use crate::candidate::Candidate;
use crate::matching::Search;
use crate::sources::Sources;

impl Call<'_> {
    /// Returns the version with which the sender of `candidate` can write. Stores Java's form of a file if it needs that.
    ///
    /// # Errors
    /// `UNKNOWN_SCHEMA` if that form may not be stored.
    pub(super) async fn usable(
        &self,
        candidate: &Candidate,
        basis: &Basis,
        search: Search<'_>,
    ) -> Result<Option<pb::SchemaVersion>, Error> {
        let known = self.known(candidate, search).await?;
        let table = self.coordinator.table();
        let Some(forms) = &candidate.map_forms else { return Ok(known) };
        let Some(file) = table.with(|table| search.file_of_java_form(table, candidate)) else { return Ok(known) };
        let file = table.with(|table| table.described(self.subject, file));
        let stored = table.with(|table| {
            let version = Search { deleted: true, ..search }.by_form(table, &forms.with_entries, |_| true)?;
            Some(table.described(self.subject, version))
        });
        let java = match stored {
            Some(stored) => stored,
            // The file may be imported. A standby must not give out ids of its own.
            // STORED(0.3.0): Its files have no Java form either.
            None if known.as_ref().is_some_and(|known| !known.deleted) => return Ok(known),
            None => {
                self.check_positions(candidate, &file).await?;
                self.store_unlisted(&forms.with_entries, basis).await.map_err(|error| match error.code {
                    ErrorCode::SchemaChangeRefused | ErrorCode::SchemaTooLarge => not_stored(&file, &error.message),
                    _ => error,
                })?
            }
        };
        // Java puts the number into the references of importing files, which were registered with the file's number.
        Ok(Some(pb::SchemaVersion { id: java.id, guid: java.guid, ..file }))
    }

    /// A lookup ignores where the maps are, so many forms find one file. Who may not write gets only the file's own.
    async fn check_positions(&self, candidate: &Candidate, file: &pb::SchemaVersion) -> Result<(), Error> {
        if self.caller.may(Operation::Write, Resource::Subject(self.subject)) {
            return Ok(());
        }
        let sources = self.coordinator.table().with(|table| Sources::of(table, file.id))?;
        let print = move || sources.parse().map(|schema| schema.text(Form::NormalizedWithEntries));
        if self.schemas.parser.run(print).await?? == candidate.schema.text(Form::NormalizedWithEntries) {
            return Ok(());
        }
        Err(not_stored(file, "its maps are in other places, which needs the permission `write` on the subject"))
    }

    async fn store_unlisted(&self, form: &SchemaValue, basis: &Basis) -> Result<pb::SchemaVersion, Error> {
        self.coordinator.table().with(|table| table.check_takes_versions(self.subject, false))?;
        self.check_gets_id(form)?;
        let registration = Registration {
            subject: self.subject.to_owned(),
            schema: SchemaValue { has_maps_as_sent: true, ..form.clone() },
            version: 0,
            import: None,
            basis: basis.clone(),
            losses: self.coordinator.losses(),
            limits: limits(self.schemas),
            validate_only: false,
        };
        let change = format!("{} as Java's form of a file", audited(&registration));
        self.caller.check_change(Operation::Describe, Resource::Subject(self.subject), &format_args!("{change}"))?;
        match self.coordinator.submit(SchemaCommand::RegisterUnlisted(Box::new(registration))).await? {
            SchemaReply::Registered { version, .. } => Ok(version),
            SchemaReply::Outdated => {
                let what = format!("the subject `{}` has changed during the lookup; try again", self.subject);
                Err(Error::new(ErrorCode::Overloaded, what))
            }
            _ => Err(odd_reply()),
        }
    }
}

fn not_stored(file: &pb::SchemaVersion, why: &str) -> Error {
    let what = format!(
        "version {} of the subject `{}` has this schema with `map<K, V>`, in which Java would misread nested messages, \
         and Java's form cannot be stored: {why}. To write with that version, set `normalize.schemas=true` or \
         `use.latest.version=true`",
        file.version, file.subject
    );
    Error::new(ErrorCode::UnknownSchema, what)
}
