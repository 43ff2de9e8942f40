//! Tests the parser, the contents and the ranking on small manuals. `cli/tests/pages/manual.rs` tests the real one.

use super::*;

/// Returns a manual whose first page lists `pages` in one part.
fn manual(pages: &[(&str, &str)]) -> Manual {
    let list: String = pages.iter().map(|(name, _)| format!("- [Page]({name}.md): Why?\n")).collect();
    let pages = pages.iter().map(|(name, markdown)| (*name, markdown.to_string()));
    Manual::new(pages.chain([(FIRST_PAGE, format!("# Manual\n## Part\n{list}"))]))
}

fn blocks(markdown: &str) -> Vec<Block> {
    markdown::parse("operate/page", markdown).blocks
}

fn text(text: &str) -> Vec<Inline> {
    vec![Inline::Text { text: text.to_owned() }]
}

fn paragraph(words: &str) -> Block {
    Block::Paragraph { content: text(words) }
}

#[test]
fn every_build_embeds_the_pages() {
    assert!(Manual::new(EMBEDDED.iter().copied()).contents().iter().any(|part| part.title == "Operate"));
}

#[test]
fn nested_lists_tables_and_diagrams_keep_their_shape() {
    let inner = Block::List { start: None, items: vec![vec![paragraph("inner")]] };
    assert_eq!(
        blocks(
            "3. outer\n   - inner\n4. next\n\n| a | b |\n|---|---|\n| 1 | 2 |\n\n```text\n  x -> y\n  |\n```\n> said"
        ),
        [
            Block::List { start: Some(3), items: vec![vec![paragraph("outer"), inner], vec![paragraph("next")]] },
            Block::Table { head: vec![text("a"), text("b")], rows: vec![vec![text("1"), text("2")]] },
            Block::Code { text: "  x -> y\n  |".to_owned() },
            Block::Quote { blocks: vec![paragraph("said")] },
        ]
    );
}

#[test]
fn html_stays_text_and_comments_vanish() {
    let parsed = blocks("<!-- note -->\n\n<script>x</script>\n\na <b> c");
    let [Block::Code { text }, Block::Paragraph { content }] = &parsed[..] else { panic!("{parsed:?}") };
    assert_eq!(text, "<script>x</script>");
    assert_eq!(document::plain(content), "a <b> c");
}

#[test]
fn links_lead_to_a_page_a_source_file_or_the_web() {
    let page = |page: &str, anchor: &str| Target::Page { page: page.to_owned(), anchor: anchor.to_owned() };
    for (link, target) in [
        ("#top", page("operate/page", "top")),
        ("other.md", page("operate/other", "")),
        ("../build/http.md#errors", page("build/http", "errors")),
        ("../../README.md#limits", Target::Source { path: "README.md".to_owned() }),
        ("https://example.com/a.md", Target::Web { url: "https://example.com/a.md".to_owned() }),
        ("javascript:x", Target::Source { path: "docs/operate/javascript:x".to_owned() }),
    ] {
        let content = vec![Inline::Link { target, content: text("it") }];
        assert_eq!(blocks(&format!("[it]({link})")), [Block::Paragraph { content }]);
    }
}

#[test]
fn section_has_its_subsections_and_a_unique_anchor() {
    let page = markdown::parse("page", "# Title\n## Run `a-b`, now?\none\n### Limits\ntwo\n## Limits\nthree");
    assert_eq!(page.anchors().collect::<Vec<_>>(), ["title", "run-a-b-now", "limits", "limits-1"]);
    assert_eq!(page.section("run-a-b-now"), Some(&page.blocks[1..5]));
    assert_eq!(page.section("limits-1"), Some(&page.blocks[5..]));
    assert_eq!(page.section("none"), None);
}

