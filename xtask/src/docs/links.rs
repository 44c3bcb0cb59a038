//! Checks the links of the built site, and copies the repository files that they point to into the
//! site.
//!
//! For example, the tour links to `chat/src/slot.rs`. That file is not a page, so it is copied into
//! the site as `chat/src/slot.rs.txt`, which a browser shows instead of downloading it. A link to a
//! directory, such as that of an example, leads to a page that lists the directory's files.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use super::{Result, copy, files_under, follow};
use crate::subprocess::{output, program};

/// The extensions of files that a browser can show as they are, so they need no `.txt` suffix.
const SHOWN_EXTENSIONS: [&str; 3] = ["json", "png", "svg"];
/// The name of the page that lists a directory's files.
const LISTING: &str = "files.html";
/// Makes a browser read a text file as UTF-8, even if the web server names no charset.
const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Follows every relative link of `pages`, and returns a description of each that is broken.
pub(super) fn resolve(repository: &Path, site: &Path, pages: &[PathBuf]) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for page in pages {
        let original = fs::read_to_string(site.join(page))?;
        let mut html = original.clone();
        let links = attributes(&original, "a", "href").chain(attributes(&original, "img", "src"));
        for link in links.filter(|link| !is_absolute(link)) {
            match resolve_link(repository, site, page, link) {
                Ok(new) if new == link => {}
                Ok(new) => html = html.replace(&format!("\"{link}\""), &format!("\"{new}\"")),
                Err(error) => problems.push(format!("{}: {link}: {error}", page.display())),
            }
        }
        fs::write(site.join(page), html)?;
    }
    Ok(problems)
}

/// Checks one link of `page`, and returns it in the form that works in the built site.
fn resolve_link(repository: &Path, site: &Path, page: &Path, link: &str) -> Result<String> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { Some(page.to_owned()) } else { follow(page, file) };
    let target = target.ok_or("it leaves the repository")?;
    let extension = target.extension().and_then(|it| it.to_str()).unwrap_or_default();
    if extension == "html" && site.join(&target).is_file() {
        let html = fs::read_to_string(site.join(&target))?;
        let has_anchor = anchor.is_empty() || html.contains(&format!(" id=\"{anchor}\""));
        return if has_anchor { Ok(link.to_owned()) } else { Err("no such heading".into()) };
    }
    let source = repository.join(&target);
    if source.is_dir() {
        list_directory(repository, site, &target)?;
        return Ok(format!("{file}/{LISTING}"));
    }
    if !source.is_file() {
        return Err("it is neither a file nor a page that docs/README.md lists".into());
    }
    if SHOWN_EXTENSIONS.contains(&extension) {
        return copy(&source, &site.join(target)).map(|()| link.to_owned());
    }
    let as_text = site.join(target).with_added_extension("txt");
    fs::create_dir_all(as_text.parent().unwrap_or(site))?;
    fs::write(as_text, BYTE_ORDER_MARK.to_owned() + &fs::read_to_string(source)?)?;
    Ok(format!("{file}.txt"))
}

/// Copies the committed files of `directory` into the site, and writes a page that links to them.
fn list_directory(repository: &Path, site: &Path, directory: &Path) -> Result {
    let files = output(program("git").arg("ls-files").current_dir(repository.join(directory)))?;
    let page = directory.join(LISTING);
    let title = directory.display();
    let mut html = format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>{title}</title>\
         <meta name=\"viewport\" content=\"width=device-width\">\
         <body style=\"font: 1rem/1.8 system-ui; margin: 2rem\"><h1>{title}</h1><ul>"
    );
    for file in files.lines() {
        let link = resolve_link(repository, site, &page, file)?;
        write!(html, "<li><a href=\"{link}\">{file}</a></li>")?;
    }
    Ok(fs::write(site.join(page), html + "</ul>")?)
}

/// Describes each script, style, picture or frame that a page would load from another site.
pub(super) fn third_party_resources(site: &Path) -> Result<Vec<String>> {
    const RESOURCES: [(&str, &str); 4] =
        [("script", "src"), ("link", "href"), ("img", "src"), ("iframe", "src")];
    let mut problems = Vec::new();
    for page in files_under(site)?.iter().filter(|it| it.extension().is_some_and(|it| it == "html"))
    {
        let html = fs::read_to_string(site.join(page))?;
        let urls = RESOURCES.iter().flat_map(|(tag, name)| attributes(&html, tag, name));
        let foreign = urls.filter(|url| is_absolute(url) && !url.starts_with("data:"));
        problems.extend(foreign.map(|url| format!("{}: it loads {url}", page.display())));
    }
    Ok(problems)
}

fn is_absolute(url: &str) -> bool {
    url.starts_with("//") || url.split(['/', '#']).next().is_some_and(|start| start.contains(':'))
}

/// Returns the values of the attribute `name` of all `tag` elements.
///
/// Simple string splitting is enough because the HTML is generated: every value is in double
/// quotes, and a `<` in the text is escaped.
fn attributes<'a>(html: &'a str, tag: &'a str, name: &str) -> impl Iterator<Item = &'a str> {
    let start = format!(" {name}=\"");
    html.split('<').filter_map(move |element| {
        let rest = element.split('>').next()?.strip_prefix(tag).filter(|it| it.starts_with(' '))?;
        Some(rest.split_once(&start)?.1.split_once('"')?.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_links_and_third_parties_are_reported_and_source_files_are_added() {
        let site = crate::paths::target_dir().join(format!("docs-test-{}", std::process::id()));
        let page = PathBuf::from("docs/page.html");
        fs::create_dir_all(site.join("docs")).expect("the target directory is writable");
        let html = r##"<h2 id="top"></h2> <a href="#top"> <a href="page.html#gone"> <a href="gone.html">
            <a href="../Cargo.toml"> <a href="../xtask">
            <a href="https://example.com/"> <img src="//example.com/a.png">"##;
        fs::write(site.join(&page), html).expect("the directory was just created");

        let pages = std::slice::from_ref(&page);
        let broken = resolve(crate::paths::workspace_root(), &site, pages).expect("it is readable");
        let foreign = third_party_resources(&site).expect("it is readable");
        let html = fs::read_to_string(site.join(&page)).expect("it is readable");
        let has_copy = site.join("Cargo.toml.txt").is_file();
        let listing = fs::read_to_string(site.join("xtask/files.html")).expect("it was written");
        fs::remove_dir_all(&site).expect("the test created the directory");

        let links = Vec::from_iter(broken.iter().filter_map(|it| it.split(": ").nth(1)));
        assert_eq!(links, ["page.html#gone", "gone.html"]);
        assert_eq!(foreign, ["docs/page.html: it loads //example.com/a.png"]);
        assert!(has_copy && html.contains(r#""../Cargo.toml.txt""#), "{html}");
        assert!(html.contains("../xtask/files.html") && listing.contains("src/main.rs.txt"));
    }
}
