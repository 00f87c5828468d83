use super::*;

const DAY_S: u64 = 86_400;
const NOW: u64 = 1000 * DAY_S;

fn order(name: &str, role: &str, projects: Option<&str>) -> Order {
    let (name, role, projects) =
        (name.into(), role.into(), projects.map(|it| it.parse().expect("it is valid")));
    Order { name, role, projects, lifetime_s: 365 * DAY_S, is_renewable: true, public_key: String::new() }
}

fn issued(order: Order, (key, issuer): (&str, &str), age_days: u64) -> (String, String) {
    let path = format!("{ISSUANCES_PREFIX}{}-{age_days}", order.name);
    let issuance = Issuance {
        order,
        issued_unix_s: NOW - age_days * DAY_S,
        key: key.into(),
        issuer: Some(issuer.into()),
    };
    (path, serde_json::json!(issuance).to_string())
}

fn seen(name: &str, role: Role, key: Option<&str>, age_days: u64) -> (String, String) {
    let issued_unix_s = NOW - age_days * DAY_S;
    let record = IdentityRecord {
        name: name.into(),
        role,
        issued_unix_s,
        expires_unix_s: issued_unix_s + 365 * DAY_S,
    };
    let sighting = key.map_or(Sighting::Seen, |it| Sighting::Presented {
        key: it.into(),
        fingerprint: format!("{name}-{age_days}"),
    });
    (record.key(), sighting.render())
}

fn inventory(entries: &[(String, String)]) -> Inventory {
    Inventory::of(entries.iter().map(|it| (it.0.as_bytes(), it.1.as_bytes())), Some(&["new".into()]), NOW)
}

#[test]
fn a_role_and_its_projects_go_together() {
    #[rustfmt::skip]
    let rows = [
        ("ci",        "deployer", Some("shop-*"), Some(Role::Deployer)),
        ("ci",        "deployer", None,           None),
        ("vera",      "viewer",   Some("shop"),   Some(Role::ProjectViewer)),
        ("vera",      "viewer",   None,           Some(Role::Viewer)),
        ("anna",      "operator", Some("shop"),   None),
        ("app",       "app",      Some("shop"),   None),
        ("m",         "machine",  None,           None),
        ("kept:x",    "viewer",   None,           None),
        ("two\nlines", "viewer",  None,           None),
    ];
    for (name, role, projects, want) in rows {
        assert_eq!(order(name, role, projects).check().ok(), want, "{name} {role}");
    }
}

#[test]
fn a_departure_keeps_what_is_valid_and_known_by_its_certificate() {
    let entries = [
        seen("ci", Role::Deployer, Some("new"), 1),
        seen("bob", Role::Operator, Some("new"), 2),
        seen("dora", Role::Operator, Some("old"), 3),
        seen("erik", Role::Viewer, None, 4),
        seen("finn", Role::Operator, Some("new"), 400),
        issued(order("ci", "deployer", Some("shop")), ("new", "bob"), 1),
        issued(order("gone", "viewer", None), ("new", "bob"), 5),
        (format!("{}gone", proa_key::OUT_PREFIX), NOW.to_string()),
        (format!("{}nobody", proa_key::OUT_PREFIX), "1".into()),
    ];
    let all = inventory(&entries);
    let states = Vec::from_iter(all.rows.iter().map(|it| format!("{} {}", it.name, it.state.as_str())));
    assert_eq!(
        states.join(", "),
        "bob valid, ci valid, dora old-key, erik valid, finn expired, gone revoked, nobody revoked"
    );
    assert_eq!(
        (all.rows[1].seen, all.rows[1].describe().as_str()),
        (true, "ci (deployer of shop, issued by bob on 1972-09-26)")
    );
    let names = |rows: &[&Row]| Vec::from_iter(rows.iter().map(|it| it.name.clone())).join(" ");
    let bob = Departure::of(&all, &["bob".into()]);
    assert_eq!([names(&bob.issued), names(&bob.kept), names(&bob.lost)], ["ci", "ci", "erik"]);
    let knows = ["bob", "ci", "dora", "finn"].map(|name| Departure::of(&all, &[name.into()]).knows_key);
    assert_eq!(knows, [true, false, false, true]);
}

#[test]
fn an_expiry_is_reported_until_a_successor_is_in_use() {
    let old = seen("ci", Role::Deployer, Some("new"), 360);
    let unused = issued(order("ci", "deployer", Some("shop")), ("new", "anna"), 0);
    let count = |entries: &[(String, String)]| inventory(entries).expiring(NOW).len();
    assert_eq!(count(&[old.clone(), unused.clone()]), 1);
    assert_eq!(count(&[old, unused, seen("ci", Role::Deployer, Some("new"), 0)]), 0);
}

#[test]
fn only_operators_and_renewable_identities_renew() {
    let record = |role| IdentityRecord { name: "a".into(), role, issued_unix_s: 5, expires_unix_s: 15 };
    let issuance = |is_renewable| {
        let order = Order { is_renewable, ..order("a", "deployer", Some("shop")) };
        Some(Issuance { order, issued_unix_s: 5, key: "new".into(), issuer: Some("bob".into()) })
    };
    let renew = |role, issuance| {
        renewal(&record(role), issuance, String::new()).ok().map(|it| (it.0.lifetime_s, it.1))
    };
    assert_eq!(renew(Role::Operator, None), Some((10, None)));
    assert_eq!(renew(Role::Viewer, None), None);
    assert_eq!(renew(Role::Deployer, issuance(true)), Some((365 * DAY_S, Some("bob".into()))));
    assert_eq!(renew(Role::Deployer, issuance(false)), None);
}
