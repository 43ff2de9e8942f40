//! The files of the web console. They are served exactly as they are in `console/src/`: there is no build step.
//!
//! An optimized build embeds them. A debug build reads them from the source tree at each request, so that a change of a
//! page compiles nothing.

use std::borrow::Cow;
use std::path::{Component, Path};

/// Path below `console/src/` and content of each file. `None` in a debug build.
static EMBEDDED: Option<&[(&str, &[u8])]> = include!(concat!(env!("OUT_DIR"), "/embedded.rs"));

/// A file of the console.
#[derive(Debug)]
pub(crate) struct File {
    /// The value for the header `Content-Type`.
    pub(crate) media_type: &'static str,
    /// The file's bytes.
    pub(crate) content: Cow<'static, [u8]>,
}

/// Returns the file with this path below `console/src/`.
pub(crate) fn file(path: &str) -> Option<File> {
    let media_type = match path.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => return None,
    };
    let content = match EMBEDDED {
        Some(files) => Cow::Borrowed(files.iter().find(|(embedded, _)| *embedded == path)?.1),
        None => Cow::Owned(read_from_tree(Path::new(path))?),
    };
    Some(File { media_type, content })
}

fn read_from_tree(path: &Path) -> Option<Vec<u8>> {
    if !path.components().all(|component| matches!(component, Component::Normal(_))) {
        return None;
    }
    std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("console/src").join(path)).ok()
}
