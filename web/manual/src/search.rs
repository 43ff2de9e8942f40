//! Ranks the sections of the manual for a question.
//!
//! The score is BM25: a rare word counts for more than a common one, each repetition counts for less than the one
//! before, and a long section needs more repetitions than a short one. Headings count on top of that.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use serde::Serialize;

use crate::contents::{Entry, Part};
use crate::document::{Block, Page, plain, push_plain};
use crate::snippet::{self, Piece};
use crate::words::{self, Beginnings};

/// BM25's `k1`: the number of repetitions at which a word in the text reaches half of its greatest weight, which is 1.
const SATURATION: f32 = 1.2;
/// BM25's `b`: how far the length of a section lowers the weight of its words.
const LENGTH_PENALTY: f32 = 0.5;
/// Weight of a word in the section's heading. The heading of a page's first section is the page's title.
const IN_HEADING: f32 = 0.9;
/// Further weight of such a word, if the question has the whole heading. "Add a broker" must beat "What to add to a report".
const IN_WHOLE_HEADING: f32 = 1.5;
/// Weight, for a page's first section, of a word in the question that the table of contents gives to the page.
const IN_QUESTION: f32 = 0.6;
/// Weight, for the other sections, of a word in the page's title.
const IN_TITLE: f32 = 0.45;
/// Weight of a word in the section's best passage. Words that stand together are more likely to be the answer.
const IN_PASSAGE: f32 = 0.5;
/// Factor for a word that only stands in for the one that was typed.
const SUBSTITUTE: f32 = 0.7;
/// Factor for the internals, since most who search want to use Flowstone and not to change it.
const INTERNALS: f32 = 0.6;

/// Further terms of a question are ignored. The console's search needs no login, so its work must have a bound.
const TERMS_MAX: usize = 24;
/// Most terms that an unfinished word stands for.
const COMPLETIONS_MAX: usize = 8;

/// A section that a search has found.
#[derive(Debug, Serialize)]
pub struct Hit {
    /// Name of the page.
    pub page: String,
    /// Title of the part that has the page.
    pub part: String,
    /// Title of the page.
    pub title: String,
    /// Heading of the section. Empty for the beginning of the page.
    pub heading: String,
    /// Anchor of that heading. Empty for the beginning of the page.
    pub anchor: String,
    /// An excerpt of the passage that fits best.
    pub snippet: Vec<Piece>,
}

/// A heading with the text up to the next heading of any level.
#[derive(Clone, Default)]
struct Section {
    page: String,
    part: String,
    title: String,
    heading: String,
    anchor: String,
    /// Its paragraphs, list items, table rows and blocks of code, without markup.
    passages: Vec<String>,
    /// Number of terms in the passages.
    length: usize,
    heading_terms: OnceLock<Vec<String>>,
}

/// One place where a term stands.
#[derive(Clone, Copy)]
struct Mention {
    /// Number of the section.
    section: u32,
    place: Place,
}

#[derive(Clone, Copy)]
enum Place {
    /// Outside the text, with the weight `IN_HEADING`, `IN_QUESTION` or `IN_TITLE`.
    Prominent(f32),
    /// In the passage with this number.
    Passage(u32),
}

/// Where a term stands in one section.
#[derive(Default)]
struct Occurrences {
    /// The greatest of `IN_HEADING`, `IN_QUESTION` and `IN_TITLE` that applies, or 0.
    prominence: f32,
    /// For each time that the text has the term, the number of the passage, in ascending order.
    passages: Vec<usize>,
}

/// How well one section fits a question.
#[derive(Default)]
struct Fit {
    /// Sum of the weights of the question's words.
    weight: f32,
    /// Sum of the rarities of the question's words that the section has.
    rarity: f32,
    /// The same sum for each passage, by its number.
    passages: BTreeMap<usize, f32>,
    /// The rarities of the question's words that the heading has.
    in_heading: Vec<f32>,
}

/// A term that counts for a word of the question, and the factor with which it does.
type Reading = (String, f32);

pub(crate) struct Index {
    sections: Vec<Section>,
    /// The mentions of each term, in no order.
    terms: BTreeMap<String, Vec<Mention>>,
}

/// The mentions of each word as it is spelled, so that a word's term is worked out once, and not for each mention.
type Spellings<'a> = foldhash::HashMap<&'a str, Vec<Mention>>;

