//! Routes from `x-proa` and from Traefik's labels.

use proa_fleet_model::service::network::Network;

use super::{Fixture, service};

/// A service with `;`-separated labels, in which `R`, `S` and `M` stand for Traefik's prefixes.
fn labelled(labels: &str) -> Fixture {
    let labels = labels
        .replace("R.", "traefik.http.routers.")
        .replace("S.", "traefik.http.services.")
        .replace("M.", "traefik.http.middlewares.");
    service(&format!("labels: {}", serde_json::json!(labels.split("; ").collect::<Vec<_>>())))
}

fn routes(fixture: &Fixture) -> (String, String) {
    let (services, warnings) = fixture.translate().unwrap();
    let network: Network = serde_json::from_value(services["shop-web"]["spec"]["network"].clone()).unwrap();
    (network.routes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "), warnings)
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
        ("Host(`a`); R.a.middlewares=m; M.m.basicauth.users=u",         "the middleware \"m\" is not supported"),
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
