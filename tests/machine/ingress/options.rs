//! The options of routes, and proxies in front of them.

use std::collections::BTreeSet;
use std::process::Command;

use proa_test_support::{demo, namespaces::run, place::said, userland::Machine};
use serde_json::{Value, json};

use super::echo;
use crate::services::expect;

/// The test's other addresses: a CDN, a load balancer, and a client on the allow list.
const SETTINGS: &str = "network.acme-directory=off network.trusted-proxies=10.99.0.250,192.0.2.0/24 network.proxy-protocol=10.99.0.251";
const CDN: &str = "--interface 10.99.0.250";
const BALANCER: &str = "--interface 10.99.0.251";
const OFFICE: &str = "--interface 10.99.0.252";
/// The password of all three is `myPassword`.
pub const USERS: [&str; 3] = [
    "ann:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/",
    "bo:$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC",
    "cy:{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE=",
];

/// Returns the response's headers and body. `arguments` are separated by spaces.
fn curl(arguments: &str) -> String {
    let mut command = Command::new("curl");
    command.args(["-sSik", "-m60", "--noproxy", "*", "--path-as-is", "--connect-to", "::10.99.0.1:"]);
    said(&command.args(arguments.split(' ')).output().unwrap()).replace('\r', "").replace("%0D%0A", "\n")
}

/// `want` has the texts that the response must contain, or with `!` must lack, separated by `|`.
#[track_caller]
fn check(cases: &[(&str, &str)]) {
    let failed = cases.iter().filter_map(|(arguments, want)| {
        let output = curl(arguments);
        let holds = |it: &str| it.strip_prefix('!').map_or(output.contains(it), |it| !output.contains(it));
        (!want.split('|').all(holds)).then(|| format!("{arguments}: expected {want:?}, got\n{output}\n"))
    });
    let report: String = failed.collect();
    assert!(report.is_empty(), "{report}");
}

fn deploy(machine: &Machine, users: &[&str]) {
    let web = json!([
        {"url": "http://shop.test"},
        {"url": "secure.test"},
        {"url": "http://shop.test/api", "strip_prefix": true},
        {"url": "http://shop.test/internal", "allow": ["10.0.0.0/8", "192.0.2.0/24"]},
        {"url": "http://shop.test/office", "allow": ["10.99.0.252/31", "2001:db8::/33", "198.51.100.7"]},
        {"url": "http://shop.test/limited", "rate_limit": {"requests": 1, "period": "1h", "burst": 2}},
        {"url": "http://shop.test/refilled", "rate_limit": {"requests": 1, "period": "2s"}},
        {"url": "http://shop.test/sticky", "sticky": true, "compress": true, "access_log": true},
        {"url": "http://shop.test/headers",
         "request_headers": {"X-Token": "a \"b\" %[src] $HOME #", "Cookie": null, "X-Forwarded-Proto": "https"},
         "response_headers": {"Server": null, "Content-Security-Policy": "x".repeat(4000)}},
        {"url": "http://www.shop.test", "redirect": "https://shop.test/new", "response_headers": {"X-Kept": "1"}},
        {"url": "http://old.test/a", "strip_prefix": true, "redirect": {"to": "http://shop.test", "temporary": true}},
    ]);
    let login = json!({"users": users, "realm": "The shop", "user_header": "X-User"});
    let admin = json!([{"url": "http://shop.test/admin/panel", "basic_auth": login}]);
    let with_routes = |routes: Value| json!({"x-proa": {"routes": routes}});
    let mut web = echo::service("web", &with_routes(web));
    web["deploy"]["replicas"] = 2.into();
    let grpc = json!({
        "image": "demo.proa.test/busybox", "volumes": ["/usr/bin/etcd:/etcd:ro"], "working_dir": "/tmp",
        "command": "/etcd --listen-client-urls http://0.0.0.0:81 --advertise-client-urls http://127.0.0.1:81",
        "deploy": {"update_config": {"monitor": "1s"}},
        "x-proa": {"routes": [{"url": "http://10.99.0.1", "port": 81, "protocol": "grpc"}]},
    });
    let admin = echo::service("admin", &with_routes(admin));
    echo::write_project(machine, &json!({"web": web, "admin": admin, "grpc": grpc}));
    machine.ask("fleetctl up --timeout 3m /shop/compose.yaml");
}

