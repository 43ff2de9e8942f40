//! The manual that the program carries: the pages of `docs/`, their table of contents, and a search.
//!
//! A page is named by its path below `docs/` without `.md`, such as `operate/backup`. It is handed out as a tree of
//! [`Block`]s, which the command line prints and the console draws. This crate writes no HTML, and knows no cluster.

#![forbid(unsafe_code)]

mod contents;
mod document;
mod files;
mod markdown;
mod search;
mod snippet;
mod words;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{LazyLock, OnceLock};

pub use self::contents::{Entry, FIRST_PAGE, Part};
pub use self::document::{Block, Inline, Page, Target};
pub use self::search::Hit;
use self::search::Index;
pub use self::snippet::Piece;
use self::words::Beginnings;

/// Name and Markdown of each page, as `build.rs` found them.
static EMBEDDED: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));

/// A set of pages. Nothing is parsed before it is asked for.
pub struct Manual {
    /// Markdown of each page, by the page's name.
    sources: BTreeMap<String, Cow<'static, str>>,
    contents: OnceLock<Vec<Part>>,
    index: OnceLock<Index>,
}

impl Manual {
    /// Returns the manual of this program.
    pub fn carried() -> &'static Manual {
        static CARRIED: LazyLock<Manual> = LazyLock::new(|| {
            // Only the profile `dev` names a folder. `build.rs` says why.
            match option_env!("FLOWSTONE_DOCS_FOLDER").and_then(|folder| files::read(Path::new(folder)).ok()) {
                Some(pages) => Manual::new(pages),
                None => Manual::new(EMBEDDED.iter().copied()),
            }
        });
        &CARRIED
    }

    /// Creates a manual from the name and the Markdown of each page.
    pub fn new(pages: impl IntoIterator<Item = (impl Into<String>, impl Into<Cow<'static, str>>)>) -> Self {
        let sources = pages.into_iter().map(|(name, markdown)| (name.into(), markdown.into())).collect();
        Self { sources, contents: OnceLock::new(), index: OnceLock::new() }
    }

    /// Returns the names of all pages, in alphabetical order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.sources.keys().map(String::as_str)
    }

    /// Returns the parts with their pages, as the first page lists them.
    pub fn contents(&self) -> &[Part] {
        self.contents.get_or_init(|| contents::read(&|name| self.page(name)))
    }

    /// Parses the page with exactly this name.
    pub fn page(&self, name: &str) -> Option<Page> {
        Some(markdown::parse(name, self.sources.get(name)?))
    }

    /// Returns the name of the page that a user means by `backup`, `operate/backup` or `docs/operate/backup.md`. If
    /// several parts have a page of that name, the earliest part wins, so the internals come last.
    pub fn resolve(&self, typed: &str) -> Option<&str> {
        let typed = typed.strip_prefix("docs/").unwrap_or(typed);
        let typed = typed.strip_suffix(".md").unwrap_or(typed);
        self.names().find(|name| name.eq_ignore_ascii_case(typed)).or_else(|| {
            let mut entries = self.contents().iter().flat_map(|part| &part.pages);
            Some(entries.find(|entry| entry.short_name().eq_ignore_ascii_case(typed))?.name.as_str())
        })
    }

    /// Returns up to `limit` sections that answer `question`, the best first. The first search reads all pages.
    pub fn search(&self, question: &str, limit: usize) -> Vec<Hit> {
        self.index.get_or_init(|| self.index_of(&Beginnings::ALL)).search(question, limit)
    }

    /// As [`Self::search`], for a program that has one question. It indexes only the words that this one needs.
    pub fn search_once(&self, question: &str, limit: usize) -> Vec<Hit> {
        self.index_of(&Beginnings::of(question)).search(question, limit)
    }

    fn index_of(&self, wanted: &Beginnings) -> Index {
        Index::new(self.contents(), &|name| self.page(name), wanted)
    }
}

#[cfg(test)]
mod tests;
