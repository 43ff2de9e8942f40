//! Lists subjects and their versions.

use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::Schemas;
use super::settings::Settings;
use super::source::SchemaVersion;
use crate::error::Result;

/// Request for a list of subjects. The default lists all that have a version which is not deleted.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ListSubjects(pb::ListSubjectsRequest);

/// A subject in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Subject {
    /// Name of the subject.
    pub name: String,
    /// The latest version that is not deleted, or else the latest deleted one. `None` if it has only settings.
    pub latest: Option<SchemaVersion>,
    /// Number of versions that are not deleted.
    pub versions: u32,
    /// Number of versions that are deleted, but not permanently.
    pub deleted_versions: u32,
    /// The subject's own settings; `None` if the caller may not read them.
    pub settings: Option<Settings>,
}

/// Result of [`Schemas::subject_page`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubjectPage {
    /// At most 2000 subjects, sorted by name.
    pub subjects: Vec<Subject>,
    /// Whether more subjects follow. Pass the last name to [`ListSubjects::after`] to get them.
    pub has_more: bool,
    /// Whether the registry has a subject, even a deleted one, that the caller may not describe. `None` if the request
    /// has a prefix or is for a later page.
    pub has_hidden: Option<bool>,
}

impl ListSubjects {
    /// Lists only subjects whose names begin with `prefix`.
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.0.prefix = prefix.into();
        self
    }

    /// Sets whether to also list subjects whose versions are all deleted, and those that have only settings.
    pub fn deleted(mut self, deleted: bool) -> Self {
        self.0.deleted = deleted;
        self
    }

    /// Lists only subjects whose names sort after `subject`.
    pub fn after(mut self, subject: impl Into<String>) -> Self {
        self.0.after = subject.into();
        self
    }
}

impl Schemas {
    /// Returns all matching subjects on which the caller has `describe`, sorted by name.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn subjects(&self, request: ListSubjects) -> Result<Vec<Subject>> {
        Ok(self.list_boxed(request.0, true).await?.subjects)
    }

    /// Returns the first 2000 of the [`subjects`](Self::subjects).
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn subject_page(&self, request: ListSubjects) -> Result<SubjectPage> {
        self.list_boxed(request.0, false).await
    }

    #[inline(never)]
    fn list_boxed(&self, mut request: pb::ListSubjectsRequest, all_pages: bool) -> BoxFuture<'_, Result<SubjectPage>> {
        Box::pin(async move {
            let mut subjects = Vec::new();
            loop {
                let answer = self.coordinator.call(&request).await?;
                let last = answer.subjects.last().map(|it| it.subject.clone());
                for subject in answer.subjects {
                    subjects.push(Subject::from_pb(subject)?);
                }
                match last {
                    Some(last) if all_pages && answer.has_more => request.after = last,
                    _ => return Ok(SubjectPage { subjects, has_more: answer.has_more, has_hidden: answer.has_hidden }),
                }
            }
        })
    }

    /// Returns the sorted versions of a subject; with `deleted`, also the deleted ones. Needs `describe` on the subject.
    ///
    /// # Errors
    /// `UNKNOWN_SUBJECT`.
    pub async fn versions(&self, subject: &str, deleted: bool) -> Result<Vec<SchemaVersion>> {
        self.versions_boxed(pb::DescribeSubjectRequest { subject: subject.to_owned(), deleted }).await
    }

    #[inline(never)]
    fn versions_boxed(&self, request: pb::DescribeSubjectRequest) -> BoxFuture<'_, Result<Vec<SchemaVersion>>> {
        Box::pin(async move {
            let mut versions = SchemaVersion::all_from_pb(self.coordinator.call(&request).await?.versions)?;
            for version in &mut versions {
                version.subject.clone_from(&request.subject);
            }
            Ok(versions)
        })
    }
}

impl Subject {
    fn from_pb(summary: pb::SubjectSummary) -> Result<Self> {
        let pb::SubjectSummary { subject, latest, versions, deleted_versions, settings } = summary;
        let latest =
            latest.map(|it| SchemaVersion::from_pb(Some(pb::SchemaVersion { subject: subject.clone(), ..it })));
        let settings = settings.map(|it| Settings::from_pb(Some(it))).transpose()?;
        Ok(Self { name: subject, latest: latest.transpose()?, versions, deleted_versions, settings })
    }
}
