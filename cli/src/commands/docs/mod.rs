//! `flowstone docs`: lists, prints and searches the manual that the program carries.

mod text;

use crate::command_line::args::Common;
use crate::command_line::spelling::closest;
use crate::failure::{Exit, Failure, Outcome};
use crate::output::wrap::{self, filled};
use crate::output::{self, Format, Shown, pager};
use clap::Args;
use clap_complete::CompletionCandidate;
use clap_complete::engine::ArgValueCandidates;
use flowstone_manual::{Entry, Manual, Part};
use serde::Serialize;

const EXAMPLES: &str = "\
Examples:
  flowstone docs                               # list the pages
  flowstone docs operate                       # list the pages of one part
  flowstone docs troubleshooting               # print a page
  flowstone docs cluster#add-a-broker          # print one section
  flowstone docs --search how to renew a certificate

On a terminal, a page opens in the program that PAGER names, or in `less`. PAGER=cat turns that off.";

const HITS_MAX: usize = 10;
const SUGGESTIONS_MAX: usize = 3;

/// Read and search the manual; needs no cluster and no network
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DocsArgs {
    /// A part, a page, or PAGE#SECTION. Without it, all pages are listed
    #[arg(add = ArgValueCandidates::new(page_names))]
    page: Option<String>,

    /// Show the sections that fit these words best; a whole question works too
    #[arg(long, value_name = "WORDS", num_args = 1.., conflicts_with = "page")]
    search: Vec<String>,
}

pub(crate) fn run(args: &DocsArgs, common: &Common) -> Outcome {
    let manual = Manual::carried();
    if !args.search.is_empty() {
        return output::print(common.output, &search(manual, &args.search.join(" "))?);
    }
    let Some(typed) = &args.page else { return show(common.output, &Contents(manual.contents())) };
    match manual.contents().iter().find(|part| part.title.eq_ignore_ascii_case(typed.trim_end_matches('/'))) {
        Some(part) => show(common.output, &Contents(std::slice::from_ref(part))),
        None => show(common.output, &read(manual, typed)?),
    }
}

fn show(format: Format, shown: &impl Shown) -> Outcome {
    if format == Format::Table { pager::show(&shown.table(false)) } else { output::print(format, shown) }
}

fn entries(parts: &[Part]) -> impl Iterator<Item = &Entry> {
    parts.iter().flat_map(|part| &part.pages)
}

fn page_names() -> Vec<CompletionCandidate> {
    let names = entries(Manual::carried().contents()).flat_map(|entry| [entry.short_name(), entry.name.as_str()]);
    names.map(CompletionCandidate::new).collect()
}

#[derive(Serialize)]
#[serde(transparent)]
struct Contents<'a>(&'a [Part]);

impl Shown for Contents<'_> {
    fn table(&self, _wide: bool) -> String {
        let width = wrap::width();
        let name_width = entries(self.0).map(|entry| entry.name.len()).max().unwrap_or(0);
        let indent = " ".repeat(name_width + 4);
        let mut list = String::new();
        for part in self.0 {
            list += &format!("{}:\n", part.title);
            for Entry { name, question, .. } in &part.pages {
                list += &filled(question, &format!("  {name:name_width$}  "), &indent, width);
            }
            list.push('\n');
        }
        list + "`flowstone docs PAGE` prints a page, and `flowstone docs --search WORDS` searches all of them.\n"
    }

    fn name(&self) -> String {
        entries(self.0).map(|entry| entry.name.as_str()).collect::<Vec<_>>().join("\n")
    }
}

/// A page, or one of its sections.
#[derive(Serialize)]
struct Excerpt {
    /// The page's whole name, with the section's anchor if one was asked for.
    name: String,
    /// Title of the page.
    title: String,
    text: String,
}

impl Shown for Excerpt {
    fn table(&self, _wide: bool) -> String {
        self.text.clone()
    }

    fn name(&self) -> String {
        self.name.clone()
    }
}

fn read(manual: &Manual, typed: &str) -> Outcome<Excerpt> {
    let (name, anchor) = typed.split_once('#').unwrap_or((typed, ""));
    let page = manual.resolve(name).and_then(|name| manual.page(name)).ok_or_else(|| unknown_page(manual, name))?;
    let blocks = if anchor.is_empty() { Some(&page.blocks[..]) } else { page.section(anchor) };
    let Some(blocks) = blocks else {
        let anchors = page.anchors().collect::<Vec<_>>().join(", ");
        return Err(Failure::new(Exit::NotFound, format!("{} has no section `{anchor}`; it has {anchors}", page.name)));
    };
    let text = text::blocks(blocks, wrap::width());
    Ok(Excerpt { name: text::place(&page.name, anchor), title: page.title, text })
}

/// Suggests the page with a similar name, and those that a search for the name finds.
fn unknown_page(manual: &Manual, typed: &str) -> Failure {
    let short_name = typed.rsplit('/').next().unwrap_or(typed).trim_end_matches(".md");
    let similar = closest(short_name, entries(manual.contents()).map(Entry::short_name));
    let mut pages: Vec<String> = similar.and_then(|name| manual.resolve(name)).map(str::to_owned).into_iter().collect();
    for hit in manual.search_once(short_name, HITS_MAX) {
        if pages.len() < SUGGESTIONS_MAX && !pages.contains(&hit.page) {
            pages.push(hit.page);
        }
    }
    let suggestion = if pages.is_empty() { String::new() } else { format!("did you mean {}? ", pages.join(" or ")) };
    let advice = "`flowstone docs` lists the pages, and `flowstone docs --search WORDS` searches them";
    Failure::new(Exit::NotFound, format!("the manual has no page `{typed}`; {suggestion}{advice}"))
}

/// A section that a search has found.
#[derive(Serialize)]
struct Found {
    /// What `flowstone docs` takes to print the section.
    name: String,
    /// Title of the page.
    title: String,
    /// Heading of the section, or `None` for the beginning of the page.
    heading: Option<String>,
    snippet: String,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Findings(Vec<Found>);

impl Shown for Findings {
    fn table(&self, _wide: bool) -> String {
        let width = wrap::width();
        let paragraphs = self.0.iter().map(|Found { name, title, heading, snippet }| {
            let heading = heading.as_ref().map(|heading| format!(" > {heading}")).unwrap_or_default();
            let snippet = if snippet.is_empty() { String::new() } else { filled(snippet, "  ", "  ", width) };
            format!("{title}{heading}\n{snippet}  flowstone docs {name}\n")
        });
        paragraphs.collect::<Vec<_>>().join("\n")
    }

    fn name(&self) -> String {
        self.0.iter().map(|found| found.name.as_str()).collect::<Vec<_>>().join("\n")
    }
}

fn search(manual: &Manual, question: &str) -> Outcome<Findings> {
    let hits = manual.search_once(question, HITS_MAX);
    if hits.is_empty() {
        let message = format!("nothing in the manual fits `{question}`; try other words, or see `flowstone docs`");
        return Err(Failure::new(Exit::NotFound, message));
    }
    let found = hits.into_iter().map(|hit| Found {
        name: text::place(&hit.page, &hit.anchor),
        title: hit.title,
        heading: Some(hit.heading).filter(|heading| !heading.is_empty()),
        snippet: hit.snippet.into_iter().map(|piece| piece.text).collect(),
    });
    Ok(Findings(found.collect()))
}
