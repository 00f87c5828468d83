//! What settings mean together.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use super::*;

fn config(args: &str) -> Result<Config, BadConfig> {
    config_of(&args.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
}

fn config_of(args: &[String]) -> Result<Config, BadConfig> {
    config_with(args, None)
}

fn config_with(args: &[String], key: Option<KeyFile>) -> Result<Config, BadConfig> {
    let settings =
        PROGRAM.settle(args, &|_| None, &[], &[]).unwrap_or_else(|error| panic!("{args:?}: {error}"));
    let machine = Machine {
        address: "10.77.0.9".parse().unwrap(),
        host_name: "proa-1".to_owned(),
        // One host with two names; no other has an address.
        resolve: |url, _| url.contains("//short").then(|| "10.77.0.9:1".parse().unwrap()),
        key,
    };
    Config::new(&settings, &machine)
}

#[test]
fn nothing_set_is_one_member_on_loopback() {
    let config = config("").unwrap();
    assert_eq!(config.name, "default");
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(config.advertise_client_urls, ["http://localhost:2379"]);
    let members = [("default".to_owned(), vec!["http://localhost:2380".to_owned()])];
    assert_eq!(config.start, Start::New(Cluster(members.into())));
    assert_eq!(config.quota_bytes, 2 << 30);
}

#[test]
fn discovery_tells_the_machines_address() {
    let config = config("--discovery=lan://demo?size=3 --listen-client-urls=http://0.0.0.0:2379").unwrap();
    assert_eq!(config.name, "proa-1");
    assert_eq!(config.advertise_client_urls, ["http://10.77.0.9:2379"]);
    assert_eq!(config.advertise_peer_urls, ["http://10.77.0.9:2380"]);
    assert_eq!(config.start, Start::Discover(Discovery { cluster: "demo".to_owned(), size: 3 }));
}

#[test]
fn machines_that_find_each_other_reach_each_others_store() {
    let both = "127.0.0.1:2379 10.77.0.9:2379";
    #[rustfmt::skip]
    let rows = [
        ("",                                           both,             "http://10.77.0.9:2379"),
        ("--listen-client-urls=http://localhost:2379", "127.0.0.1:2379", "http://localhost:2379"),
        ("--cert-file=a --key-file=b",                 "127.0.0.1:2379", "http://localhost:2379"),
        ("--advertise-client-urls=http://me:2379",     both,             "http://me:2379"),
    ];
    for (args, want, told) in rows {
        let config = config(&format!("--discovery=lan://demo?size=3 {args}")).unwrap();
        let listened = config.listen_clients.iter().map(|listen| listen.address.to_string());
        assert_eq!(listened.collect::<Vec<_>>().join(" "), want, "{args}");
        assert_eq!(config.advertise_client_urls, [told], "{args}");
    }
}

#[test]
fn a_key_closes_what_nobody_has_closed() {
    #[rustfmt::skip]
    let rows = [
        ("",                                       false, "https://10.77.0.9:2379 https://10.77.0.9:2380"),
        ("",                                       true,  "http://10.77.0.9:2379 http://10.77.0.9:2380"),
        ("--peer-auto-tls",                        false, "https://10.77.0.9:2379 http://10.77.0.9:2380"),
        ("--advertise-client-urls=http://me:2379", false, "https://me:2379 https://10.77.0.9:2380"),
    ];
    for (args, takes_open, want) in rows {
        let key = KeyFile { file: "/key".into(), takes_open };
        let args = format!("--discovery=lan://demo?size=3 {args}");
        let args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
        let config = config_with(&args, Some(key)).unwrap();
        let told = [config.advertise_client_urls, config.advertise_peer_urls].concat();
        assert_eq!(told.join(" "), want, "{args:?}");
        assert!(config.client_tls.is_some(), "{args:?}");
    }
}

#[test]
fn contradictions_are_named() {
    #[rustfmt::skip]
    let rows = [
        ("--election-timeout=300", "--election-timeout[300ms] should be at least as 5 times as --heartbeat-interval[100ms]"),
        ("--name=x --initial-cluster=a=http://127.0.0.1:1", "--initial-cluster does not include this member's --name \"x\"; add x=URL"),
        ("--name=a --initial-cluster=a=http://127.0.0.1:1", "--initial-cluster has a=http://127.0.0.1:1 but --initial-advertise-peer-urls is http://localhost:2380; they must match"),
        ("--client-cert-auth --auto-tls --listen-client-urls=https://127.0.0.1:1", "--client-cert-auth requires --trusted-ca-file to verify client certificates"),
        ("--cert-file=a", "--cert-file requires --key-file"),
        ("--listen-client-urls=https://127.0.0.1:1", "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented; specify --cert-file and --key-file, or --auto-tls"),
        ("--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 --tls-min-version=TLS1.3 --listen-client-urls=https://127.0.0.1:1 --auto-tls", "--cipher-suites: cipher suites cannot be configured when only TLS1.3 is enabled"),
        ("--peer-crl-file=x --listen-peer-urls=https://127.0.0.1:1 --initial-advertise-peer-urls=https://127.0.0.1:1 --peer-auto-tls", "--peer-crl-file requires --peer-trusted-ca-file; without it, no client certificate is requested"),
        ("--discovery=lan://demo?size=3 --listen-peer-urls=unix:///run/peer", "--initial-advertise-peer-urls: other machines cannot connect to unix:///run/peer; with --discovery=lan://..., specify http://HOST:PORT or https://HOST:PORT"),
        ("--listen-client-urls=http://node:1", "--listen-client-urls: bad value \"http://node:1\": specify an IP address to listen on"),
        ("--auto-compaction-mode=revision --auto-compaction-retention=1h", "--auto-compaction-retention: bad value \"1h\": expected a number of revisions when the mode is revision"),
    ];
    for (args, want) in rows {
        assert_eq!(config(args).unwrap_err().to_string(), want, "{args}");
    }
}

#[test]
fn any_size_of_requests_is_taken_and_too_large_a_one_is_said() {
    #[rustfmt::skip]
    let rows = [
        ("",                                1_572_864, false),
        ("--max-request-bytes=100",         100,       false),
        ("--max-request-bytes=8388608",     8 << 20,   false),
        ("--max-request-bytes=33554432",    8 << 20,   true),
    ];
    for (args, want, is_said) in rows {
        let config = config(args).unwrap();
        assert_eq!((config.max_request_bytes, config.warnings.len() == 1), (want, is_said), "{args}");
    }
}

#[test]
fn retention_is_hours_or_a_duration_or_revisions() {
    #[rustfmt::skip]
    let rows = [
        ("--auto-compaction-retention=1",   AutoCompaction::Periodic(Duration::from_secs(3600))),
        ("--auto-compaction-retention=30m", AutoCompaction::Periodic(Duration::from_secs(1800))),
        ("--auto-compaction-retention=0",   AutoCompaction::Off),
        ("",                                AutoCompaction::Bounded),
        ("--auto-compaction-mode=revision --auto-compaction-retention=1000", AutoCompaction::Revisions(1000)),
    ];
    for (args, want) in rows {
        assert_eq!(config(args).unwrap().auto_compaction, want, "{args}");
    }
}

/// Every flag that etcd 3.4, 3.5 or 3.6 has, with a value that it takes and that is not the default.
#[rustfmt::skip]
const FLAGS: &[&str] = &[
    // 3.4
    "--name=m", "--data-dir=d", "--wal-dir=w", "--snapshot-count=0", "--heartbeat-interval=200", "--election-timeout=2000",
    "--initial-election-tick-advance=false", "--listen-peer-urls=http://127.0.0.1:1,http://127.0.0.2:1",
    "--listen-client-urls=http://127.0.0.1:1,http://127.0.0.2:1", "--max-snapshots=0", "--max-wals=0", "--quota-backend-bytes=-1",
    "--backend-batch-interval=1s", "--backend-batch-limit=5", "--max-txn-ops=1024", "--max-request-bytes=100",
    "--max-concurrent-streams=10", "--grpc-keepalive-min-time=1s", "--grpc-keepalive-interval=1h", "--grpc-keepalive-timeout=1s",
    "--initial-advertise-peer-urls=http://127.0.0.1:1", "--initial-cluster=default=http://localhost:2380",
    "--initial-cluster-state=existing", "--initial-cluster-token=t", "--advertise-client-urls=http://a:1,http://b:1",
    "--discovery=https://h/token", "--discovery-fallback=exit", "--discovery-proxy=http://h:1", "--discovery-srv=example.com",
    "--strict-reconfig-check=false", "--pre-vote=false", "--auto-compaction-retention=5m", "--enable-v2=false", "--cors=http://a",
    "--host-whitelist=localhost,127.0.0.1", "--client-cert-auth", "--peer-client-cert-auth", "--auto-tls", "--peer-auto-tls",
    "--trusted-ca-file=f", "--peer-trusted-ca-file=f", "--client-crl-file=f", "--peer-crl-file=f", "--peer-cert-allowed-cn=a",
    "--client-cert-allowed-hostname=a", "--peer-cert-allowed-hostname=a", "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "--bcrypt-cost=0", "--auth-token-ttl=0", "--enable-pprof", "--metrics=extensive", "--listen-metrics-urls=http://127.0.0.1:1",
    "--logger=capnslog", "--log-outputs=stdout", "--log-level=panic", "--log-level=fatal", "--log-level=INFO", "--proxy=off",
    "--proxy-failure-wait=1", "--proxy-refresh-interval=1", "--proxy-dial-timeout=1", "--proxy-write-timeout=1", "--proxy-read-timeout=1",
    "--experimental-initial-corrupt-check", "--experimental-corrupt-check-time=3h", "--experimental-enable-v2v3=/p",
    "--experimental-backend-bbolt-freelist-type=map", "--experimental-enable-lease-checkpoint",
    "--experimental-compaction-batch-limit=1", "--experimental-peer-skip-client-san-verification",
    "--experimental-watch-progress-notify-interval=5s", "--experimental-warning-apply-duration=1s", "--force-new-cluster", "--debug",
    "--log-package-levels=etcdserver=WARNING", "--auto-compaction-mode=revision", "--auth-token=simple",
    // 3.5
    "--listen-client-http-urls=http://127.0.0.1:1", "--backend-bbolt-freelist-type=array", "--enable-grpc-gateway=false",
    "--socket-reuse-port", "--socket-reuse-address", "--raft-read-timeout=9s", "--raft-write-timeout=9s", "--v2-deprecation=write-only",
    "--self-signed-cert-validity=2", "--tls-min-version=TLS1.3", "--tls-max-version=TLS1.3", "--enable-log-rotation",
    "--log-rotation-config-json={\"maxsize\":1}", "--log-format=json", "--unsafe-no-fsync",
    "--experimental-enable-distributed-tracing", "--experimental-distributed-tracing-address=a",
    "--experimental-distributed-tracing-service-name=a", "--experimental-distributed-tracing-instance-id=a",
    "--experimental-distributed-tracing-sampling-rate=1", "--experimental-compact-hash-check-enabled",
    "--experimental-compact-hash-check-time=2m", "--experimental-enable-lease-checkpoint-persist",
    "--experimental-compaction-sleep-interval=1s", "--experimental-downgrade-check-time=1s", "--experimental-memory-mlock",
    "--experimental-txn-mode-write-with-shared-buffer=false", "--experimental-bootstrap-defrag-threshold-megabytes=1",
    "--experimental-stop-grpc-service-on-defrag", "--experimental-warning-unary-request-duration=1s",
    "--experimental-max-learners=2", "--experimental-snapshot-catchup-entries=1", "--experimental-wait-cluster-ready-timeout=1s",
    // 3.6
    "--feature-gates=CompactHashCheck=true", "--corrupt-check-time=3h", "--compact-hash-check-time=2m", "--compaction-batch-limit=1",
    "--compaction-sleep-interval=1s", "--watch-progress-notify-interval=5s", "--downgrade-check-time=1s", "--warning-apply-duration=1s",
    "--warning-unary-request-duration=1s", "--memory-mlock", "--bootstrap-defrag-threshold-megabytes=1", "--max-learners=2",
    "--snapshot-catchup-entries=1", "--peer-skip-client-san-verification", "--disable-log-sampling", "--enable-distributed-tracing",
    "--distributed-tracing-address=a", "--distributed-tracing-service-name=a", "--distributed-tracing-instance-id=a",
    "--distributed-tracing-sampling-rate=1", "--discovery-dial-timeout=1s", "--discovery-request-timeout=1s",
    "--discovery-keepalive-time=1s", "--discovery-keepalive-timeout=1s", "--discovery-insecure-transport=false",
    "--discovery-insecure-skip-tls-verify", "--discovery-cacert=f",
    // Passed over by all of them
    "--snapshot", "--force", "--v",
];

#[test]
fn every_flag_of_etcd_starts_a_member_with_effect_or_one_warning() {
    // Those that the other settings here give nothing to do: no certificate is asked for.
    let idle = [
        "client-cert-auth",
        "peer-client-cert-auth",
        "auto-tls",
        "peer-auto-tls",
        "trusted-ca-file",
        "peer-trusted-ca-file",
    ];
    // Those whose value was corrected.
    let corrected = ["bcrypt-cost", "cipher-suites"];
    for flag in FLAGS {
        let name = flag.trim_start_matches("--").split('=').next().unwrap();
        let config = config(&match name {
            "initial-advertise-peer-urls" => format!("{flag} --listen-peer-urls=http://127.0.0.1:1"),
            _ => (*flag).to_owned(),
        });
        let warnings = config.unwrap_or_else(|error| panic!("{flag}: {error}")).warnings;
        let is_unused = PROGRAM.find(name).unwrap().without_effect().is_some();
        let want = is_unused || idle.contains(&name) || corrected.contains(&name);
        assert_eq!(warnings.len(), usize::from(want), "{flag}: {warnings:?}");
    }
}

#[test]
fn defaults_that_are_spelled_out_are_no_news() {
    assert_eq!(config("--grpc-keepalive-interval=7200000000000ns").unwrap().warnings, [""; 0]);
    for setting in PROGRAM.settings.iter().filter(|setting| !setting.default.is_empty()) {
        let flag = format!("--{}={}", setting.name, setting.default);
        assert_eq!(config(&flag).unwrap().warnings, [""; 0], "{flag}");
    }
}

#[test]
fn numbers_that_mean_the_default_or_no_limit() {
    assert_eq!(config("--quota-backend-bytes=-1").unwrap().quota_bytes, i64::MAX as u64);
    assert_eq!(config("--snapshot-count=0").unwrap().snapshot_count, 100_000);
    assert_eq!(config("--auth-token-ttl=0").unwrap().auth.token_ttl, Duration::from_secs(300));
    let every = |args| config(args).unwrap().watch_progress_every;
    assert_eq!(every("--watch-progress-notify-interval=5s"), Duration::from_secs(5));
    assert_eq!(every("--experimental-watch-progress-notify-interval=6s"), Duration::from_secs(6));
}

#[test]
fn a_host_is_the_same_by_all_its_names() {
    let args = |own: &str| {
        format!(
            "--name=a --initial-advertise-peer-urls={own} --initial-cluster=a=http://short:1,b=http://b:1"
        )
    };
    // Members know each other by what the list says.
    assert_eq!(config(&args("http://short.example.com:1")).unwrap().advertise_peer_urls, ["http://short:1"]);
    for other in ["https://short:1", "http://nobody:1", "http://short:1,http://more:1"] {
        assert!(config(&args(other)).is_err(), "{other}");
    }
}

#[test]
fn lists_of_urls_may_have_spaces() {
    let args = [
        "--listen-client-urls=http://127.0.0.1:1, http://127.0.0.2:1",
        "--advertise-client-urls=http://a:1, http://b:1",
        "--initial-cluster=default=http://localhost:2380, b=http://b:1",
        "--listen-metrics-urls=",
    ];
    let config = config_of(&args.map(str::to_owned)).unwrap();
    assert_eq!(config.listen_clients.len(), 2);
    assert_eq!(config.advertise_client_urls, ["http://a:1", "http://b:1"]);
    let Start::New(Cluster(members)) = config.start else { panic!("{:?}", config.start) };
    assert_eq!(members.keys().collect::<Vec<_>>(), ["b", "default"]);
}
