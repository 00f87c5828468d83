//! Tests of fleetd's configuration.

use super::*;

fn settle(args: &str) -> Result<Config, String> {
    let mut args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
    args.push("--machine-id=0123456789abcdef0123456789abcdef".into());
    let settings = PROGRAM.settle(&args, &|_| None, &[], &[]).map_err(|error| error.to_string())?;
    Config::from_settings(&settings).map_err(|error| error.to_string())
}

#[test]
fn defaults_are_those_of_the_original() {
    let config = settle("").unwrap();
    assert_eq!(config.etcd_servers, ["http://127.0.0.1:2379"]);
    assert_eq!(config.key_prefix, "/proa/fleet/");
    assert_eq!(config.agent_ttl, Duration::from_secs(30));
    assert_eq!(config.reconcile_interval, Duration::from_secs(2));
    assert_eq!(config.units_directory, Path::new("/run/fleet/units/"));
    assert_eq!((config.engine, config.watches, config.token_limit), (true, true, 100));
    assert_eq!((config.listen, config.advertise), (None, None));
}

#[test]
fn bad_values_are_named_with_what_is_right() {
    #[rustfmt::skip]
        let cases = [
            ("--etcd-servers=localhost",  "--etcd-servers: bad value \"localhost\": expected a comma-separated list of http://HOST:PORT or https://HOST:PORT"),
            ("--etcd-servers=http://a:0", "--etcd-servers: bad value \"http://a:0\": expected a comma-separated list of http://HOST:PORT or https://HOST:PORT"),
            ("--agent-ttl=30",            "--agent-ttl: bad value \"30\": expected a duration from 2s to 1h, such as 30s"),
            ("--agent-ttl=1s",            "--agent-ttl: bad value \"1s\": expected a duration from 2s to 1h, such as 30s"),
            ("--public-ip=me",            "--public-ip: bad value \"me\": expected an IP address"),
            ("--metadata=a",              "--metadata: bad value \"a\": \"a\" is not a key=value pair; expected key=value,key=value"),
            ("--listen=49153",            "--listen: bad value \"49153\": expected HOST:PORT, such as 0.0.0.0:49153"),
            ("--machine-id=x",            "--machine-id: bad value \"x\": a machine ID must be 32 lowercase hexadecimal digits, not all zero"),
            ("--etcd-request-timeout=0",  "--etcd-request-timeout: bad value \"0\": expected a number of seconds from 0.05 to 3600, such as 2.0"),
            ("--token-limit=0",           "--token-limit: bad value \"0\": expected a whole number from 1 to 65535"),
            ("--verify=1",                "unknown flag --verify; did you mean --verify-units?"),
        ];
    for (args, want) in cases {
        let mut words: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        words.insert(0, "--disable-engine".into());
        let got = PROGRAM.settle(&words, &|_| None, &[], &[]).unwrap_err().to_string();
        assert_eq!(got, want, "{args}");
    }
}

#[test]
fn files_of_the_original_are_understood() {
    let text = "etcd_servers=[\"http://a:2379\", \"http://b:4001\"]\nmetadata=\"region=eu,disk=ssd\"\nverify_units=true\nauthorized_keys_file=/x\n";
    let settings = PROGRAM.settle(&[], &|_| None, &[], &read_file(text)).unwrap();
    assert_eq!(list(settings.get("etcd-servers")), ["http://a:2379", "http://b:4001"]);
    assert_eq!(pairs(settings.get("metadata")).unwrap()["disk"], "ssd");
}

#[test]
fn a_file_is_read_in_every_spelling_of_the_original() {
    #[rustfmt::skip]
        let cases = [
            ("metadata='region=eu,disk=ssd'",              "metadata",      "region=eu,disk=ssd"),
            ("metadata=\"region=eu,disk=ssd\" # Europe",   "metadata",      "region=eu,disk=ssd"),
            ("metadata=region=eu,disk=ssd  # Europe",      "metadata",      "region=eu,disk=ssd"),
            ("agent_ttl='30s'",                            "agent-ttl",     "30s"),
            ("public_ip='10.0.0.7'",                       "public-ip",     "10.0.0.7"),
            ("\u{feff}metadata=a=b\netcd_username=\"\"",   "metadata",      "a=b"),
        ];
    for (text, name, want) in cases {
        let settings = PROGRAM.settle(&[], &|_| None, &[], &read_file(text)).unwrap();
        assert_eq!(settings.get(name), want, "{text}");
    }
    let refusal = PROGRAM.settle(&[], &|_| None, &[], &read_file("etcd_username=core")).unwrap_err();
    assert!(refusal.to_string().contains("set etcd-certfile"), "{refusal}");
}

#[test]
fn others_are_told_an_address_that_they_can_reach() {
    let public: IpAddr = "10.77.0.5".parse().unwrap();
    #[rustfmt::skip]
        let cases = [
            ("0.0.0.0:49153",   Some("10.77.0.5:49153")),
            ("[::]:49153",      Some("10.77.0.5:49153")),
            ("127.0.0.1:49153", None),
            ("10.1.1.1:80",     Some("10.1.1.1:80")),
            ("node1:80",        Some("node1:80")),
        ];
    for (listen, want) in cases {
        assert_eq!(reachable(listen, public).as_deref(), want, "{listen}");
    }
}

#[test]
fn the_config_flag_is_taken_in_both_spellings() {
    for args in ["-config /x --listen=a:1", "--config=/x --listen=a:1"] {
        let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        let (path, rest) = take_config_flag(&args).unwrap();
        assert_eq!(path.as_deref(), Some(Path::new("/x")));
        assert_eq!(rest, ["--listen=a:1"]);
    }
}
