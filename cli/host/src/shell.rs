//! Quotes the words of the commands that the program suggests, so that they can be pasted.

use std::ffi::OsStr;
use std::path::Path;

/// Returns what a shell reads as this one word.
#[must_use]
pub fn shell_word(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:@".contains(&byte);
    match word.to_str() {
        Some(text) if !text.is_empty() && !text.starts_with('-') && text.bytes().all(is_plain) => {
            text.to_owned()
        }
        Some(text) if !text.contains(char::is_control) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        // A terminal would not show these bytes as they are.
        Some(_) | None => format!("$'{}'", word.as_encoded_bytes().escape_ascii()),
    }
}

/// Like [`shell_word`], for a path, which the command must not take for an option.
#[must_use]
pub fn shell_path(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    if path.as_os_str().as_encoded_bytes().starts_with(b"-") {
        shell_word(Path::new(".").join(path))
    } else {
        shell_word(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_the_shell() {
        assert_eq!(shell_word("ann-1"), "ann-1");
        assert_eq!(shell_word("it's $HOME"), r"'it'\''s $HOME'");
        assert_eq!(shell_word(""), "''");
        assert_eq!(shell_word("it's\n\x1b"), r"$'it\'s\n\x1b'");
    }

    #[test]
    fn a_path_is_no_option() {
        assert_eq!(shell_path("-x.py"), "./-x.py");
        assert_eq!(shell_path("my apps/-x.py"), "'my apps/-x.py'");
    }
}