impl Index {
    /// Indexes the `wanted` words on the pages of `parts`, which `open` parses.
    pub(crate) fn new(parts: &[Part], open: &dyn Fn(&str) -> Option<Page>, wanted: &Beginnings) -> Self {
        let (mut sections, mut entries) = (Vec::new(), Vec::new());
        for part in parts {
            for entry in part.pages.iter().filter(|entry| !entry.is_list()) {
                sections.extend(open(&entry.name).iter().flat_map(|page| sections_of(part, page)));
                entries.resize(sections.len(), entry);
            }
        }
        let mut spellings = Spellings::default();
        let numbered = (0..).zip(sections.iter().zip(entries));
        let lengths =
            Vec::from_iter(numbered.map(|(number, (it, entry))| it.note(number, entry, wanted, &mut spellings)));

        let mut terms = BTreeMap::<String, Vec<Mention>>::new();
        for (word, mut mentions) in spellings {
            let known = terms.entry(words::term(word)).or_default();
            if known.len() < mentions.len() {
                std::mem::swap(known, &mut mentions);
            }
            known.append(&mut mentions);
        }
        sections.iter_mut().zip(lengths).for_each(|(section, length)| section.length = length);
        Self { sections, terms }
    }

    /// Returns the occurrences of a term of the manual, by the number of the section.
    fn occurrences(&self, term: &str) -> BTreeMap<usize, Occurrences> {
        let mut found = BTreeMap::<usize, Occurrences>::new();
        for Mention { section, place } in &self.terms[term] {
            let occurrences = found.entry(*section as usize).or_default();
            match *place {
                Place::Prominent(weight) => occurrences.prominence = occurrences.prominence.max(weight),
                Place::Passage(number) => occurrences.passages.push(number as usize),
            }
        }
        found.values_mut().for_each(|occurrences| occurrences.passages.sort_unstable());
        found
    }

    pub(crate) fn search(&self, question: &str, limit: usize) -> Vec<Hit> {
        let asked = words::asked(question).into_iter().take(TERMS_MAX);
        let readings: Vec<Vec<Reading>> = asked.map(|term| self.readings(term)).collect();
        let mut fits = BTreeMap::new();
        for word in &readings {
            self.weigh(word, &mut fits);
        }
        let mut ranked: Vec<(f32, &Section, &Fit)> = Vec::new();
        for (number, fit) in &fits {
            let section = &self.sections[*number];
            ranked.push((fit.score(section), section, fit));
        }
        ranked.sort_by(|one, other| other.0.total_cmp(&one.0));
        let terms: Vec<&str> = readings.iter().flatten().map(|(term, _)| term.as_str()).collect();
        ranked.into_iter().take(limit).map(|(_, section, fit)| section.hit(fit.best_passage().0, &terms)).collect()
    }

    /// Returns the terms of the manual that count for `term`.
    fn readings(&self, term: String) -> Vec<Reading> {
        let mut readings: Vec<Reading> = words::synonyms(&term).map(|synonym| (synonym, SUBSTITUTE)).collect();
        if !self.terms.contains_key(&term) {
            // The console searches while the user types, so an unknown word may be an unfinished one.
            let following = self.terms.range(term.clone()..).map(|(known, _)| known);
            let completions = following.take_while(|known| known.starts_with(&term)).take(COMPLETIONS_MAX);
            readings.extend(completions.map(|known| (known.clone(), SUBSTITUTE)));
        }
        readings.push((term, 1.0));
        readings.retain(|(term, _)| self.terms.contains_key(term));
        readings
    }

    /// Adds one word of the question to the fit of each section that has it. Only its best reading there counts.
    fn weigh(&self, readings: &[Reading], fits: &mut BTreeMap<usize, Fit>) {
        let count = self.sections.len() as f32;
        let average_length = self.sections.iter().map(|section| section.length).sum::<usize>() as f32 / count;
        let found = Vec::from_iter(readings.iter().map(|(term, factor)| (self.occurrences(term), factor)));
        let rarities = found.iter().map(|(sections, _)| (1.0 + count / sections.len() as f32).ln());
        // A word is as common as its most common reading. "Node" is rare here only because the manual says "broker".
        let Some(rarity) = rarities.min_by(f32::total_cmp) else { return };

        let mut best = BTreeMap::<usize, (f32, f32, &Occurrences)>::new();
        for (sections, factor) in &found {
            let rarity = *factor * rarity;
            for (number, occurrences) in sections {
                let weight =
                    rarity * occurrences.weight(self.sections[*number].length as f32 / average_length.max(1.0));
                if best.get(number).is_none_or(|(known, ..)| weight > *known) {
                    best.insert(*number, (weight, rarity, occurrences));
                }
            }
        }
        for (number, (weight, rarity, occurrences)) in best {
            let fit = fits.entry(number).or_default();
            fit.weight += weight;
            fit.rarity += rarity;
            if readings.iter().any(|(term, _)| self.sections[number].heading_terms().contains(term)) {
                fit.in_heading.push(rarity);
            }
            for repetitions in occurrences.passages.chunk_by(PartialEq::eq) {
                *fit.passages.entry(repetitions[0]).or_default() += rarity;
            }
        }
    }
}

