//! Lists the subcommands in `--help` by the readers who use them, which clap does not offer.

use clap::Command;
use std::fmt::Write;

/// The most columns that help fills.
pub(crate) const WIDTH: usize = 100;

/// The headings, in the order of the manual, and the subcommands under each.
const GROUPS: [(&str, &[&str]); 5] = [
    ("ENTITIES", &["run", "test", "entity"]),
    (
        "SERVICES",
        &["kv", "ask", "chat", "say", "watch", "get", "irc"],
    ),
    (
        "OPERATING",
        &[
            "serve",
            "grid",
            "cert",
            "status",
            "top",
            "health",
            "backup",
            "restore",
            "completions",
        ],
    ),
    ("LABS", &["up", "master", "grade", "lab", "ovid"]),
    ("SIMULATING AND DEBUGGING", &["sim", "replay"]),
];

/// Returns `program` with grouped subcommands in its help. A build may lack some of them.
pub(crate) fn grouped(program: Command) -> Command {
    let heading = *program.get_styles().get_header();
    let longest = GROUPS
        .iter()
        .flat_map(|(_, names)| *names)
        .map(|name| name.len())
        .max();
    let mut template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{heading}Commands:{heading:#}\n"
    );
    for (title, names) in GROUPS {
        // Padded, so that the summaries of all groups begin in one column.
        let summaries = names.iter().filter_map(|name| {
            let about = program.find_subcommand(name)?.get_about()?;
            let name = format!("{name:0$}", longest.unwrap_or_default());
            Some(Command::new(name).about(about.clone()))
        });
        let summaries = (0..)
            .zip(summaries)
            .map(|(at, each)| each.display_order(at));
        let mut group = Command::new(title)
            .subcommands(summaries)
            .disable_help_subcommand(true)
            .max_term_width(WIDTH)
            .help_template("{tab}{name}\n{subcommands}");
        if group.has_subcommands() {
            let _ = writeln!(
                template,
                "  {}",
                group.render_help().ansi().to_string().trim_start()
            );
        }
    }
    let _ = write!(
        template,
        "{heading}Options:{heading:#}\n{{options}}{{after-help}}"
    );
    program.help_template(template)
}

#[cfg(feature = "tools")]
#[test]
fn every_subcommand_is_in_one_group() {
    use clap::CommandFactory;
    let program = crate::Arguments::<crate::Command>::command();
    let mut all: Vec<_> = program.get_subcommands().map(Command::get_name).collect();
    let mut listed = GROUPS.map(|(_, names)| names).concat();
    all.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, all);
    let help = grouped(program.clone()).render_help().to_string();
    for name in listed {
        assert_eq!(help.matches(&format!("\n  {name}  ")).count(), 1, "{help}");
    }
    assert!(help.contains("\n\n  LABS\n  up  "), "{help}");
}
