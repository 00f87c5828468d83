//! Every route of every API, directly and forwarded, as each role, for the caller's project and for another.

use std::collections::BTreeSet;
use std::fmt::Write;

use proa_etcd_api::descriptor::RPCS;
use proa_machine_api::route::{TARGET_HEADER, find};
use proa_test_support::operator::Operator;
use proa_test_support::requests::{PAGES, calls, is_refused};

use super::{as_user, write_project};
use crate::site::Site;

/// The callers of a route beside operators. A word in capitals stands for any project, and one in lowercase for the
/// caller's own: `V` is a viewer, `D` a deployer, `P` a viewer of some projects, and `A` an app.
type Callers = &'static str;
const OPERATORS: Callers = "";
const VIEWERS: Callers = "V";
/// The route has no object, or returns only the caller's part.
const EVERYONE: Callers = "V D P";
const READERS: Callers = "V d p";
const OWNERS: Callers = "d";

/// Requests as `METHOD PATH [BODY]`, in which `$P` is the project. They run in this order, so removals come last.
#[rustfmt::skip]
const ROUTES: &[(Callers, &[&str])] = &[
    (EVERYONE, &[
        "GET /v1/ping", "GET /v1/targets", "GET /fleet/v1/absent", "GET /v1/checks", "GET /v1/hello", "GET /v1/status", "GET /v1/machines", "GET /v1/cluster", "GET /v1/audit",
        "GET /metrics", "GET /metrics/cluster", "GET /v1/disk", "GET /v1/trash",
        "GET /v1/images", "GET /v1/backup-status", r#"POST /v1/identity """#,
        "GET /fleet/v1/units", "GET /fleet/v1/units?all=true", "GET /fleet/v1/state", "GET /fleet/v1/state?all=true",
        "GET /fleet/v1/machines", "GET /fleet/v1/machines?all=true", "GET /fleet/v1/machines/$M/usage",
        "GET /fleet/v1/discovery", "GET /fleet/v1/services", "GET /fleet/v1/services?name=$P", "GET /fleet/v1/volumes",
        "GET /fleet/v1/secrets", "GET /fleet/v1/grants", "GET /fleet/v1/volume-operations",
        "GET /fleet/v1/lookup?units=$P-web@1.service", "GET /fleet/v1/units/$P-web@1.service", "GET /fleet/v1/state/$P-web@1.service",
    ]),
    (READERS, &[
        "GET /v1/images/tags/$P-web", "GET /fleet/v1/units/$P-web@1.service/journal",
        "GET /fleet/v1/units/$P-web@1.service/status", "GET /fleet/v1/machines/$M/journal?services=$P-web",
        "GET /fleet/v1/machines/$M/log?services=$P-web", "GET /fleet/v1/stacks/$P/releases", "GET /fleet/v1/stacks/$P/volumes",
    ]),
    (VIEWERS, &[
        "GET /metrics/netd", "GET /packages/a", "GET /v1/alerts", "GET /v1/identities", "GET /v1/locked/127.0.0.1",
        "GET /v1/images/builder", "GET /api/v1/a/groups", "GET /fleet/v1/moves", "GET /fleet/v1/moves/$P-web@1.service",
        "GET /fleet/v1/cordons", "GET /fleet/v1/cordons/self",
    ]),
    // An operator's request is admitted, and then fails for its object or its body.
    (OPERATORS, &[
        "PUT /v1/volumes/%2F", "PUT /v1/volume-markers", "POST /v1/volume-passes/$P_data", "POST /v1/logs", "POST /v1/exec",
        "GET /v1/files/%2Fnone", "PUT /v1/files/none", "GET /v1/config", "GET /v1/config/export", "POST /v1/config/plan",
        "POST /v1/config/apply", "POST /v1/config/confirm/a", "POST /v1/config/revert/a", "POST /v1/key", "PUT /v1/snapshot",
        "POST /v1/recovery", "POST /v1/alerts/test", "POST /v1/alerts/silences", "POST /v1/alerts/ledger", "DELETE /v1/members/none",
        "DELETE /v1/machines/none", "PUT /v1/retired/none", "DELETE /v1/retired/none", "GET /v1/data-disks",
        "POST /v1/wipe/none", "POST /v1/releases/verify", "POST /v1/feed/probe", "POST /v1/feed", "POST /v1/packages/sync",
        "POST /v1/identities", "DELETE /v1/identities/none", "POST /v1/key/identities", "POST /v1/tasks",
        "POST /v1/locked/127.0.0.1", "POST /v1/recovery-keys/none", "POST /v1/images/uploads", "DELETE /v1/images/names/none",
        "POST /v1/images/fetches/a", "POST /v1/images/copies/a", "POST /v1/images/exports/a", "GET /v1/images/blobs/a",
        "PUT /v1/images/blobs/a", "POST /v1/backups", "GET /v1/backups/none", "DELETE /api/v1/a/groups/none",
        r#"POST /v1/backup-target "remove""#,
        "PATCH /fleet/v1/units", "PUT /fleet/v1/units/$P-web@9.service", "DELETE /fleet/v1/units/$P-web@9.service",
        "PATCH /fleet/v1/machines", "PUT /fleet/v1/cordons/self", "DELETE /fleet/v1/cordons/self", "PATCH /fleet/v1/grants/$P",
        "POST /fleet/v1/services/$P-none/replace", "POST /fleet/v1/volumes/$P_none/unpin", "PUT /fleet/v1/secrets/shared",
    ]),
    ("D", &["POST /v1/images/logins", r#"POST /v1/backup-target "report""#]),
    (OWNERS, &[
        "GET /v1/volumes/$P_data", "GET /v1/volume-markers/$P_data", "POST /v1/images/sources/$D?project=$P",
        "POST /v1/images/builds/web/$D?project=$P", r#"POST /v1/images/lookups {"project":"$P","image":"127.0.0.1:1/a"}"#,
        r#"PUT /v1/images/notes/$IMAGE ["$P-web",{"number":1,"name":"a","input":"$D","arguments":[],"cacheEpoch":""}]"#,
        r#"POST /v1/backup-target {"accept":"$REPOSITORY"}"#,
        r#"POST /v1/volume-jobs/$OPERATION "ping""#, "PUT /v1/volume-jobs/$OPERATION/0", "DELETE /fleet/v1/volume-operations/$OPERATION",
        r#"POST /fleet/v1/volume-operations {"kind":"export","target":"$M","dryRun":true,"items":[{"source":"$P_data","identity":{}}]}"#,
        "POST /fleet/v1/units/$P-web@1.service/exec", "POST /fleet/v1/certificates/$P.test/retry", "PUT /fleet/v1/stacks/$P",
        "POST /fleet/v1/stacks/$P/rollback?to=99", "POST /fleet/v1/services/$P-web/rollback?to=99",
        "POST /fleet/v1/services/$P-web/scale?replicas=1", r#"PUT /fleet/v1/secrets/a...$P "YQ==""#, "DELETE /fleet/v1/secrets/a...$P",
        "DELETE /fleet/v1/volumes/$P_data?machine=$M", "POST /fleet/v1/units/$P-web@1.service/restart",
        "POST /fleet/v1/services/$P-web/start", "POST /fleet/v1/services/$P-web/restart", "POST /fleet/v1/services/$P-web/stop",
        "DELETE /v1/trash/$TRASH", "DELETE /fleet/v1/stacks/$P",
    ]),
];

/// The identities, and their letters in [`Callers`]. A deployer comes before an operator removes its objects.
const USERS: [(&str, &str); 5] = [("dana", "D"), ("pia", "P"), ("vera", "V"), ("app", "A"), ("otto", "O")];
/// The machine that runs the replicas.
const SECOND: &str = "000000020123456789abcdef01234567";

struct Request {
    user: &'static str,
    method: String,
    url: String,
    body: String,
    /// The machine to forward it to.
    target: &'static str,
    is_allowed: bool,
}

/// Sends requests in order, and returns each response as its status and its body.
fn send(site: &Site, requests: &[&Request]) -> Vec<String> {
    let mut config = String::new();
    for (number, Request { user, method, url, body, target, .. }) in requests.iter().enumerate() {
        // Only a machine can act for somebody else.
        let claim = "proa-on-behalf-of: operator:root".to_owned();
        let header = if target.is_empty() { claim } else { format!("{TARGET_HEADER}: {target}") };
        write!(
            config,
            "next\n-sk\nhttp1.1\n-m 20\n-X {method}\nurl {url:?}\n-E {user}.key\n-H {header:?}\n-H \"content-type: application/json\"\n\
             -o out/{number}\n-w \"%{{http_code}}\\n\"\n"
        )
        .unwrap();
        config.extend((!body.is_empty()).then(|| format!("-d {body:?}\n")));
        let is_endless = ["/v3/watch", "/v3/election/observe"].iter().any(|it| url.ends_with(it));
        config.extend(is_endless.then_some("-m 0.5\n"));
    }
    site.operator.write("requests", &config["next\n".len()..]);
    let statuses = site.operator.attempt("rm -rf out; mkdir out; curl -K requests").1;
    assert_eq!(statuses.lines().count(), requests.len(), "{statuses}");
    let body = |number| std::fs::read(site.operator.home.join(format!("out/{number}"))).unwrap_or_default();
    let join = |(number, status)| format!("{status} {}", String::from_utf8_lossy(&body(number)));
    statuses.lines().enumerate().map(join).collect()
}

fn rows() -> impl Iterator<Item = (Callers, &'static str)> {
    ROUTES.iter().flat_map(|(callers, all)| all.iter().map(move |it| (*callers, *it)))
}

fn parts(text: &str) -> [&str; 3] {
    let mut words = text.splitn(3, ' ');
    [(); 3].map(|()| words.next().unwrap_or_default())
}

/// The variants of an enum in a source file.
fn variants(source: &'static str, name: &str) -> impl Iterator<Item = &'static str> {
    let body = source.split_once(&format!("pub enum {name} {{")).unwrap().1.split("\n}").next().unwrap();
    let lines = body.lines().map(str::trim).filter(|it| it.starts_with(char::is_uppercase));
    lines.map(|it| it.split(['(', ',', ' ']).next().unwrap())
}

#[test]
fn every_route_has_a_row() {
    let mut machine = BTreeSet::from_iter(proa_admin_model::routes::all().map(|it| (it.method, it.path)));
    let mut fleet = BTreeSet::from_iter(
        variants(include_str!("../../../src/fleet/daemon/route.rs"), "Route")
            .chain(variants(include_str!("../../../src/fleet/daemon/route/services.rs"), "ServiceRoute")),
    );
    assert!(machine.len() > 50 && fleet.len() > 40);
    for (_, row) in rows() {
        let row = row.replace("$P", "shop").replace("$M", SECOND).replace("$OPERATION", "1");
        let [method, url, _] = parts(&row);
        let (path, query) = url.split_once('?').map_or((url, None), |(path, query)| (path, Some(query)));
        let (route, _) = find(proa_admin_model::routes::all(), method, path).expect(&row);
        machine.remove(&(route.method, route.path));
        if let Ok(route) = proa_fleet_daemon::route(&method.parse().unwrap(), path, query) {
            let text = format!("{route:?}");
            let depth = if text.starts_with("Service(") { 2 } else { 1 };
            text.split(['(', ')']).take(depth).for_each(|it| _ = fleet.remove(it));
        }
    }
    assert!(machine.is_empty() && fleet.is_empty(), "no row for {machine:?} {fleet:?}");
    let has_row = |rpc: &proa_etcd_api::descriptor::Rpc| {
        calls().iter().any(|it| proa_etcd_api::routes::find(it.0).is_some_and(|it| std::ptr::eq(it, rpc)))
    };
    assert!(RPCS.iter().all(has_row));
}

/// Deploys a project with one object of each kind, and returns the values for the variables of [`ROUTES`].
fn deploy(operator: &Operator, project: &str, user: &str) -> Vec<(&'static str, String)> {
    write_project(
        operator,
        project,
        &format!(
            "services: {{web: {{init: true, build: {{dockerfile_inline: \"FROM demo.proa.test/busybox\\nENV A={project}\"}},
               command: sleep 9999, volumes: ['data:/data'], secrets: [token], x-proa: {{routes: [{{url: {project}.test, port: 80}}]}},
               healthcheck: {{disable: true}}, deploy: {{update_config: {{monitor: 1s}}, placement: {{constraints: [node.id == 00000002]}}}}}}}}
volumes: {{data: }}\nsecrets: {{token: {{external: true}}}}"
        ),
    );
    let run = |script: &str| operator.run(&as_user(user, project, script));
    run(&format!("printf a | fleetctl -p {project} secret set token; fleetctl up --no-block"));
    operator.wait_for(&as_user(user, project, "fleetctl ps"), &["healthy"]);
    run(&format!(
        "proactl volume import -y --volume {project}_old --to $M2 .; proactl volume remove -y {project}_old"
    ));
    run(&format!("proactl backup run {project}"));
    let last = |script: &str| run(script).lines().last().unwrap().to_owned();
    let get = |path: &str, filter: &str| {
        last(&format!("curl -sk -E ../{user}.key https://10.99.0.2:2387{path} | jq -r '{filter}'"))
    };
    vec![
        ("$IMAGE", get("/v1/images", ".[0].id")),
        ("$REPOSITORY", get("/v1/backup-status", ".records | keys[0]")),
        ("$OPERATION", get("/fleet/v1/volume-operations", "keys[0]")),
        ("$TRASH", get("/v1/trash", ".[0].id")),
        ("$P", project.to_owned()),
        ("$M", SECOND.to_owned()),
        ("$D", "d".repeat(64)),
    ]
}

