//! Extracts the metadata for a link preview, such as the title and image, from an HTML page.
//!
//! Sites provide this in `<meta>` tags, as the [Open Graph protocol](https://ogp.me) specifies.
//! Without those tags, the page's `<title>` and its plain description are used.

use std::borrow::Cow;
use std::collections::BTreeMap;

use chat::limits::PREVIEW_TEXT_BYTES_MAX;
use encoding_rs::{Encoding, UTF_8};
use html5gum::{DefaultEmitter, StartTag, Token, Tokenizer};
use unicode_segmentation::UnicodeSegmentation as _;

/// For each field of a preview, the names of the tags that can supply it, in order of preference.
const TITLE_NAMES: [&str; 3] = ["og:title", "twitter:title", TITLE_ELEMENT];
const DESCRIPTION_NAMES: [&str; 3] = ["og:description", "twitter:description", "description"];
const IMAGE_NAMES: [&str; 3] = ["og:image", "og:image:url", "twitter:image"];
/// A made-up tag name that stands for the text of the `<title>` element in the lists of tag names
/// above.
const TITLE_ELEMENT: &str = "<title>";
/// A page must declare its encoding within this many bytes (HTML, "Specifying the document's character encoding").
const CHARSET_WITHIN_BYTES: usize = 1024;

/// The metadata of a page. A text field is empty if the page does not provide it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Metadata {
    pub(super) title: String,
    pub(super) description: String,
    /// The address of an image, which may be relative.
    pub(super) image: Option<String>,
}

impl Metadata {
    /// Parses the start of a response body. If the response is not HTML, the metadata is empty.
    pub(super) fn parse(content_type: Option<&str>, body: &[u8]) -> Self {
        let content_type = content_type.unwrap_or_default().to_ascii_lowercase();
        if !["text/html", "application/xhtml+xml"].iter().any(|html| content_type.starts_with(html))
        {
            return Self::default();
        }
        let tags = find_tags(&decode(&content_type, body));
        let first = |names: [&str; 3]| names.iter().find_map(|name| tags.get(*name));
        Self {
            title: first(TITLE_NAMES).map(|text| shorten(text)).unwrap_or_default(),
            description: first(DESCRIPTION_NAMES).map(|text| shorten(text)).unwrap_or_default(),
            image: first(IMAGE_NAMES).cloned(),
        }
    }
}

/// Decodes a page with the charset in its `Content-Type` header or, if there is none, with the
/// charset that the page itself declares.
fn decode<'a>(content_type: &str, body: &'a [u8]) -> Cow<'a, str> {
    let charset_in = |text: &str| {
        let value = text.split_once("charset=")?.1.trim_start_matches(['"', '\'']);
        Encoding::for_label(value.split(['"', '\'', ';', ' ', '/', '>']).next()?.as_bytes())
    };
    let start =
        String::from_utf8_lossy(&body[..body.len().min(CHARSET_WITHIN_BYTES)]).to_ascii_lowercase();
    charset_in(content_type).or_else(|| charset_in(&start)).unwrap_or(UTF_8).decode(body).0
}

/// Returns the first non-blank value of each wanted tag in the page's head.
fn find_tags(html: &str) -> BTreeMap<&'static str, String> {
    let mut emitter = DefaultEmitter::default();
    // Without this setting, the tokenizer would parse the content of a script as tags.
    emitter.naively_switch_states(true);
    let mut tags = BTreeMap::new();
    let mut is_in_title = false;
    for Ok(token) in Tokenizer::new_with_emitter(html, emitter) {
        let found = match &token {
            Token::StartTag(tag) if tag.name == b"body" => break,
            Token::StartTag(tag) if tag.name == b"meta" => meta_value(tag),
            Token::String(text) if is_in_title => {
                Some((TITLE_ELEMENT, String::from_utf8_lossy(text)))
            }
            Token::Error(_) => continue,
            _ => None,
        };
        if let Some((name, value)) = found.filter(|(_, value)| !value.trim().is_empty()) {
            tags.entry(name).or_insert_with(|| value.trim().to_owned());
        }
        is_in_title = matches!(&token, Token::StartTag(tag) if tag.name == b"title");
    }
    tags
}

/// Returns the name and the content of a `<meta>` tag, if it is a wanted one.
fn meta_value(tag: &StartTag<()>) -> Option<(&'static str, Cow<'_, str>)> {
    let attribute = |name: &str| {
        tag.attributes.get(name.as_bytes()).map(|value| String::from_utf8_lossy(value))
    };
    let name = attribute("property").or_else(|| attribute("name"))?;
    let mut wanted = [TITLE_NAMES, DESCRIPTION_NAMES, IMAGE_NAMES].into_iter().flatten();
    wanted.find(|wanted| wanted.eq_ignore_ascii_case(&name)).zip(attribute("content"))
}

/// Turns `text` into a single line that is valid in a message's link preview. The line is cut off
/// at the length limit, or before a grapheme that is too long to display.
fn shorten(text: &str) -> String {
    let mut line = String::new();
    for grapheme in text.graphemes(true) {
        let is_space = grapheme.chars().all(|char| char.is_whitespace() || char.is_control());
        if line.len() + grapheme.len() > PREVIEW_TEXT_BYTES_MAX
            || proto::text::check_graphemes("title", grapheme).is_err()
        {
            break;
        } else if !is_space {
            line.push_str(grapheme);
        } else if !line.ends_with(' ') {
            line.push(' ');
        }
    }
    line.trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(html: &str) -> Metadata {
        Metadata::parse(Some("text/html"), html.as_bytes())
    }

    #[test]
    fn open_graph_tags_are_preferred_and_the_first_of_each_counts() {
        let page = parse(
            r#"<title>Plain</title><meta name=description content=plain>
            <meta content="Fish &amp; chips" PROPERTY="og:title"><meta property="og:title" content="Second">
            <meta property="og:description" content=" "><meta property="og:image" content="/a.png?b=1&amp;c=2">"#,
        );
        let image = Some("/a.png?b=1&c=2".to_owned());
        assert_eq!(
            page,
            Metadata { title: "Fish & chips".into(), description: "plain".into(), image }
        );
    }

    #[test]
    fn scripts_comments_and_the_body_are_not_metadata() {
        let page = parse(
            "<script>'<meta property=og:title content=script>'</script><!-- <title>comment</title> -->\
             <title>\n  A <b>real\n\ttitle </title><body><meta property=og:title content=visitor>",
        );
        assert_eq!(page.title, "A <b>real title");
        assert_eq!(
            Metadata::parse(Some("application/pdf"), b"<title>x</title>"),
            Metadata::default()
        );
    }

    #[test]
    fn charset_comes_from_the_header_or_the_page() {
        let latin =
            Metadata::parse(Some("text/html; charset=ISO-8859-1"), b"<title>Gr\xfc\xdfe</title>");
        assert_eq!(latin.title, "Grüße");
        let japanese = b"<meta charset='Shift_JIS'><title>\x93\xfa\x96\x7b</title>";
        assert_eq!(Metadata::parse(Some("text/html"), japanese).title, "日本");
    }

    #[test]
    fn texts_are_cut_to_what_a_message_may_carry() {
        assert_eq!(parse(&format!("<title>{}</title>", "語".repeat(1000))).title, "語".repeat(170));
        assert_eq!(parse(&format!("<title>a b{}</title>", "\u{301}".repeat(1000))).title, "a");
    }
}
