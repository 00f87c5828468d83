//! What is taken, what is refused, and which layer wins.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;

#[test]
fn every_default_passes_its_own_check() {
    for setting in PROGRAM.settings.iter().filter(|setting| !setting.default.is_empty()) {
        assert_eq!((setting.check)(setting.default), Ok(()), "{}", setting.name);
    }
}

#[test]
fn what_cannot_be_honoured_is_refused_by_name() {
    #[rustfmt::skip]
    let rows = [
        ("--ca-file=x",                "--ca-file: bad value \"x\": not supported; remove this setting"),
        ("--enable-v2=2",              "--enable-v2: bad value \"2\": expected true or false"),
        ("--listen-client-urls=x://127.0.0.1:1", "--listen-client-urls: bad value \"x://127.0.0.1:1\": expected http://HOST:PORT, https://HOST:PORT or unix://SOCKET"),
        ("--tls-min-version=TLS1.1",   "--tls-min-version: bad value \"TLS1.1\": expected TLS1.2 or TLS1.3"),
        ("--experimental-x=1",         "unknown flag --experimental-x; run 'etcd --help' for usage"),
        ("--discovery=ftp://x",        "--discovery: bad value \"ftp://x\": expected lan://NAME?size=N with N from 1 to 9"),
        ("--proxy=readonly",           "--proxy: bad value \"readonly\": expected on or off"),
        ("--initial-cluster=a",        "--initial-cluster: bad value \"a\": expected NAME=URL,NAME=URL; \"a\" has no ="),
    ];
    for (args, want) in rows {
        let args = [args.to_owned()];
        let error = PROGRAM.settle(&args, &|_| None, &[], &[]).unwrap_err();
        assert_eq!(error.to_string(), want);
    }
}

#[test]
fn plain_flags_of_etcd_are_accepted() {
    let args = [
        "--logger=zap",
        "--log-outputs=stderr",
        "--enable-v2=false",
        "--strict-reconfig-check",
        "--pre-vote",
    ];
    let args = args.map(str::to_owned);
    assert!(PROGRAM.settle(&args, &|_| None, &[], &[]).is_ok());
}

/// What the file says without saying it, as `name=value`.
fn implied_by(file: &str, args: &str, dirs_with_data: &[&str]) -> String {
    let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
    let given = PROGRAM.settle(&args, &|_| None, &[], &[]).unwrap();
    let said = file::parse(file).unwrap().settings;
    let implied = implied(&said, &given, &|dir| dirs_with_data.contains(&dir.to_str().unwrap()));
    implied.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_file_is_not_contradicted_by_what_etcd_would_pass_over() {
    let cluster = "initial-cluster: default=http://h:1";
    #[rustfmt::skip]
    let rows = [
        // file,                               flags,                         dirs with data,       implied
        ("name: x",                            "--data-dir=d",                &[][..],              ""),
        (cluster,                              "--name=the-host",             &[],                  "name=default"),
        ("initial-cluster: the-host=http://h:1", "--name=the-host",           &[],                  ""),
        (cluster,                              "--discovery=https://h/token", &[],                  "discovery="),
        ("discovery-srv: example.com",         "--initial-cluster=a=http://h:1", &[],               "initial-cluster="),
        ("heartbeat-interval: 100",            "--data-dir=d",                &["default.etcd"],      "data-dir=default.etcd"),
        ("name: x",                            "--data-dir=d",                &["x.etcd"],            "data-dir=x.etcd"),
        ("name: x",                            "--data-dir=d",                &["x.etcd", "d"],       ""),
        ("name: x\ndata-dir: e",               "--data-dir=d",                &["x.etcd"],            ""),
    ];
    for (file, args, dirs, want) in rows {
        assert_eq!(implied_by(file, args, dirs), want, "{file} | {args} | {dirs:?}");
    }
}