/// One row for both projects, all users and all ways to its handler.
fn expand((callers, row): (Callers, &str), projects: &[Vec<(&str, String)>; 2]) -> Vec<Request> {
    let mut ways = vec![("10.99.0.2:2387", ""), ("10.99.0.1:2387", SECOND)];
    if ["/fleet/", "/v1/images"].iter().any(|it| parts(row)[1].starts_with(it)) {
        ways.extend([("10.99.0.2:49153", ""), ("10.99.0.1:49153", "")]);
    }
    // The first machine has no such image.
    ways.truncate(if row.contains("$IMAGE") { 3 } else { 4 });
    let mut all = Vec::new();
    for (is_own, variables) in [true, false].into_iter().zip(projects).filter(|it| it.0 || row.contains('$'))
    {
        let row = variables.iter().fold(row.to_owned(), |row, (name, value)| row.replace(name, value));
        let [method, path, body] = parts(&row);
        for ((user, letter), (address, target)) in
            USERS.iter().flat_map(|it| ways.iter().map(move |way| (*it, *way)))
        {
            let is_allowed = letter == "O"
                || callers.contains(letter)
                || (is_own && callers.contains(&letter.to_lowercase()));
            let (method, url, body) =
                (method.to_owned(), format!("https://{address}{path}"), body.to_owned());
            all.push(Request { user, method, url, body, target, is_allowed });
        }
    }
    all
}

