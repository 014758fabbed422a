//! What the simulator finds with each injected bug. `sim broken` prints it, and the tests keep it
//! true.

/// One line for each bug. The file describes its columns.
const TABLE: &str = include_str!("findings.txt");

/// What the simulator finds with one injected bug.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) bug: &'static str,
    /// The properties that sweeps report.
    pub(crate) properties: Vec<&'static str>,
    /// A seed that exposes the bug, if one is known.
    pub(crate) seed: Option<u64>,
    /// The options that a sweep needs besides `--broken`, in order to find it with that seed.
    pub(crate) options: Vec<&'static str>,
}

impl Finding {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
        lines.filter_map(Self::parse)
    }

    pub(crate) fn of(bug: &str) -> Option<Self> {
        Self::all().find(|finding| finding.bug == bug)
    }

    fn parse(line: &'static str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let bug = words.next()?;
        let properties = words.next()?.split(',');
        Some(Self {
            bug,
            properties: properties.collect(),
            seed: words.next()?.parse().ok(),
            options: words.collect(),
        })
    }
}

/// Returns the lines of `sim broken` for these bugs, each given with its description.
pub(crate) fn listing(bugs: &[(&str, &str)]) -> Vec<String> {
    let rows: Vec<_> = bugs
        .iter()
        .map(|&(bug, about)| {
            let finding = Finding::of(bug).expect("a test checks that the table has every bug");
            let advice = match finding.seed {
                None => "[few seeds expose it]".into(),
                // `--broken` selects the store by itself.
                Some(_) if matches!(finding.options[..], [] | ["--protocol", "kv"]) => {
                    String::new()
                }
                Some(_) => format!("[sweep with {}]", finding.options.join(" ")),
            };
            let properties = finding.properties.join(",");
            (bug, properties, [about, &advice].join(" "))
        })
        .collect();
    let first = rows.iter().map(|row| row.0.len()).max().unwrap_or(0);
    let second = rows.iter().map(|row| row.1.len()).max().unwrap_or(0);
    let lines = rows.iter().map(|(bug, properties, about)| {
        let line = format!("{bug:<first$}  {properties:<second$}  {}", about.trim());
        line.trim_end().to_owned()
    });
    lines.collect()
}
