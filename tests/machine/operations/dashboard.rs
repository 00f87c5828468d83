//! The dashboard in headless Chromium. With `PROA_SCREENSHOTS=DIR`, the test saves the manual's pictures there.

use std::fmt::Write;
use std::fs;
use std::time::Instant;

use base64::prelude::*;
use proa_test_support::{browser::Browser, etcd::wait_for, namespaces::run, operator::Operator};
use serde_json::json;

use super::deploy;
use crate::site::Site;

const MARKUP: &str = "<img src=x onerror=alert(1)>";
const TAB: &str = "\u{e004}";
const ENTER: &str = "\u{e007}";
const ESCAPE: &str = "\u{e00c}";

#[test]
fn the_page_is_live_private_and_shows_markup_as_text() {
    let Some(Site { operator, place, .. }) = &Site::authenticated() else { return };
    for number in 1..=3 {
        run(&format!(
            "mount -o remount,size={}m '{}'",
            600 + 200 * number,
            place.path(&format!("machine{number}/disk")).display()
        ));
    }
    let Some(browser) = &Browser::start(&operator.home) else { return };
    operator.run("PROA_KEY_FILE=key.txt proa-key issue --name vera --role viewer >vera.key");
    operator.run(
        "proactl context add production --endpoints 10.99.0.1 --identity vera.key; proactl context use test",
    );
    let _server = place
        .spawn(&mut operator.command("exec proactl --context production dashboard >address"), "dashboard");
    let url = operator.wait_for("cat address", &["#token="]).replace("Dashboard: ", "");
    others_read_nothing(operator, &url);
    browser.post("/url", &json!({"url": url}));
    deploy(operator);
    operator.run("proactl backup create; proactl update follow off --yes");
    browser.wait_for_text("all ready");
    screenshots(operator, browser);
    moved_unit_appears(operator, browser);
    markup_stays_text(operator, browser);
    for (key, text) in [
        ("5", "Ready replicas"),
        ("6", "No release has been published"),
        ("6", "It is turned off."),
        ("7", "leader"),
        ("8", "Findings"),
    ] {
        browser.press(key);
        browser.wait_for_text(text);
    }
    thousand_machines(operator, browser);
    let foreign =
        "performance.getEntriesByType('resource').filter(it => !it.name.startsWith(location.origin))";
    assert_eq!(browser.evaluate(foreign), json!([]));
    assert_eq!(browser.post("/se/log", &json!({"type": "browser"})), json!([]));
}

fn others_read_nothing(operator: &Operator, url: &str) {
    let (base, token) = url.split_once("#token=").unwrap();
    let authorized = format!("-H 'Authorization: Bearer {token}'");
    for (flags, status) in [
        ("", "401"),
        ("-H 'Authorization: Bearer guess'", "401"),
        (&format!("{authorized} -H 'Host: rebound.test'"), "403"),
        ("-X OPTIONS -H 'Origin: http://other.test'", "405"),
        (&authorized, "200"),
    ] {
        let head = operator.attempt(&format!("curl -so /dev/null -D - {flags} {base}api/state/999")).1;
        assert!(
            head.starts_with(&format!("HTTP/1.1 {status}")) && !head.contains("access-control-allow"),
            "{flags}: {head}"
        );
    }
}

fn screenshots(operator: &Operator, browser: &Browser) {
    let directory = std::env::var("PROA_SCREENSHOTS").ok();
    if directory.is_some() {
        // The charts need some history.
        for seconds in [60, 110] {
            operator.run("fleetctl scale shop-web=6; fleetctl scale shop-web=3");
            browser.wait_for_text(&format!("last {seconds} s"));
        }
    }
    browser.devtools(
        "Emulation.setDeviceMetricsOverride",
        &json!({"width": 1320, "height": 860, "deviceScaleFactor": 1.5, "mobile": false}),
    );
    let colors = ["dark", "light"].map(|scheme| {
        browser.devtools(
            "Emulation.setEmulatedMedia",
            &json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]}),
        );
        if let Some(directory) = &directory {
            let image = BASE64_STANDARD
                .decode(browser.devtools("Page.captureScreenshot", &json!({}))["data"].as_str().unwrap());
            fs::write(format!("{directory}/dashboard-{scheme}.png"), image.unwrap()).unwrap();
        }
        browser.evaluate("getComputedStyle(document.body).backgroundColor")
    });
    assert_ne!(colors[0], colors[1]);
}

