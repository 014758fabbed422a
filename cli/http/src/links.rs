//! Finds the files that a web page or its script asks for by name.

use percent_encoding::percent_decode_str;
use std::path::{Path, PathBuf};

/// What stands before an address in quotes. A page that merely mentions a file must not publish it.
const REQUESTS: [&str; 8] = [
    "fetch(", "URL(", ".get(", ".json(", "getJSON(", "import(", "\"GET\",", "'GET',",
];
/// After these, minified HTML leaves out the quotes.
const ATTRIBUTES: [&str; 2] = ["href=", "src="];
/// These occur in prose too, but a module's address begins with a dot or a slash.
const IMPORTS: [&str; 2] = ["from", "import"];

/// Returns the addresses in HTML or JavaScript that are on the same site, without their queries.
pub(crate) fn addresses(text: &str) -> impl Iterator<Item = &str> {
    quoted(text)
        .chain(unquoted(text))
        .filter_map(|literal| literal.split(['?', '#']).next())
        .filter(|address| !address.contains(':') && !address.starts_with("//"))
}

fn quoted(text: &str) -> impl Iterator<Item = &str> {
    let quotes = text.match_indices(['"', '\'', '`']);
    quotes.filter_map(|(at, quote)| {
        let before = text[..at].trim_end();
        let after = &text[at + 1..];
        let follows = |words: &[&str]| words.iter().any(|word| before.ends_with(word));
        let is_import = follows(&IMPORTS) && quote != "`" && after.starts_with(['.', '/']);
        if !is_import && !follows(&REQUESTS) && !follows(&ATTRIBUTES) {
            return None;
        }
        Some(after.split_once(quote)?.0)
    })
}

fn unquoted(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| c.is_ascii_whitespace() || c == '>');
    words.filter_map(|word| ATTRIBUTES.iter().find_map(|name| word.strip_prefix(name)))
}

/// Returns the path below the root that an `address` in the file `base` stands for.
pub(crate) fn resolve(base: &Path, address: &str) -> PathBuf {
    let mut path = PathBuf::new();
    if !address.starts_with('/') {
        path.extend(base.parent());
    }
    for part in percent_decode_str(address).decode_utf8_lossy().split('/') {
        match part {
            "" | "." => {}
            ".." => _ = path.pop(),
            name => path.push(name),
        }
    }
    if address.ends_with('/') {
        path.push("index.html");
    }
    path
}
