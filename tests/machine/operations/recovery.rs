//! Keys, backups and quorum loss, with each command killed halfway.

use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::join_all;
use proa_etcd_api::etcdserverpb::PutRequest;
use proa_etcd_client::{Client, Timeouts};
use proa_machine_api::context::Contexts;
use proa_test_support::{operator::Operator, place::Enough};
use proa_transport::tls::Pass;

const INVOCATIONS: &str =
    "proactl exec -m $M1,$M2 systemctl show -p InvocationID 'shop-*' 'hello*' etcd fleetd | sort";

pub fn enable_authentication(operator: &Operator) {
    operator.wait_for("echo ready=$(fleetctl list-machines --fields=state | grep -c ^ready)", &["ready=3"]);
    operator.expect_error("proactl doctor", "[unauthenticated]");
    operator
        .run("proactl auth enable --key-file key.txt --dry-run; test ! -e key.txt; cp -r .config/proa open");
    let enable = "proactl auth enable --key-file key.txt --yes";
    operator.kill_at(enable, "has a temporary key");
    operator.kill_at(enable, "requires authentication");
    operator.run(enable);
    operator.wait_until_healthy(3);
    operator.expect_error("PROA_CONFIG_DIR=open fleetctl list-units", "client certificate required");
    assert!(!operator.run("fleetctl list-unit-files").contains("proa-auth"));
}

pub fn disable_authentication(operator: &Operator) {
    operator.run("proactl auth disable --yes");
    operator.wait_for("PROA_CONFIG_DIR=open etcdctl put /proa/probe 1", &["OK"]);
    operator.wait_for("proactl doctor", &["[unauthenticated]"]);
}

/// Eight concurrent writers for each endpoint, so that forwarded writes are in flight at all times.
fn write_on_open_connections(operator: &Operator, is_done: &AtomicBool) -> Vec<(bool, String)> {
    let contexts: Contexts =
        serde_json::from_str(&operator.attempt("proactl context list --json").1).unwrap();
    let context = &contexts.contexts["test"];
    let write = |url: String| async move {
        let identity = Pass::Person(context.identity.clone().unwrap().into());
        let client = Client::with_tls(&[url], Timeouts::default(), identity.into()).unwrap();
        let mut results = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            let puts =
                [(); 8].map(|()| client.put(PutRequest { key: "load".into(), ..PutRequest::default() }));
            results
                .extend(join_all(puts).await.into_iter().map(|it| (it.is_ok(), format!("{:?}", it.err()))));
        }
        results
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(join_all(context.store_urls().into_iter().map(write))).concat()
}

/// Rotates the key while clients write, and replaces `key.txt`.
pub fn rotate_key_under_load(operator: &Operator, kill_at: &[&str]) {
    operator.run("proactl key rotate --key-file new.txt --dry-run; test ! -e new.txt");
    let (before, is_done) = (operator.run(INVOCATIONS), AtomicBool::new(false));
    let write = || {
        let writes = (0..).take_while(|_| !is_done.load(Ordering::Relaxed));
        writes.map(|number| operator.attempt(&format!("etcdctl put load {number}"))).collect::<Vec<_>>()
    };
    let results = std::thread::scope(|scope| {
        let (writers, stop) = (
            [scope.spawn(write), scope.spawn(|| write_on_open_connections(operator, &is_done))],
            Enough(&is_done),
        );
        let rotate = "proactl key rotate --key-file new.txt --yes";
        kill_at.iter().for_each(|marker| operator.kill_at(rotate, marker));
        operator.expect(rotate, "refuse the old key");
        drop(stop);
        writers.map(|writer| writer.join().unwrap()).concat()
    });
    let failed: Vec<_> = results.iter().filter(|(succeeded, _)| !succeeded).collect();
    println!("{} of {} writes failed during the rotation", failed.len(), results.len());
    assert!(failed.is_empty() && results.len() > 2, "{:?}", failed.first());
    assert_eq!(operator.run(INVOCATIONS), before);
    // This identity trusts both CAs, so the refusal is the machines'.
    for (client, error) in [
        ("proactl status", "cannot reach"),
        ("etcdctl get load", "unavailable"),
        ("fleetctl list-units", "fleetd at"),
    ] {
        operator.run(client);
        operator.expect_error(&format!("PROA_IDENTITY=.config/proa/test.identity.previous {client}"), error);
    }
    operator.run("mv key.txt old.txt; mv new.txt key.txt");
    operator.expect_error("proactl key rotate --key-file old.txt --yes", "contains a retired key");
    operator.expect_error("proactl context add test --key-file old.txt", "refuses the new identity");
}

pub fn restore_in_place(operator: &Operator) {
    operator.run("etcdctl put marker before; proactl backup create | awk 'END{print $NF}' >name; etcdctl put marker after");
    operator.run(
        "PROA_KEY_FILE=key.txt proa-key issue --name gone --role operator >gone.key; proa-key revoke gone",
    );
    operator.run("etcdctl snapshot save damaged.db; printf x | dd of=damaged.db bs=1 seek=9000 conv=notrunc status=none");
    operator.expect_error("proactl restore --dry-run damaged.db", "damaged, truncated or not a snapshot");
    operator.expect("proactl restore --dry-run $(cat name); etcdctl get marker", "marker\nafter");
    operator.expect("proactl restore --dry-run $(cat name)", "Cluster: test (");
    operator.run("proactl exec -m $M2 systemctl mask --now locksmithd");
    operator.kill_at("proactl restore --yes $(cat name)", "The old store is stopped");
    operator.expect_error("proactl doctor", "[unfinished-recovery]");
    operator.expect("proactl restore --yes $(cat name); etcdctl get marker", "marker\nbefore");
    operator.run("proactl exec --all sh -c 'ls /var/lib/etcd/before-*/identity'");
    operator.wait_for("proactl --identity gone.key status", &["was revoked"]);
    operator.wait_for("echo voters=$(etcdctl member list | grep -c ', started.*false')", &["voters=3"]);
    operator.wait_until_healthy(3);
}

/// `lose` powers off all machines but the first.
pub fn recover_quorum(operator: &Operator, lose: impl FnOnce()) {
    operator.expect_error("proactl store recover --yes", "has a quorum");
    operator.run("etcdctl put marker survives; proactl exec -m $M1 etcdctl get marker");
    lose();
    operator.wait_for("proactl doctor", &["[no-quorum]"]);
    operator
        .expect("proactl exec -m $M1 systemctl stop fleetd; proactl logs -m $M1 -u fleetd", "shutting down");
    operator.kill_at("proactl store recover --yes", "The old store is stopped");
    operator.expect("proactl store recover --yes; etcdctl get marker", "marker\nsurvives");
    operator.expect(
        "proactl exec -m $M1 sh -c '! systemctl cat etcd | grep FORCE'; etcdctl put marker again",
        "OK",
    );
}
