#![allow(clippy::unwrap_used)]

use super::*;

fn parse_line(line: &str, env: &[(&str, &str)]) -> Result<Fleetctl, EarlyExit> {
    let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let env = |name: &str| env.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
    parse(&args, &env)
}

#[test]
fn global_flags_stand_anywhere() {
    #[rustfmt::skip]
    let cases = [
        ("--endpoint=http://a:1 list-units -l",             Some("http://a:1")),
        ("-endpoint http://a:1 list-units --full=true",     Some("http://a:1")),
        ("list-units --full --endpoint http://a:1",         Some("http://a:1")),
        ("list-units -full -request-timeout=3",             Some("http://env:1")),
    ];
    for (line, endpoint) in cases {
        let parsed = parse_line(line, &[("FLEETCTL_ENDPOINT", "http://env:1")]).unwrap();
        assert_eq!(parsed.endpoint.as_deref(), endpoint, "{line}");
        assert!(matches!(parsed.command, Some(Command::ListUnits(ListUnits { full: true, .. }))), "{line}");
    }
}

#[test]
fn flags_and_units_mix() {
    let parsed = parse_line("start a.service --no-block b -block-attempts=3", &[]).unwrap();
    let Some(Command::Start(start)) = parsed.command else { panic!("{parsed:?}") };
    assert_eq!((start.no_block, start.block_attempts), (true, 3));
    assert_eq!(start.units, ["a.service", "b"]);
}

#[test]
fn help_is_help_in_every_spelling() {
    for line in ["", "help", "--help", "-help", "-h", "--h"] {
        let exit = parse_line(line, &[]).unwrap_err();
        assert_eq!(exit.status, Ok(()), "{line}");
        assert!(exit.output.contains("list-machines"), "{line}: {}", exit.output);
    }
    for line in ["help start", "start --help", "start -h"] {
        let exit = parse_line(line, &[]).unwrap_err();
        assert!(exit.output.contains("--block-attempts"), "{line}: {}", exit.output);
    }
}

#[test]
fn bad_flags_are_named() {
    for (line, want) in [
        ("list-units --fulll", "--fulll"),
        ("strat x", "strat"),
        ("list-units --request-timeout=0", "expected a number of seconds"),
        ("start --block-attempts=x a", "x"),
    ] {
        let exit = parse_line(line, &[]).unwrap_err();
        assert_eq!(exit.status, Err(()), "{line}");
        assert!(exit.output.contains(want), "{line}: {}", exit.output);
    }
}
