//! Fills small disks through entities that hold one value each, or through the store beside them.

use super::EntityServers;
use super::exerciser::{KINDS, STORE};
use chatroom_replication_checker::kv::small_disks::{
    Action, Dialect, Fillable, Filled, Reply, Request, Scenario, StoreCommands,
};
use chatroom_sim::plan::PlanError;
use chatroom_sim::random::Choice;

const KIND: &str = KINDS[0];

impl Fillable for EntityServers {
    const NOTES: [(&'static str, &'static str); 2] =
        [("protocol", "entities"), ("high-water", "48000")];

    fn fill(&self, scenario: Scenario<'_>) -> Result<Filled, PlanError> {
        let grid = self.grid(scenario.plan)?;
        Ok(if Choice::seed(scenario.plan.seed).on(STORE).chance(300) {
            scenario.run(&grid, &StoreCommands("agent store\n"))
        } else {
            scenario.run(&grid, &Calls)
        })
    }
}

struct Calls;

impl Dialect for Calls {
    fn greeting(&self) -> &'static str {
        "@grid entities\n"
    }

    fn request(&self, request: &Request, number: u64, oldest: u64) -> String {
        let key = request.key;
        let state = || format!(r#"{{"v":"{}"}}"#, request.value());
        let (handler, arguments) = match request.action {
            Action::Get | Action::Watch => ("get", "{}".into()),
            Action::Delete => ("delete", "{}".into()),
            Action::Put | Action::Submit => ("put", state()),
            Action::PutLater => ("later", state()),
        };
        let call = format!("{number}\t{KIND}\tk{key}\t{handler}\t{arguments}");
        if request.action == Action::Submit {
            format!("submit\t{call}\tonce\t0\t0")
        } else {
            format!("call\t{call}\tclient\t{number}\t{oldest}")
        }
    }

    fn reply(&self, line: &str) -> Option<(Option<u64>, Reply)> {
        let mut fields = line.split('\t');
        let number = fields.next()?.parse().ok()?;
        let reply = match fields.next()? {
            "ok" => Reply::Done(
                fields
                    .next()
                    .and_then(|text| text.trim_matches('"').parse().ok()),
            ),
            "full" => Reply::Full,
            _ => Reply::Unknown,
        };
        Some((Some(number), reply))
    }

    fn defers(&self) -> bool {
        true
    }

    fn work(&self, line: Option<&str>) -> Option<String> {
        let Some(line) = line else {
            return Some(format!("work\tw\t64\t{KIND}"));
        };
        let fields: Vec<_> = line.strip_prefix("task\t")?.split('\t').collect();
        let task = fields.first()?;
        let handler = fields.get(7)?;
        let arguments = fields.get(8)?;
        let version = fields.get(9).and_then(|state| state.get(6..12));
        let effects = match *handler {
            "put" => format!("state\t{arguments}\treturn\tok\tnull"),
            "later" => format!("timer\tt\t500\tput\t{arguments}\treturn\tok\tnull"),
            "delete" => "delete\treturn\tok\tnull".into(),
            _ => format!("return\tok\t\"{}\"", version.unwrap_or_default()),
        };
        Some(format!("done\t{task}\t{effects}"))
    }
}