#[test]
fn routes_admit_only_what_their_options_allow() {
    let Some(cluster) = demo::start_cluster(1, SETTINGS) else { return };
    let machine = &cluster.machines[0];
    run("for host in 250 251 252; do ip address add 10.99.0.$host/32 dev lo; done");
    deploy(machine, &USERS);
    no_spelling_of_a_path_skips_its_route();
    clients_are_restricted();
    only_trusted_proxies_name_the_client();
    requests_and_responses_are_changed(machine);
    let store = "etcdctl --endpoints http://10.99.0.1:80";
    let watch =
        format!("{store} put a 1 && {store} watch --rev 1 a -- sh -c 'kill $PPID' | head -n 3 | xargs");
    expect(machine, &watch, 0, &["PUT a 1"]);

    // Viewers can read units, and the proxy must not need the store.
    machine.ask("! fleetctl cat shop-admin@1 | grep apr1 && ! sudo -u core cat /run/netd/credentials.json");
    machine.ask("systemctl stop etcd && systemctl restart netd netd-proxy");
    check(&[
        ("-u bo:myPassword http://shop.test/admin/panel", " 200"),
        ("http://shop.test/admin/panel", " 401"),
    ]);
    machine.ask("systemctl start etcd");
    machine.wait_for("fleetctl list-services");
    deploy(machine, &USERS[..1]);
    check(&[
        ("-u bo:myPassword http://shop.test/admin/panel", " 401"),
        ("-u ann:myPassword http://shop.test/admin/panel", " 200"),
    ]);
    let guesses = curl(&format!("{OFFICE} -u ann:guess http://shop.test/admin/panel[1-21]"));
    assert_eq!([" 401", " 429"].map(|it| guesses.matches(it).count()), [20, 1], "{guesses}");
    check(&[(&format!("{OFFICE} -u ann:myPassword http://shop.test/admin/panel"), " 200")]);
}

fn no_spelling_of_a_path_skips_its_route() {
    #[rustfmt::skip]
    check(&[
        ("http://shop.test//admin///panel",        " 401"),
        ("http://shop.test/./admin/./panel",       " 401"),
        ("http://shop.test/%61dmin/%2e/p%61nel",   " 401"),
        ("http://shop.test/Admin/PANEL",           " 400"),
        ("http://shop.test/%41dmin/panel/",        " 400"),
        ("http://shop.test/OFFICE",                " 400"),
        ("http://shop.test/admin/panel/X",         " 401"),
        ("http://shop.test/API/X",                 "web /API/X\n"),
        ("http://shop.test/admin%2fpanel",         " 400"),
        ("http://shop.test/admin\\panel",          " 400"),
        ("http://shop.test/admin;x/panel",         " 400"),
        ("http://shop.test/.;/admin/panel",        " 400"),
        ("http://shop.test/x/..;/admin/panel",     " 400"),
        ("http://shop.test/x/%2e%2e/admin/panel",  " 400"),
        ("http://shop.test/%%36%31dmin/panel",     " 400"),
        ("http://shop.test/x%00",                  " 400"),
        ("http://shop.test/api../x",               " 400"),
        ("http://shop.test/api%2e/x",              " 400"),
        ("http://shop.test/api%2Fx",               " 400"),
        ("http://shop.test/x/%2e?query",           " 400"),
        ("http://shop.test/api//.x",               "web /.x\n"),
        ("http://shop.test//a%2fb;c?%41=100%//",   "web /a%2Fb;c?%41=100%//\n"),
        ("--http2 https://secure.test//a/./b?c",   "HTTP/2 200|web /a/b?c\n"),
    ]);
}

fn clients_are_restricted() {
    let panel = |arguments: &str| format!("{arguments} http://shop.test/admin/panel");
    #[rustfmt::skip]
    check(&[
        (&panel("-H X-User:ann"),                       " 401|Basic realm=\"The shop\""),
        (&panel("-u ann:myPassword -H X_User:forged"),  "admin /admin/panel|x-user: ann\n|!forged"),
        (&panel("-u bo:myPassword"),                    "x-user: bo\n"),
        (&panel("-u cy:myPassword"),                    "x-user: cy\n"),
        (&panel("-u ann:wrong"),                        " 401"),
        (&panel("-u ann:"),                             " 401"),
        (&panel("-u an:myPassword"),                    " 401"),
        (&panel("-u :myPassword"),                      " 401"),
        (&panel("--oauth2-bearer myPassword"),          " 401"),
        ("http://shop.test/office",                     " 403"),
        (&format!("{OFFICE} http://shop.test/office"),  " 200"),
        ("http://shop.test/limited",                    " 200"),
        ("http://shop.test/limited",                    " 200"),
        ("http://shop.test/limited",                    " 429|retry-after: 3600"),
        (&format!("{OFFICE} http://shop.test/limited"), " 200"),
    ]);
    for status in [" 429", " 200"] {
        let respond = || curl("http://shop.test/refilled").contains(status).then_some(());
        proa_test_support::etcd::wait_for(status, respond);
    }
}

