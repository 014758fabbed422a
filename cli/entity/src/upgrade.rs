//! Upgrades a stored state or item to the version of this code.

use crate::json::Json;
use crate::{Error, Result, Value};

/// Calls `step` for each version from `stored` up to `current`, and returns whether there was any.
pub(crate) fn run(
    json: &mut Json,
    stored: &Json,
    current: u32,
    step: impl Fn(&mut Value, u32) -> Result<()>,
) -> Result<bool> {
    let version = stored
        .to_value()
        .as_u64()
        .and_then(|version| u32::try_from(version).ok())
        .filter(|version| (1..=current).contains(version))
        .ok_or_else(|| {
            Error::failed(format!(
                "it has version {stored}, and this code has version {current}"
            ))
        })?;
    if version == current {
        return Ok(false);
    }
    let mut edited = json.to_value();
    (version..current).try_for_each(|version| step(&mut edited, version))?;
    let mut upgraded = Json::of("the upgraded value", edited)?;
    upgraded.restore_order(Some(json), json);
    *json = upgraded;
    Ok(true)
}
