//! Every page of the dashboard in each kind of outage. With `PROA_SCREENSHOTS=DIR`, the test saves pictures there.

use std::time::Instant;

use base64::prelude::*;
use proa_test_support::{browser::Browser, etcd::wait_for, operator::Operator, process::Process};
use serde_json::json;

use crate::backups::BASE;
use crate::site::Site;

const PAGES: &str = "overview machines services units deploys updates store doctor audit project/shop service/shop-web unit/shop-web@1.service";
/// The statements that need all of the cluster.
pub const ALL_WELL: &[&str] = &["all healthy", "no problems", "No problems found"];
/// Those that need the store.
const OF_STORE: &[&str] = &[
    "all ready",
    "\nquorum",
    "No services",
    "Nothing is running",
    "Nothing has been deployed",
    "No releases",
    "No volumes",
    "not deployed",
    "No release has been",
    "· live",
];

/// Starts the dashboard with these flags of `proactl`, and returns its URL.
fn serve(operator: &Operator, flags: &str) -> (Process, String) {
    let server = operator.command(&format!("exec proactl {flags} dashboard >address")).spawn().unwrap();
    (Process(server), operator.wait_for("cat address", &["#token="]).replace("Dashboard: ", ""))
}

/// Opens the dashboard in a browser.
pub fn start(operator: &Operator) -> Option<(Browser, Process)> {
    let (browser, (server, url)) = (Browser::start(&operator.home)?, serve(operator, ""));
    browser.post("/url", &json!({"url": url}));
    browser.wait_for_text("Machines");
    Some((browser, server))
}

fn open(browser: &Browser, page: &str) {
    browser.evaluate(&format!("void (location.hash = {page:?})"));
}

fn text(browser: &Browser) -> String {
    browser.evaluate("document.querySelector('main').innerText").as_str().unwrap().to_owned()
}

/// Waits for a page's details, and checks that it fits a phone.
pub fn visit(browser: &Browser, state: &str, page: &str) -> String {
    open(browser, page);
    let text = wait_for(page, || {
        Some(text(browser)).filter(|it| {
            !it.contains("Log: unknown, because it has not")
                && !it.contains("s: unknown, because it has not")
                && !it.contains("log: unknown, because it has not")
        })
    });
    for width in [390, 1400] {
        browser.devtools(
            "Emulation.setDeviceMetricsOverride",
            &json!({"width": width, "height": 860, "deviceScaleFactor": 1, "mobile": false}),
        );
        let fits = "document.documentElement.scrollWidth <= innerWidth && document.getElementById('content').offsetTop < 220";
        assert_eq!(browser.evaluate(fits), true, "{state}: {page} at {width} px");
        if let Ok(directory) = std::env::var("PROA_SCREENSHOTS") {
            let image = BASE64_STANDARD
                .decode(browser.devtools("Page.captureScreenshot", &json!({}))["data"].as_str().unwrap());
            std::fs::write(
                format!("{directory}/{state}-{}-{width}.png", page.split('/').next().unwrap()),
                image.unwrap(),
            )
            .unwrap();
        }
    }
    text
}

/// Waits until the overview has noticed `cause`. Then no page may have one of the `claims`, or with `is_blind` any
/// good verdict.
pub fn check(browser: &Browser, state: &str, cause: impl FnOnce(), claims: &[&str], is_blind: bool) {
    open(browser, "overview");
    cause();
    let start = Instant::now();
    let good = || is_blind && browser.evaluate("document.querySelectorAll('.good').length") != 0;
    let is_true =
        |text: &str| claims.iter().all(|it| !text.replace(&format!("was: {it}"), "").contains(it)) && !good();
    wait_for(state, || is_true(&text(browser)).then_some(()));
    println!("{state}: the overview was true after {:.1?}", start.elapsed());
    for page in PAGES.split(' ') {
        let text = visit(browser, state, page);
        assert!(is_true(&text), "{state}: {page}:\n{text}");
    }
}

#[test]
fn no_page_claims_what_it_cannot_know() {
    let Some(Site { operator, place, machines, .. }) = &mut Site::start(3) else { return };
    let Some(browser) = &Browser::start(&operator.home) else { return };
    let web = "command: [sh, -c, '${RUN:-echo Needle; seq 250; httpd -f -h /www}'], x-proa: {routes: [{url: 'http://shop.test', port: 80}]}";
    let db =
        "command: [sh, -c, 'head -c 5242880 /dev/urandom >/data/a; sleep 9999'], volumes: ['data:/data']";
    operator.write(
        "compose.yaml",
        &format!(
            "name: shop\nservices: {{web: {{{BASE}, {web}}}, db: {{{BASE}, {db}}}}}\nvolumes: {{data: }}"
        ),
    );
    operator
        .run("fleetctl up; curl -sH Host:shop.test 10.99.0.1; ! RUN='echo out of luck; false' fleetctl up");
    operator.run("RUN='httpd -f -h /www' fleetctl up; proactl identity issue vera --role viewer >vera.key");
    let (server, url) = serve(operator, "--identity vera.key");
    let everything = [ALL_WELL, OF_STORE, &["No recent entries", "No lines"]].concat();

    check(
        browser,
        "no-token",
        || drop(browser.post("/url", &json!({"url": url.split('#').next()}))),
        &everything,
        true,
    );
    browser.wait_for_text("this tab has no token");
    browser.post("/url", &json!({"url": url}));
    browser.wait_for_text("all healthy");
    check(browser, "viewer", || {}, &["unknown, because", "permission denied"], false);
    open(browser, "project/shop");
    ["rolled-back", "anna", "5.0 MiB", "95% within"].into_iter().for_each(|it| browser.wait_for_text(it));
    browser.press("/needle");
    browser.wait_for_text("shop-web@1 | Needle");
    open(browser, "deploys");
    browser.wait_for_text("shop-web failed");
    browser.evaluate("[...document.links].find(it => it.textContent === 'Log').click()");
    browser.wait_for_text("out of luck");

    let idle = String::from_iter((3..=200).map(|it| format!("s{it}: {{{BASE}, scale: 0}}, ")));
    operator.write("many.yaml", &format!("name: many\nservices: {{{idle}}}"));
    check(
        browser,
        "200-services",
        || drop(operator.run("fleetctl up -f many.yaml")),
        &["No services"],
        false,
    );
    assert!(visit(browser, "200-services", "services").contains("1–50 of 200"));

    check(browser, "machine-down", || machines[2].power_cut(), ALL_WELL, false);
    assert!(visit(browser, "machine-down", "audit").contains("Missing: the audit log of proa-00000003"));
    check(browser, "no-quorum", || machines[1].power_cut(), &[ALL_WELL, OF_STORE].concat(), false);
    check(browser, "all-down", || machines[0].power_cut(), &[&everything[..], &["1 of 3"]].concat(), true);
    machines.iter_mut().for_each(|it| it.boot(&place.network));
    open(browser, "overview");
    browser.wait_for_text("all healthy");
    check(browser, "no-process", || drop(server), &everything, true);
}