/// The requests for the store, the reboot lock and the update server, which know no projects.
fn other_apis() -> Vec<Request> {
    let calls = calls().into_iter().map(|(path, body, roles)| ("POST", 2379, path, body.to_string(), roles));
    let pages = PAGES.iter().filter(|it| it.1 != 49153).map(|it| (it.0, it.1, it.2, String::new(), it.3));
    let expand = |(method, port, path, body, roles): (&str, u16, &str, String, &str)| {
        let users = [("dana", "deployer"), ("pia", "none"), ("vera", "viewer"), ("app", "app"), ("otto", "")];
        // An operator's would take the store apart.
        let users = users.into_iter().filter(|it| it.0 != "otto" || roles.contains("viewer"));
        Vec::from_iter(users.map(|(user, role)| Request {
            user,
            method: method.to_owned(),
            url: format!("https://10.99.0.1:{port}{path}"),
            body: body.clone(),
            target: "",
            is_allowed: roles.contains(role),
        }))
    };
    // `access::every_call` sets up the lease that these need.
    calls
        .chain(pages)
        .filter(|it| !it.2.starts_with("/v3/lease/") || it.2.ends_with("grant"))
        .flat_map(expand)
        .collect()
}

#[test]
fn each_role_gets_its_part_of_every_route() {
    let listeners =
        "fleet.listen=0.0.0.0:49153 update.fleetlock-listen=0.0.0.0:3333 omaha.api-listen=0.0.0.0:8001";
    let Some(site) = Site::start_with_registry(2, listeners) else { return };
    site.machines[0].ask("systemd-run --unit=omahad omahad");
    site.operator.run("proactl backup target set $M1:/srv/backups");
    site.add_user("dana", "--role deployer --project shop --host shop.test");
    site.add_user("bob", "--role deployer --project 'blog*' --host blog.test");
    for (name, role) in
        [("pia", "viewer --project shop"), ("vera", "viewer"), ("app", "app"), ("otto", "operator")]
    {
        site.operator.run(&format!("proactl identity issue {name} --role {role} >{name}.key"));
    }
    let projects = std::thread::scope(|scope| {
        let operator = &site.operator;
        [("shop", "dana"), ("blog", "bob")]
            .map(|(project, user)| scope.spawn(move || deploy(operator, project, user)))
            .map(|it| it.join().unwrap())
    });
    let all = Vec::from_iter(other_apis().into_iter().chain(rows().flat_map(|it| expand(it, &projects))));
    let (allowed, refused): (Vec<_>, Vec<_>) = all.iter().partition(|it| it.is_allowed);
    println!("{} requests are allowed, and {} refused", allowed.len(), refused.len());

    let state =
        "fleetctl list-services; fleetctl list-units --no-legend; fleetctl secret list; proactl trash list";
    let (before, mut responses) = (site.operator.run(state), send(&site, &refused));
    assert_eq!(site.operator.run(state), before, "a refused request has changed something");
    responses.extend(send(&site, &allowed));
    let mut failures = Vec::new();
    for (request, response) in refused.iter().chain(&allowed).zip(&responses) {
        let Request { user, method, url, target, is_allowed, .. } = request;
        // An endless response may have no status yet, and a removed object belongs to no project.
        let is_excused = *is_allowed
            && (url.contains("/v3/") && response.trim() == "000"
                || url.contains("/v1/trash/") && !target.is_empty());
        let is_silent = (response.starts_with("000") && !url.contains("/v3/"))
            || ["\"unreachable\"", "concurrently"].iter().any(|it| response.contains(it));
        // The audit log has the caller's own refused requests for the other project.
        let is_leak = *is_allowed
            && ["dana", "pia"].contains(user)
            && response.contains(if url.ends_with("/audit") { "bob" } else { "blog" });
        if (is_refused(response) == *is_allowed && !is_excused) || is_silent || is_leak {
            failures.push(format!(
                "{user}: {method} {url} {target}: allowed: {is_allowed}, leak: {is_leak}: {response:.300}"
            ));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    // The filtered lists are not simply empty.
    for path in
        ["v1/cluster", "v1/audit", "metrics/cluster", "v1/disk", "v1/trash", "v1/images", "v1/backup-status"]
    {
        let mut all = allowed.iter().zip(&responses[refused.len()..]);
        assert!(
            all.any(|(it, text)| it.user == "pia" && it.url.ends_with(path) && text.contains("shop")),
            "{path}"
        );
    }
}