impl Occurrences {
    /// Returns the term's weight in a section that is `relative_length` times as long as the average one.
    fn weight(&self, relative_length: f32) -> f32 {
        let count = self.passages.len() as f32;
        let half_at = SATURATION * (1.0 - LENGTH_PENALTY + LENGTH_PENALTY * relative_length);
        self.prominence + count / (count + half_at)
    }
}

impl Fit {
    fn score(&self, section: &Section) -> f32 {
        let audience = if section.page.starts_with("internals/") { INTERNALS } else { 1.0 };
        let share_of_heading = (self.in_heading.len() as f32 / section.heading_terms().len().max(1) as f32).min(1.0);
        let for_heading = IN_WHOLE_HEADING * share_of_heading * self.in_heading.iter().sum::<f32>();
        // The last factor prefers a section with all of the words to one that is full of a single word.
        audience * (self.weight + for_heading + IN_PASSAGE * self.best_passage().1) * self.rarity.sqrt()
    }

    /// Returns the number and the rarity of the passage with the most of the question. Of equal ones, the first wins.
    fn best_passage(&self) -> (usize, f32) {
        let best = self.passages.iter().rev().max_by(|one, other| one.1.total_cmp(other.1));
        best.map_or((0, 0.0), |(number, rarity)| (*number, *rarity))
    }
}

impl Section {
    /// Adds the `wanted` words of this section, which has this `number`, to `spellings`. Returns how many words of any
    /// kind its passages have.
    fn note<'a>(&'a self, number: u32, entry: &'a Entry, wanted: &Beginnings, spellings: &mut Spellings<'a>) -> usize {
        let mut add = |word, place| spellings.entry(word).or_default().push(Mention { section: number, place });
        let prominent: &[(&'a str, f32)] = if self.heading.is_empty() {
            &[(&self.title, IN_HEADING), (&entry.title, IN_HEADING), (&entry.question, IN_QUESTION)]
        } else {
            &[(&self.heading, IN_HEADING), (&self.title, IN_TITLE)]
        };
        for &(text, weight) in prominent {
            words::each(text, |word| {
                if wanted.may_have(word) {
                    add(word, Place::Prominent(weight));
                }
            });
        }
        let mut length = 0;
        for (passage, text) in (0..).zip(&self.passages) {
            words::each(text, |word| {
                if wanted.may_have(word) {
                    add(word, Place::Passage(passage));
                }
                length += 1;
            });
        }
        length
    }

    /// Returns the terms of the heading without its fillers, or those of the title for the beginning of the page.
    fn heading_terms(&self) -> &[String] {
        self.heading_terms
            .get_or_init(|| words::asked(if self.heading.is_empty() { &self.title } else { &self.heading }))
    }

    fn hit(&self, passage: usize, terms: &[&str]) -> Hit {
        let passage = self.passages.get(passage).map_or("", String::as_str);
        let found = words::terms(passage).into_iter().filter(|(_, term)| terms.contains(&term.as_str()));
        let matches: Vec<_> = found.map(|(place, _)| place).collect();
        Hit {
            page: self.page.clone(),
            part: self.part.clone(),
            title: self.title.clone(),
            heading: self.heading.clone(),
            anchor: self.anchor.clone(),
            snippet: snippet::cut(passage, &matches),
        }
    }
}

fn sections_of(part: &Part, page: &Page) -> Vec<Section> {
    let blank =
        Section { page: page.name.clone(), part: part.title.clone(), title: page.title.clone(), ..Section::default() };
    let mut sections = Vec::new();
    let (mut open, mut buffer) = (blank.clone(), String::new());
    for block in &page.blocks {
        match block {
            Block::Heading { level: 1, .. } => {}
            Block::Heading { anchor, content, .. } => {
                let next = Section { heading: plain(content), anchor: anchor.clone(), ..blank.clone() };
                sections.push(std::mem::replace(&mut open, next));
            }
            _ => push_passages(&mut open.passages, block, &mut buffer),
        }
    }
    sections.push(open);
    sections
}

/// Each passage is put together in `buffer`, so that its own string need not grow.
fn push_passages(all: &mut Vec<String>, block: &Block, buffer: &mut String) {
    match block {
        Block::Heading { content, .. } | Block::Paragraph { content } => {
            buffer.clear();
            push_plain(buffer, content);
            all.push(buffer.clone());
        }
        Block::Code { text } => all.push(text.split_whitespace().collect::<Vec<_>>().join(" ")),
        Block::List { items, .. } => items.iter().flatten().for_each(|block| push_passages(all, block, buffer)),
        Block::Quote { blocks } => blocks.iter().for_each(|block| push_passages(all, block, buffer)),
        Block::Table { head, rows } => {
            for row in rows.iter().chain([head]) {
                buffer.clear();
                for (index, cell) in row.iter().enumerate() {
                    buffer.push_str(if index > 0 { " · " } else { "" });
                    push_plain(buffer, cell);
                }
                all.push(buffer.clone());
            }
        }
    }
}
