//! A table in a catalog that speaks Iceberg's REST API.

mod access;
mod answer;
mod connection;
mod creation;
mod entry;
mod files;
mod server;
mod storage;

use std::sync::Arc;

use flowstone_tables::metadata::Metadata;
use flowstone_tables::update::Update;
use flowstone_tables::{Catalog, Files, NewTable, Request, Result};

pub use self::access::{CatalogAccess, Signing};
use self::entry::Entry;
use self::files::CatalogFiles;
pub(crate) use self::server::Server;
use crate::directory::Directory;
use crate::place::Place;

#[derive(Clone)]
pub(crate) struct Rest(Arc<Entry>);

impl Rest {
    /// `namespace` has dots between its levels.
    pub(crate) fn new(server: Arc<Server>, namespace: &str, name: &str) -> Self {
        Self(Arc::new(Entry::new(server, namespace, name)))
    }

    /// Returns the table's files in the folder `location`. Sends no request.
    pub(crate) fn files(&self, location: &str) -> Result<Arc<dyn Files>> {
        Ok(match Place::of(location)? {
            Place::Directory(path) => Arc::new(Directory(path)),
            Place::Bucket(url) => Arc::new(CatalogFiles::new(Arc::clone(&self.0), url)),
        })
    }

    /// Like [`Self::files`], but fails at once if a bucket lacks keys or has a wrong setting.
    pub(crate) async fn checked_files(&self, location: &str) -> Result<Arc<dyn Files>> {
        let Place::Bucket(url) = Place::of(location)? else { return self.files(location) };
        let files = CatalogFiles::new(Arc::clone(&self.0), url);
        files.current().await?;
        Ok(Arc::new(files))
    }
}

impl Catalog for Rest {
    fn load(&self) -> Request<'_, Option<Metadata>> {
        Box::pin(self.0.load())
    }

    fn create(&self, new: NewTable) -> Request<'_, ()> {
        Box::pin(creation::create(&self.0, new))
    }

    fn propose<'a>(&'a self, base: &'a Metadata, updates: &'a [Update]) -> Request<'a, ()> {
        Box::pin(self.0.propose(base, updates))
    }

    fn publish(&self) -> Request<'_, ()> {
        Box::pin(async { Ok(()) })
    }
}
