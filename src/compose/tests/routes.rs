//! Routes from `x-proa` and from Traefik's labels.

use proa_fleet_model::runtime::health_check::{Probe, probe};
use proa_fleet_model::service::network::Network;
use serde_json::{Value, json};

use super::{Fixture, service};

const HASH: &str = "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=";

/// A service with `;`-separated labels, in which `R`, `S` and `M` stand for Traefik's prefixes.
fn labelled(labels: &str) -> Fixture {
    let labels = labels
        .replace("R.", "traefik.http.routers.")
        .replace("S.", "traefik.http.services.")
        .replace("M.", "traefik.http.middlewares.");
    service(&format!("labels: {}", json!(labels.split("; ").collect::<Vec<_>>())))
}

fn routes(fixture: &Fixture) -> (String, String) {
    let (services, warnings) = fixture.translate().unwrap();
    let network: Network = serde_json::from_value(services["shop-web"]["spec"]["network"].clone()).unwrap();
    (network.routes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "), warnings)
}

/// The policy and the credentials of the first route.
fn options(fixture: &Fixture) -> (Value, Value) {
    let (services, warnings) = fixture.translate().unwrap();
    let service = &services["shop-web"];
    assert!(warnings.is_empty() && !service["spec"].to_string().contains(HASH), "{warnings}");
    let credentials =
        service["confidential"]["routes"].as_object().and_then(|it| it.values().next().cloned());
    (service["spec"]["network"]["routes"][0]["options"]["policy"].clone(), credentials.unwrap_or_default())
}

#[test]
fn middlewares_and_own_keys_give_the_same_options() {
    let (user, none) = (format!("ann:{HASH}"), Value::Null);
    #[rustfmt::skip]
    let cases = [
        ("M.m.ipallowlist.sourcerange=10.1.2.3/8, ::1".to_owned(), "allow: [10.0.0.0/8, '::1']".to_owned(),
         json!({"allow": ["10.0.0.0/8", "::1/128"]}), none.clone()),
        ("M.m.ratelimit.average=6; M.m.ratelimit.period=1m; M.m.ratelimit.burst=6".into(), "rate_limit: {requests: 6, period: 1m}".into(),
         json!({"rateLimit": {"intervalTicks": 100_000, "burst": 6}}), none.clone()),
        (format!("M.m.basicauth.users={user}; M.m.basicauth.removeHeader=true; M.m.basicauth.headerField=X-User"),
         format!("basic_auth: {{users: '{user}', user_header: X-User}}, request_headers: {{Authorization: }}"),
         json!({"basicAuth": {"realm": "Restricted", "userHeader": "x-user"}, "hasRequestHeaders": true}),
         json!({"users": {"ann": HASH}, "requestHeaders": {"authorization": ""}})),
        ("M.m.chain.middlewares=x,y; M.x.headers.stsSeconds=9; M.x.headers.frameDeny=true; M.y.headers.customResponseHeaders.X-Frame-Options=inner".into(),
         "response_headers: {Strict-Transport-Security: max-age=9, X-Frame-Options: DENY}".into(),
         json!({"responseHeaders": {"strict-transport-security": "max-age=9", "x-frame-options": "DENY"}}), none.clone()),
        ("M.m.redirectregex.regex=^https?://www\\.(.+); M.m.redirectregex.replacement=https://$${1}".into(),
         "redirect: {to: 'https://a/', temporary: true}".into(),
         json!({"redirect": {"to": "https://a", "permanent": false}}), none.clone()),
        ("M.m.compress=true; S.s.loadbalancer.sticky.cookie=true; S.s.loadbalancer.server.scheme=h2c; R.a.observability.accessLogs=true".into(),
         "compress: true, sticky: true, protocol: grpc, access_log: true".into(),
         json!({"compress": true, "stickyCookie": "proa_web", "h2c": true, "accessLog": true}), none),
    ];
    for (labels, keys, policy, credentials) in cases {
        let want = (policy, credentials);
        assert_eq!(
            options(&labelled(&format!("R.a.rule=Host(`www.a`); R.a.middlewares=m; {labels}"))),
            want,
            "{labels}"
        );
        assert_eq!(
            options(&service(&format!("x-proa: {{routes: [{{url: www.a, {keys}}}]}}"))),
            want,
            "{keys}"
        );
    }
}

#[test]
fn a_replica_without_a_health_check_waits_for_its_ports() {
    #[rustfmt::skip]
    let cases = [
        ("expose: [81, 82/tcp, 83/udp]",                        Probe::Ports(vec![81, 82])),
        ("expose: [81]\nports: ['8080:80']",                    Probe::RequiredPorts(vec![80])),
        ("ports: [80]\nhealthcheck: {disable: true}",           Probe::Ports(vec![80])),
        ("ports: [80]\nvolumes: [/data]",                       Probe::Ports(vec![80])),
        ("ports: [80]\nx-proa: {readiness: {test: 'true'}}",    Probe::Ports(vec![80])),
        ("ports: [80]\n\n  b: {image: b, network_mode: 'service:web'}", Probe::Ports(vec![80])),
        ("x-proa: {routes: [{url: a}]}",                        Probe::RequiredPorts(vec![90])),
        ("x-proa: {routes: [{url: a, redirect: 'https://b'}]}", Probe::Running),
    ];
    for (keys, want) in cases {
        let spec = &service(keys).translate().unwrap().0["shop-web"]["spec"];
        let workload = &spec["workload"];
        let mut instance =
            json!({"stack": "shop", "service": "shop-web", "slot": 1, "network": spec["network"]});
        instance.as_object_mut().unwrap().extend(workload["container"].as_object().unwrap().clone());
        let image = json!({"ExposedPorts": {"90/tcp": {}}});
        assert_eq!(
            probe(&serde_json::from_value(instance).unwrap(), &Default::default(), &image),
            want,
            "{keys}"
        );
    }
}

#[test]
fn invalid_options_are_refused() {
    #[rustfmt::skip]
    let cases = [
        ("allow: []",                                    "expected at least one network"),
        ("allow: 10.0.0.0/33",                           "invalid network"),
        ("basic_auth: {users: []}",                      "at least one user"),
        ("basic_auth: {users: 'ann:secret'}",            "expected NAME:HASH"),
        ("rate_limit: {requests: 0}",                    "invalid rate limit"),
        ("rate_limit: {requests: 10001}",                "invalid rate limit"),
        ("request_headers: {Host: b}",                   "belongs to the proxy"),
        (r#"response_headers: {a: "b\r\nc: d"}"#,        "expected one line"),
        ("response_headers: {'a b': c}",                 "invalid name"),
        ("redirect: b.test",                             "invalid redirect"),
        ("redirect: 'https://b', compress: true",        "a redirect reaches no replica"),
        (&format!("response_headers: {{a: {}}}", "x".repeat(5000)), "at most 4096"),
    ];
    for (keys, want) in cases {
        service(&format!("x-proa: {{routes: [{{url: a, {keys}}}]}}")).assert_refused(want);
    }
    service("x-proa: {routes: [{url: a//b}]}").assert_refused("expected a path without //");
}

#[test]
fn a_router_gets_the_requests_that_its_priority_gives_it() {
    #[rustfmt::skip]
    let cases = [
        ("R.a.rule=Host(`a`); R.b.rule=PathPrefix(`/x`)",                               "http://a/, http://*/x, http://a/x"),
        ("R.a.rule=Host(`a`); R.b.rule=PathPrefix(`/x`); R.b.priority=1",               "http://a/, http://*/x"),
        ("R.a.rule=Host(`a`); R.a.priority=99; R.b.rule=Host(`a`,`b`)&&PathPrefix(`/x`)", "http://a/, http://b/x"),
    ];
    for (labels, want) in cases {
        assert_eq!(routes(&labelled(labels)), (want.to_owned(), String::new()), "{labels}");
    }
    let (all, warnings) = routes(&labelled("R.a.rule=PathPrefix(`/`); R.b.rule=Host(`a`)"));
    assert!(all == "http://*/" && warnings.contains("others have a higher priority"), "{all}: {warnings}");
}

#[test]
fn labels_become_routes() {
    #[rustfmt::skip]
    let cases = [
        ("R.a.rule=Host(`A.test`)",                                  "http://a.test/"),
        ("R.a.rule=Host(`a`); traefik.enable=false",                 ""),
        ("R.a.rule=Host(`a`, \"b\"); R.a.tls.certResolver=le",       "https://a/, https://b/"),
        ("R.a.rule=PathPrefix(`/x`); R.a.entryPoints=web,websecure", "http://*/x, https://*/x"),
        ("R.a.rule=Host(`a`) || Host(`b`) && PathPrefix(`/x`)",      "http://a/, http://b/x"),
        ("R.a.rule=(Host(`a`) || Host(`b`)) && PathPrefix(`/x`)",    "http://a/x, http://b/x"),
        ("R.a.rule=Host(`a`); R.a.service=t@docker; S.s.loadbalancer.server.port=1; S.t.loadbalancer.server.port=2", "http://a/ port=2"),
        ("R.a.rule=PathPrefix(`/x`); R.a.middlewares=m; M.m.stripprefix.prefixes=/x", "http://*/x strip-prefix"),
        ("R.a.rule=Host(`a`); R.a.middlewares=m; M.m.stripprefix.prefixes=/x/y,/x,/x/z", "http://a/x/y strip-prefix, http://a/x strip-prefix, http://a/"),
        ("R.a.rule=Host(`a`); R.a.middlewares=m; M.m.redirectscheme.scheme=https", "http://a/"),
        ("R.a.rule=Host(`a`); R.a.middlewares=m; M.m.redirectscheme.scheme=https; R.b.rule=Host(`a`); R.b.tls=true", "https://a/"),
    ];
    for (labels, want) in cases {
        assert_eq!(routes(&labelled(labels)), (want.to_owned(), String::new()), "{labels}");
    }
}

#[test]
fn whatever_could_restrict_access_is_refused() {
    #[rustfmt::skip]
    let cases = [
        ("Host(`a`); R.a.middlewares=m; M.m.forwardauth.address=u",     "the middleware \"m\" is not supported"),
        ("Host(`a`); R.a.middlewares=m; M.m.basicauth.usersfile=/u",    "the middleware's option users"),
        ("Host(`a`); R.a.middlewares=m; M.m.headers.allowedhosts=b",    "it may restrict access"),
        ("Host(`a`); R.a.middlewares=m; M.m.chain.middlewares=m",       "more than 64 middlewares"),
        ("Host(`a`); R.a.middlewares=m,m; M.m.ipallowlist.sourcerange=::1", "after the router's earlier middlewares"),
        ("Host(`a`); R.a.middlewares=m; M.m.ipallowlist.sourcerange=::1; M.m.ipallowlist.ipstrategy.depth=1", "it may restrict access"),
        ("Host(`a`); R.a.middlewares=m; M.m.ipallowlist.sourcerange=::1; R.b.rule=Host(`a`)&&PathPrefix(`/x`); R.b.priority=9", "the same priority"),
        ("PathPrefix(`/xy`); R.a.middlewares=m; M.m.stripprefix.prefixes=/x,/xy", "the rule's whole PathPrefix"),
        ("Host(`a`); R.a.middlewares=m@file; M.m.stripprefix.prefixes=/", "the middleware \"m@file\" is not supported"),
        ("Host(`a`); R.a.middlewares[0]=m",                             "it may restrict access"),
        ("Host(`a`); R.a.tls.options=mtls@file",                        "it may restrict access"),
        ("Host(`a`); R.a.entrypoints=vpn",                              "the entry point \"vpn\" may be private"),
        ("Host(`a`) && ClientIP(`10.0.0.0/8`)",                         "not supported at \"ClientIP"),
        ("Host(`a`) && !PathPrefix(`/admin`)",                          "not supported at \"!PathPrefix"),
        ("Host(`a\nb`)",                                                "invalid host \"a\\nb\""),
        ("Host(`a/b`)",                                                 "invalid host"),
        ("PathPrefix(`/\"`)",                                           "invalid path"),
        (&"(".repeat(100_000),                                          "the rule is not supported"),
    ];
    for (rest, want) in cases {
        labelled(&format!("R.a.rule={rest}")).assert_refused(want);
    }
}

#[test]
fn own_routes_and_an_own_proxy_override_the_labels() {
    let with =
        |keys| routes(&service(&format!("labels: {{traefik.http.routers.a.middlewares: login}}\n{keys}")));
    for (keys, want, warning) in [
        ("x-proa: {routes: []}", "", "x-proa.routes takes precedence"),
        (
            "expose: [90, 81]\nx-proa: {routes: [{url: a}, {url: 'http://a/x', port: 5, strip_prefix: true}]}",
            "https://a/ port=81, http://a/x port=5 strip-prefix",
            "x-proa.routes takes precedence",
        ),
        ("ports: ['443:443']", "", "web publishes port 80 or 443"),
    ] {
        let (routes, warnings) = with(keys);
        assert!(routes == want && warnings.contains(warning), "{keys}: {routes}: {warnings}");
    }
}

#[test]
fn a_user_with_an_incomplete_hash_cannot_log_in() {
    let labels =
        format!("R.a.rule=Host(`a`); R.a.middlewares=m; M.m.basicauth.users=a:$2y$05$cut,b:,c:{HASH}");
    let (services, warnings) = labelled(&labels).translate().unwrap();
    assert!(warnings.contains("a user cannot log in"), "{warnings}");
    let (routes, locked) =
        (&services["shop-web"]["confidential"]["routes"], "{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA=");
    assert_eq!(
        routes.as_object().unwrap().values().next().unwrap()["users"],
        json!({"a": locked, "b": locked, "c": HASH})
    );
}