#[test]
fn contents_follow_a_folders_list_and_short_names_prefer_the_earlier_part() {
    let manual = Manual::new([
        ("README", "# M\n## Use\n- [Keys](use/keys.md): How?\n- no page\n## Inside\n- [In](in/README.md): Why?"),
        ("in/README", "# In\n## Group\n- [Keys](keys.md): Where?"),
        ("in/keys", "# Keys"),
        ("use/keys", "# Keys"),
    ]);
    let entries = manual.contents().iter().flat_map(|part| part.pages.iter().map(move |entry| (part, entry)));
    let lines = entries.map(|(part, entry)| format!("{} {} {}", part.title, entry.name, entry.question));
    assert_eq!(lines.collect::<Vec<_>>(), ["Use use/keys How?", "Inside in/README Why?", "Inside in/keys Where?"]);
    assert_eq!(manual.resolve("Keys"), Some("use/keys"));
    assert_eq!(manual.resolve("docs/in/keys.md"), Some("in/keys"));
    assert_eq!(manual.resolve("key"), None);
}

/// In each row, the page that must win is listed last, because a tie goes to the first.
#[test]
fn better_section_ranks_first() {
    for (rule, question, worse, better) in [
        ("word forms", "how do I erase?", "# A\nother", "# B\nerasures"),
        ("heading", "disk", "# A\n## Other\ndisk disk", "# B\n## Disk\nother other"),
        ("rare word", "topic quorum", "# A\ntopic", "# B\nquorum"),
        ("all words", "disk full", "# A\ndisk disk disk disk", "# B\ndisk full other other"),
        ("words together", "disk full", "# A\ndisk other\n\nfull other", "# B\ndisk full\n\nother other"),
        ("short section", "disk", "# A\ndisk and many more words", "# B\ndisk"),
        ("whole name", "segment.bytes", "# A\nbytes segment x", "# B\n`segment.bytes`"),
        ("synonym", "ssl", "# A\nother", "# B\nTLS"),
        ("typed word before its synonym", "ssl", "# A\nTLS", "# B\nSSL"),
        ("unfinished word", "kuber", "# A\nother", "# B\nKubernetes"),
    ] {
        let hits = manual(&[("common", "# C\ntopic"), ("worse", worse), ("better", better)]).search(question, 1);
        assert_eq!(hits.iter().map(|hit| hit.page.as_str()).collect::<Vec<_>>(), ["better"], "{rule}");
    }
    let hits = manual(&[("internals/disks", "# A\ndisk"), ("operate/disks", "# A\ndisk")]).search("disk", 1);
    assert_eq!(hits[0].page, "operate/disks");
}

#[test]
fn index_for_one_question_finds_what_the_whole_index_finds() {
    let manual = manual(&[
        ("one", "# Disks\nA FULL disk stops TLS.\n## Retries\n`segment.bytes` in Kubernetes"),
        ("two", "# Other\nÜber größe, x, and a longer text on a disk that says nothing"),
    ]);
    for question in ["disk full", "ssl", "retry", "kuber", "k", "x", "segment.bytes", "über Größe"] {
        let hits = manual.search_once(question, 5);
        assert!(!hits.is_empty(), "{question}");
        assert_eq!(format!("{hits:?}"), format!("{:?}", manual.search(question, 5)));
    }
}

#[test]
fn question_without_a_known_word_finds_nothing() {
    for question in ["", "how do I", "zebra", "… ?"] {
        assert!(manual(&[("page", "# Disks\nhow do I")]).search(question, 5).is_empty(), "{question}");
    }
}

#[test]
fn snippet_shows_the_match_in_a_long_passage() {
    let filler = "größer ".repeat(60);
    let markdown = format!("# Title\n## Disks\nfirst\n\n{filler}the disks are full {filler}");
    let hit = manual(&[("page", &markdown)]).search("full disk", 1).remove(0);
    assert_eq!(hit.anchor, "disks");
    let marked = |piece: &Piece| if piece.is_match { format!("[{}]", piece.text) } else { piece.text.clone() };
    let shown: String = hit.snippet.iter().map(marked).collect();
    assert!(shown.starts_with("… größer ") && shown.ends_with(" größer …"), "{shown}");
    assert!(shown.contains("the [disks] are [full] ") && shown.len() < 250, "{shown}");
}
