//! The options that have another name in stored files. The header of a recording always has that
//! name, and a grid file may have either.

/// Each such option's long name, and its name in files.
pub const STORED_NAMES: [(&str, &str); 3] = [
    ("clients", "masters"),
    ("max-clients", "max-masters"),
    ("max-message", "max-text"),
];

/// Returns the long name of an option, given either of its names.
pub(crate) fn option_name(key: &str) -> &str {
    let names = STORED_NAMES.iter().find(|(_, stored)| *stored == key);
    names.map_or(key, |(option, _)| option)
}

/// Returns the name of an option in the header of a recording.
pub(crate) fn stored_name(option: &str) -> &str {
    let names = STORED_NAMES.iter().find(|(name, _)| *name == option);
    names.map_or(option, |(_, stored)| stored)
}
