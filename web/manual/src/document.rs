//! A parsed page. The console gets these types as JSON, in which `kind` names the variant.

use serde::Serialize;

/// One page of the manual.
#[derive(Debug, PartialEq, Serialize)]
pub struct Page {
    /// Path below `docs/`, without `.md`.
    pub name: String,
    /// Text of the first heading.
    pub title: String,
    /// The whole page, with its first heading.
    pub blocks: Vec<Block>,
}

/// A heading, a paragraph, or another part of a page that begins on a line of its own.
#[derive(Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[expect(missing_docs, reason = "the names are those of Markdown")]
pub enum Block {
    /// `level` is 1 for the page's title. `anchor` is the name by which links find the heading, the same as on GitHub.
    Heading {
        level: usize,
        anchor: String,
        content: Vec<Inline>,
    },
    Paragraph {
        content: Vec<Inline>,
    },
    /// Commands, source code or a diagram. Its lines must not be wrapped.
    Code {
        text: String,
    },
    /// `start` is the first number of a numbered list.
    List {
        start: Option<u64>,
        items: Vec<Vec<Block>>,
    },
    Quote {
        blocks: Vec<Block>,
    },
    /// Each row has as many cells as the head.
    Table {
        head: Vec<Vec<Inline>>,
        rows: Vec<Vec<Vec<Inline>>>,
    },
}

/// A run of text within a block.
#[derive(Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[expect(missing_docs, reason = "the names are those of Markdown")]
pub enum Inline {
    Text {
        text: String,
    },
    Code {
        text: String,
    },
    Strong {
        content: Vec<Inline>,
    },
    Emphasis {
        content: Vec<Inline>,
    },
    Link {
        target: Target,
        content: Vec<Inline>,
    },
    /// The description of a picture. The program does not carry the picture itself.
    Picture {
        text: String,
    },
}

/// Where a link leads.
#[derive(Debug, PartialEq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Target {
    /// A page of the manual.
    Page {
        /// Name of the page.
        page: String,
        /// Anchor of a heading, or empty for the page's beginning.
        anchor: String,
    },
    /// A file of Flowstone's repository that the program does not carry.
    Source {
        /// Path from the repository's root.
        path: String,
    },
    /// A website.
    Web {
        /// Begins with `http://` or `https://`.
        url: String,
    },
}

impl Page {
    /// Returns the heading with this anchor and all that stands below it, including its subsections.
    pub fn section(&self, wanted: &str) -> Option<&[Block]> {
        let (start, own_level) = self.blocks.iter().enumerate().find_map(|(at, block)| match block {
            Block::Heading { level, anchor, .. } if anchor == wanted => Some((at, *level)),
            _ => None,
        })?;
        let is_inside = |block: &&Block| !matches!(block, Block::Heading { level, .. } if *level <= own_level);
        let length = self.blocks[start + 1..].iter().take_while(is_inside).count();
        Some(&self.blocks[start..=start + length])
    }

    /// Returns the anchors of all headings.
    pub fn anchors(&self) -> impl Iterator<Item = &str> {
        self.blocks.iter().filter_map(|block| match block {
            Block::Heading { anchor, .. } => Some(anchor.as_str()),
            _ => None,
        })
    }
}

/// Returns the text without its markup.
pub(crate) fn plain(content: &[Inline]) -> String {
    let mut all = String::new();
    push_plain(&mut all, content);
    all
}

/// Appends the text without its markup.
pub(crate) fn push_plain(all: &mut String, content: &[Inline]) {
    for inline in content {
        match inline {
            Inline::Text { text } | Inline::Code { text } | Inline::Picture { text } => all.push_str(text),
            Inline::Strong { content } | Inline::Emphasis { content } | Inline::Link { content, .. } => {
                push_plain(all, content);
            }
        }
    }
}
