use super::*;
use chatroom_sim::observer::Violation;

fn scripts_in(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests")
        .join(folder);
    let paths = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let scripts: Vec<_> = paths
        .filter(|path| path.extension() == Some("input".as_ref()))
        .collect();
    assert!(!scripts.is_empty());
    scripts
}

#[test]
fn the_chats_cases_pass_with_the_errors_that_they_list() {
    for path in ["", "failures", "released/01babe3/lab"]
        .into_iter()
        .flat_map(scripts_in)
    {
        let text = read_script(&path).unwrap();
        let (printed, errors) = script::diagnose(&text, 0);
        let verdict = read_expected(&path)
            .unwrap()
            .judge(&path, &text, &printed, &errors);
        assert_eq!(verdict, (None, vec![]), "{path:?}");
    }
}

#[test]
fn the_cases_of_other_labs_are_refused() {
    for lab in ["chain", "commit", "ovid", "paxos"] {
        for path in scripts_in(lab) {
            let refusal = read_script(&path).expect_err(&path.to_string_lossy());
            assert!(
                refusal.message().contains(&format!("of the {lab} lab")),
                "{refusal:?}"
            );
        }
    }
}

#[test]
fn a_script_may_end_its_lines_as_for_the_master() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for end in ["\r", "\r\n"] {
        fs::write(&file, ["0 start 1 10000", "0 alive"].join(end)).unwrap();
        let printed = script::run(&read_script(file.path()).unwrap(), 0);
        assert_eq!(printed.output, b"alive 0\n", "{end:?}");
    }
}

#[test]
fn a_violation_is_printed_without_an_expected_output() {
    let printed = Printed {
        violation: Violation::unless(false, "panic", [], || "boom".into()).err(),
        ..Printed::default()
    };
    let said = complaints("a.input".as_ref(), b"", &printed, &[]);
    assert_eq!(said, b"panic: boom\n");
}

#[test]
fn a_failure_says_what_was_unexpected() {
    let judge = |commands: &str, output: &str, listed: &str| {
        let text = format!("0 start 1 10000\n{commands}");
        let (printed, errors) = script::diagnose(text.as_bytes(), 0);
        let expected = Expected {
            output: output.into(),
            errors: listed.into(),
        };
        let (fault, details) =
            expected.judge("a.input".as_ref(), text.as_bytes(), &printed, &errors);
        format!("{}: {}", fault.unwrap_or("passed"), details.join("\n"))
    };
    assert_eq!(
        judge("0 release\n0 alive", "alive 0", ""),
        "has errors: error: Invalid command: 0 release\n  line 2 of a.input: expected `ID release ID`"
    );
    assert_eq!(
        judge("0 alive", "alive 0", "Timeout!"),
        "wrong: a.errors lists an error that did not occur: Timeout!"
    );
    assert_eq!(
        judge("0 alive\n0 alive", "alive 0", ""),
        "wrong: line 2 of a.output:\n  expected: (no line)\n  printed:  alive 0"
    );
    let long = "x".repeat(1000);
    let said = judge(
        &format!("0 broadcast {long}a\n0 get"),
        &format!("messages {long}b"),
        "",
    );
    assert!(
        said.len() < 250 && said.contains("xb\n") && said.ends_with("xa"),
        "{said}"
    );
}
