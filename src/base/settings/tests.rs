//! Which layer wins, and what is said of words that nobody knows.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;
use crate::cmdline;

const PROGRAM: Program = Program {
    name: "etcd",
    cmdline: "etcd",
    env: "ETCD",
    settings: &[
        Setting { name: "data-dir", default: "d", help: "where", switch: false, check: checks::any },
        Setting { name: "ticks", default: "10", help: "how many", switch: false, check: checks::positive },
        Setting { name: "debug", default: "false", help: "more", switch: true, check: checks::boolean },
    ],
};

fn settle(args: &str, env: &str, line: &str, file: &str) -> Result<Settings, BadSetting> {
    let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
    let env = read_file(env);
    let env = |name: &str| env.iter().find(|(key, _)| key == name).map(|(_, value)| value.clone());
    PROGRAM.settle(&args, &env, &cmdline::parse(line), &read_file(file))
}

#[test]
fn the_stronger_layer_wins() {
    #[rustfmt::skip]
    let cases = [
        ("--data-dir=f", "ETCD_DATA_DIR=e", "etcd.data-dir=k", "data_dir: x", "f", Source::Flag),
        ("-data-dir f",  "",                "",                "",            "f", Source::Flag),
        ("",             "ETCD_DATA_DIR=e", "etcd.data-dir=k", "data_dir: x", "e", Source::Environment),
        ("",             "ETCD_DATA_DIR=",  "etcd.data_dir=k", "data_dir: x", "k", Source::KernelCommandLine),
        ("",             "",                "",                "data-dir=x",  "x", Source::File),
        ("",             "",                "fleet.data-dir=k", "",           "d", Source::Default),
    ];
    for (args, env, line, file, want, source) in cases {
        let settings = settle(args, env, line, file).unwrap();
        assert_eq!(settings.get("data-dir"), want, "{args} | {env} | {line} | {file}");
        assert_eq!(settings.source("data-dir"), source, "{args} | {env} | {line} | {file}");
    }
}

#[test]
fn what_has_the_first_word_passes_flags_and_environment_over_by_name() {
    let first = [("ticks", "3".to_owned())].into();
    let env = |name: &str| (name == "ETCD_TICKS").then(|| "many".to_owned());
    #[rustfmt::skip]
    let cases = [
        ("--ticks=4", "",             "3", "--ticks ETCD_TICKS"),
        ("--ticks=3", "",             "3", "ETCD_TICKS"),
        ("--ticks=4", "etcd.ticks=5", "4", ""),
    ];
    for (args, line, want, passed_over) in cases {
        let settings =
            PROGRAM.settle_after(&first, &[args.to_owned()], &env, &cmdline::parse(line), &[]).unwrap();
        assert_eq!(settings.get("ticks"), want, "{args} | {line}");
        assert_eq!(settings.passed_over().join(" "), passed_over, "{args} | {line}");
    }
}

#[test]
fn switches_take_no_next_word() {
    let settings = settle("--debug --ticks 3", "", "", "").unwrap();
    assert!(settings.is_on("debug"));
    assert_eq!(settings.parsed::<u32>("ticks"), 3);
    assert!(!settle("--debug=false", "", "etcd.debug", "").unwrap().is_on("debug"));
}

#[test]
fn a_bad_word_is_named_as_the_user_wrote_it() {
    #[rustfmt::skip]
    let cases = [
        ("--dta-dir=x", "",             "",             "unknown flag --dta-dir; did you mean --data-dir?"),
        ("--moon=x",    "",             "",             "unknown flag --moon; run 'etcd --help' for usage"),
        ("--data-dir",  "",             "",             "flag --data-dir requires a value"),
        ("start",       "",             "",             "unexpected argument \"start\"; etcd accepts only flags"),
        ("--ticks 0",   "",             "",             "--ticks: bad value \"0\": expected a positive integer"),
        ("",            "ETCD_TICKS=x", "",             "ETCD_TICKS: bad value \"x\": expected a positive integer"),
        ("",            "",             "etcd.ticks=x", "etcd.ticks: bad value \"x\": expected a positive integer"),
    ];
    for (args, env, line, want) in cases {
        assert_eq!(settle(args, env, line, "").unwrap_err().to_string(), want);
    }
}

#[test]
fn review_names_unknown_keys_and_bad_values() {
    let line = cmdline::parse("quiet etcd.tikcs=1 other.x=1 etcd.ticks=no etcd.debug ip=dhcp");
    assert_eq!(
        review(&[&PROGRAM], &line),
        [
            "unknown key etcd.tikcs on the kernel command line; did you mean etcd.ticks?",
            "etcd.ticks: bad value \"no\" on the kernel command line: expected a positive integer",
        ]
    );
}
