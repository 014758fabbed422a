//! `chatroom entity pending`.

use super::{Stop, Target, print};
use chatroom_client::entities::{Entities, Pending};
use time::OffsetDateTime;

pub(super) fn print_all(client: &Entities, target: &Target) -> Result<(), Stop> {
    let mut after = String::new();
    loop {
        let page = client.pending(&target.entity_type, &target.key, &after)?;
        if page.is_empty() {
            return Ok(());
        }
        for work in page {
            print(&[
                &work.name,
                &work.kind,
                &work.target,
                &when(&work),
                &work.detail,
            ])?;
            after = work.cursor;
        }
    }
}

fn when(work: &Pending) -> String {
    match (work.date.map(OffsetDateTime::from), work.due_in) {
        (Some(date), _) => {
            let (hour, minute, second) = date.to_hms();
            format!("{}T{hour:02}:{minute:02}:{second:02}Z", date.date())
        }
        (None, Some(millis @ 0..)) => format!("in {}s", millis.unsigned_abs().div_ceil(1_000)),
        (None, Some(millis)) => format!("for {}s", millis.unsigned_abs() / 1_000),
        (None, None) => String::new(),
    }
}