fn moved_unit_appears(operator: &Operator, browser: &Browser) {
    browser.press("4");
    for number in 1..=3 {
        let id = format!("{number:08x}0123456789abcdef01234567");
        operator.write(
            "mover.service",
            &format!("[Service]\nExecStart=/bin/sleep 1000\n[X-Fleet]\nMachineID={id}\n"),
        );
        let start = Instant::now();
        operator.run("fleetctl start --replace --no-block mover.service");
        browser.wait_for_text(&format!("mover.service\tactive\tproa-{id:.8}"));
        println!("the unit was on the page {:?} after the command that moved it", start.elapsed());
    }
}

fn markup_stays_text(operator: &Operator, browser: &Browser) {
    let check = || {
        browser.wait_for_text(MARKUP);
        assert_eq!(browser.evaluate("document.querySelectorAll('main img').length"), 0);
    };
    browser.press(&format!("/shop-web{TAB}{ENTER}"));
    check();
    operator.run(&format!("PROA_KEY_FILE=key.txt proa-key issue --name '{MARKUP}' --role operator >odd.key; proactl --identity odd.key exec -m $M3 true"));
    browser.press("9");
    browser.wait_for_text("Recent entries");
    check();
    let record = json!({"id": format!("{:032x}", 4), "name": MARKUP, "address": "127.0.0.1", "port": 9, "metadata": {"a": MARKUP}});
    operator.run(&format!("etcdctl put /proa/machines/{:032x} '{record}'", 4));
    browser.press("2");
    browser.wait_for_text("unreachable");
    check();
}

/// The store gets the records of 1,000 machines. Only three exist, so the page gets copies of their charts.
fn thousand_machines(operator: &Operator, browser: &Browser) {
    browser.evaluate(
        "void (json => Response.prototype.json = async function () {
            const state = await json.call(this), all = state.machines?.value, status = all?.find(it => it.status).status;
            for (const it of all ?? []) it.status ??= {...status, history: Array(90).fill(status.history[0])};
            return state;
        })(Response.prototype.json)",
    );
    for batch in (5..=1000).collect::<Vec<_>>().chunks(100) {
        let mut transaction = "\n".to_owned();
        for number in batch {
            let record = json!({"id": format!("{number:032x}"), "name": format!("node-{number}"), "address": "127.0.0.1", "port": 9});
            writeln!(transaction, "put /proa/machines/{number:032x} {:?}", record.to_string()).unwrap();
        }
        operator.write("transaction", &(transaction + "\n\n"));
        assert!(operator.attempt("etcdctl txn <transaction").0);
    }
    browser.press("2");
    browser.wait_for_text("1–50 of 1000");
    assert!(browser.evaluate("document.querySelectorAll('*').length").as_u64() < Some(3000));
    let frame = "new Promise(done => { const start = performance.now(); document.querySelector('[data-table] + button').click();
                 requestAnimationFrame(() => setTimeout(() => done(Math.round(performance.now() - start)))); })";
    println!(
        "milliseconds from a click to its frame, with 1,000 machines: {}",
        json!([(); 5].map(|()| browser.evaluate(frame)))
    );
    browser.wait_for_text("251–300 of 1000");
    browser.press(&format!("/node-777{ESCAPE}"));
    wait_for("the filter", || {
        (browser.evaluate("document.querySelectorAll('tbody tr').length") == 1).then_some(())
    });
}
