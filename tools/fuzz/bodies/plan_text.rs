//! Any text as a plan (a script of requests and faults for the simulator) or a path (a sequence of
//! steps for the model checker): it is parsed or rejected. Writing a parsed plan and parsing it
//! again gives the same plan, with its events in order of time.

use chatroom_sim::explore::Path;
use chatroom_sim::plan::{Plan, PlanError};

pub(crate) fn plan_text(data: &[u8]) {
    if let Err(error) = plan(data) {
        assert!(!error.to_string().contains('\n'));
    }
}

fn plan(data: &[u8]) -> Result<(), PlanError> {
    let mut plan = Plan::parse(data)?;
    let again = Plan::parse(plan.to_string().as_bytes());
    plan.events.sort_by_key(|event| event.at);
    assert_eq!(again.as_ref(), Ok(&plan));
    if let Some(path) = Path::of(&plan)? {
        assert_eq!(Path::of(&path.plan()), Ok(Some(path)));
    }
    Ok(())
}
