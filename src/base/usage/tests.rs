#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;

/// `unitctl [--endpoint URL] start [--wait] [--order up|down] UNIT|FILE...`, and more.
fn unitctl() -> Usage {
    let start = Usage {
        flags: vec![Flag::switch("wait", "until it runs"), Flag::value("order", "up|down", "which is first")],
        arguments: Argument::list("units|files..."),
        ..Usage::new("start", "Start units. They may be files.")
    };
    let old = Usage { flags: vec![Flag::switch("sort", "")], is_older: true, ..Usage::new("ls", "List.") };
    Usage {
        flags: vec![Flag { letter: Some('e'), ..Flag::value("endpoint", "url", "where to ask") }],
        is_global: true,
        commands: vec![start, Usage::new("stop", "Stop units."), old],
        ..Usage::new("unitctl", "Starts and stops units.")
    }
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

#[test]
fn what_may_come_next_is_known() {
    use Kind::{Files, Units};
    #[rustfmt::skip]
    let cases = [
        ("",                       "start stop ls",                    vec![]),
        ("st",                     "start stop",                       vec![]),
        ("x",                      "",                                 vec![]),
        ("--e",                    "--endpoint",                       vec![]),
        ("-e",                     "-endpoint",                        vec![]),
        ("-e x st",                "start stop",                       vec![]),
        ("--endpoint x st",        "start stop",                       vec![]),
        ("--endpoint ",            "",                                 vec![Files]),
        ("start -",                "--wait --order --endpoint",        vec![]),
        ("start --order ",         "up down",                          vec![]),
        ("start --order=d",        "down",                             vec![]),
        ("start --order up a --w", "--wait",                           vec![]),
        ("start ",                 "",                                 vec![Units, Files]),
        ("start a b ",             "",                                 vec![Units, Files]),
        ("start -- --w",           "",                                 vec![Units, Files]),
        ("stop ",                  "",                                 vec![]),
        ("ls -",                   "--sort",                           vec![]),
    ];
    for (line, want, kinds) in cases {
        let words = words(line);
        let (begun, before) = words.split_last().unwrap();
        let answer = unitctl().complete(before, begun);
        let found: Vec<String> = answer.words.into_iter().map(|(word, _)| word).collect();
        assert_eq!((found.join(" ").as_str(), answer.kinds), (want, kinds), "{line:?}");
    }
}

#[test]
fn a_slip_is_answered_where_it_was_made() {
    #[rustfmt::skip]
    let cases = [
        ("strat a",          "strat",    "did you mean start?"),
        ("start --wiat a",   "--wiat",   "did you mean --wait?"),
        ("start -ordr=up",   "--ordr",   "did you mean --order?"),
        ("start --endpont",  "--endpont", "did you mean --endpoint?"),
        ("stop --wiat a",    "--wiat",   "see --help"),
        ("moon",             "moon",     "see --help"),
    ];
    for (line, unknown, want) in cases {
        assert_eq!(unitctl().hint(&words(line), unknown, "see --help"), want, "{line}");
    }
}

#[test]
fn a_page_says_all_in_both_forms() {
    let page = Page::new("unitctl", &unitctl());
    let text = page.text();
    let lines = [
        "unitctl - Starts and stops units.",
        "SYNOPSIS",
        "    unitctl [FLAGS] COMMAND",
        "    -e, --endpoint URL",
        "        where to ask",
        "  unitctl start [FLAGS] UNITS|FILES...",
        "    --order up|down",
        "    0",
    ];
    let mut rest = text.lines();
    lines.iter().for_each(|line| assert!(rest.any(|found| found == *line), "{line:?} in {text}"));
    assert!(!text.contains("ls"), "{text}");
    let roff = page.roff();
    for line in [".TH UNITCTL 1", ".SS unitctl start [FLAGS] UNITS|FILES...", ".B \\-e, \\-\\-endpoint URL"] {
        assert!(roff.lines().any(|found| found.starts_with(line)), "{line:?} in {roff}");
    }
}

#[test]
fn arguments_are_read_as_people_write_them() {
    let read = |text| {
        let found = Argument::list(text).into_iter();
        found.map(|it| (it.name, it.is_optional, it.repeats)).collect::<Vec<_>>()
    };
    assert_eq!(read("KEY [RANGE_END]"), [("KEY", false, false), ("RANGE_END", true, false)]);
    assert_eq!(
        read("NAME [COMMAND ARG...]"),
        [("NAME", false, false), ("COMMAND", true, false), ("ARG", true, true)]
    );
    assert_eq!(read("NAME [A=B]... C"), [("NAME", false, false), ("A=B", true, true), ("C", false, false)]);
}

#[test]
fn help_version_and_aliases_are_recognized_only_where_they_are_not_values() {
    let usage = Usage { aliases: &[("launch", "start")], ..unitctl() };
    let help = |line| Request::Help(usage.help(&words(line)));
    let run = |line| Request::Run(words(line));
    #[rustfmt::skip]
    let cases = [
        ("--help",                    help("")),
        ("help start",                help("start")),
        ("start a -h",                help("start")),
        ("launch --help",             help("start")),
        ("--version",                 Request::Version),
        ("launch launch",             run("start launch")),
        ("--endpoint launch launch",  run("--endpoint launch start")),
        ("--endpoint --help start",   run("--endpoint --help start")),
        ("start help",                run("start help")),
        ("start -- --help",           run("start -- --help")),
        ("strat --help",              run("strat --help")),
    ];
    for (line, want) in cases {
        assert_eq!(usage.request(words(line)), want, "{line}");
    }
    assert!(!usage.help(&[]).contains("launch"));
}

#[test]
fn an_example_is_shown_with_its_command_and_its_group() {
    let example = "sudo unitctl --endpoint stop start web";
    let usage = unitctl().with_examples(&[example]);
    let shows = |line| usage.help(&words(line)).contains(&format!("\nExamples:\n  {example}\n"));
    assert_eq!([shows(""), shows("start"), shows("stop")], [true, true, false]);
}
