//! What `mirror run --dry-run` and `mirror promote` do about the schemas of the source's registry.

use crate::command_line::args::Common;
use crate::failure::{Failure, Outcome};
use crate::output::counted;
use crate::output::stdio::{say, waiting_for};
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::task::Registries;

/// Imports the schemas, or only compares them in a `dry_run`. Fails unless the destination has, or would get, them all.
pub(super) async fn import(file: &MirrorFile, dry_run: bool, common: &Common) -> Outcome {
    let remedy = match (&file.registry, file.everything) {
        (None, false) => return Ok(()),
        (Some(_), false) => "to go on without them, remove `registry` from the file",
        (_, true) => "to go on without them, write `topics`, `groups` and `access` in place of `everything`",
    };
    let failed = |why: String| Failure::failed(format!("cannot import the schemas: {why}; {remedy}"));
    let client = file.to.client().client_id("flowstone-cli").request_timeout(common.timeout).connect().await?;
    let mut registries = Registries::new(file, common.timeout);
    let Some(importer) = registries.importer(&client).await.map_err(Failure::failed)? else { return Ok(()) };
    let imported = async {
        let plan = importer.plan(file.prefix.is_empty()).await?;
        if dry_run { Ok(plan.report) } else { importer.carry_out(plan).await }
    };
    let imported: Result<_, flowstone_registry::Error> =
        waiting_for(|| "comparing the schemas".to_owned(), imported).await;
    let report = imported.map_err(|error| failed(error.to_string()))?;
    report.notes.iter().for_each(|note| say(format_args!("note: schemas: {note}")));
    report.warnings.iter().for_each(|warning| say(format_args!("warning: schemas: {warning}")));
    report.problems().for_each(|problem| say(format_args!("warning: schemas: {problem}")));
    if dry_run {
        say(format_args!(
            "dry run: schemas: would make {}; the source has {} in {}",
            counted(report.changes.len() as u64, "change"),
            counted(report.versions as u64, "version"),
            counted(report.subjects as u64, "subject"),
        ));
    }
    match report.has_all_schemas() && !report.has_hidden {
        true => Ok(()),
        false => Err(Failure::failed(format!("some schemas cannot be brought in step, as the warnings say; {remedy}"))),
    }
}