fn only_trusted_proxies_name_the_client() {
    let office =
        |from: &str, chain: &str| format!("{from} -H X-Forwarded-For:{chain} http://shop.test/office");
    let internal = |chain: &str| office(CDN, chain).replace("/office", "/internal");
    #[rustfmt::skip]
    check(&[
        (&office(CDN, "[2001:db8::1]:555"),                  "x-forwarded-for: 2001:db8::1\n"),
        (&format!("{CDN} http://shop.test/internal"),        "x-forwarded-for: 10.99.0.250\n"),
        (&internal("192.0.2.1,192.0.2.2,192.0.2.3"),         "x-forwarded-for: 192.0.2.1\n"),
        (&internal("unknown,10.0.0.1"),                      "x-forwarded-for: 10.0.0.1\n"),
        (&internal("1.1.1.1,192.0.2.1,192.0.2.2,192.0.2.3"), " 403"),
        (&internal("unknown"),                               " 403"),
        (&internal("unknown,192.0.2.1"),                     " 403"),
        (&internal("unknown,192.0.2.1,192.0.2.2"),           " 403"),
        (&format!("{CDN} -H X-Forwarded-Proto:HTTPS http://secure.test"), " 200"),
        (&office("-H X_Real_IP:x", "198.51.100.7"),          " 403"),
        (&office(CDN, "198.51.100.7"),                       "x-forwarded-for: 198.51.100.7\n|x-real-ip: 198.51.100.7\n"),
        (&office(CDN, "1.1.1.1,198.51.100.7,192.0.2.9"),     "x-forwarded-for: 198.51.100.7\n"),
        (&office(CDN, "198.51.100.7,1.1.1.1"),               " 403"),
        (&office(CDN, "198.51.100.7,unknown"),               " 403"),
        (&office(CDN, "198.51.100.7,unknown,192.0.2.9"),     " 403"),
        (&office(CDN, "2001:db8:7fff::1"),                   " 200"),
        (&office(CDN, "2001:db8:8000::1"),                   " 403"),
        ("-H X-Forwarded-Proto:https http://secure.test",    " 308"),
        ("-H X_Forwarded_For:forged http://shop.test",       " 200|!forged"),
        (&format!("{CDN} -H X-Forwarded-Proto:https http://secure.test"), " 200|x-forwarded-proto: https\n"),
        (&format!("{CDN} -H X-Forwarded-Proto:https http://shop.test"),   " 200|x-forwarded-proto: https\n"),
        (&format!("{BALANCER} --haproxy-protocol https://secure.test"),   "x-forwarded-for: 10.99.0.251\n"),
        (&format!("{BALANCER} http://shop.test"),            "curl:"),
        ("--haproxy-protocol http://shop.test",              " 400"),
    ]);
    let script = "printf 'PROXY TCP4 198.51.100.7 10.0.0.1 1 80\\r\\nGET /office HTTP/1.0\\r\\nHost: shop.test\\r\\n\\r\\n' |
        curl -sS -m60 --interface 10.99.0.251 telnet://10.99.0.1:80";
    let output = said(&Command::new("sh").args(["-c", script]).output().unwrap());
    assert!(output.contains("x-forwarded-for: 198.51.100.7"), "{output}");
}

fn requests_and_responses_are_changed(machine: &Machine) {
    #[rustfmt::skip]
    check(&[
        ("-b a=b http://shop.test/headers",      "x-token: a \"b\" %[src] $HOME #\n|!a=b|!proto: http\n|!server:|policy: xxx"),
        ("http://www.shop.test/a?b",             " 308|location: https://shop.test/new/a?b\n|x-kept: 1"),
        ("http://old.test/a/b",                  " 307|location: http://shop.test/b\n"),
        ("--compressed http://shop.test/sticky", "content-encoding: gzip|web /sticky|; HttpOnly|!Secure"),
        ("--compressed http://shop.test/plain",  "!content-encoding|!set-cookie|server: echo"),
        ("-b proa_web=gone http://shop.test/sticky", " 200|set-cookie: proa_web="),
    ]);
    let lines = |output: &str, start: &str| {
        BTreeSet::from_iter(
            output.lines().filter_map(|it| Some(it.strip_prefix(start)?.split(';').next()?.to_owned())),
        )
    };
    let cookies = lines(&curl("http://shop.test/sticky[1-40]"), "set-cookie: ");
    let replicas =
        |cookie: &String| lines(&curl(&format!("-b {cookie} http://shop.test/sticky[1-20]")), "replica: ");
    let [first, second] = &Vec::from_iter(cookies.iter().map(replicas))[..] else { panic!("{cookies:?}") };
    assert!(first.len() == 1 && second.len() == 1 && first != second, "{first:?} {second:?}");
    machine.wait_for("journalctl -u netd-proxy | grep '10.99.0.254 200 .* GET .http://shop.test/sticky40'");
    machine.ask("! journalctl -u netd-proxy | grep shop.test/plain");
}
