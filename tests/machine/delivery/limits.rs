//! Builds that would harm a machine. `protection.sh` has the one that leaks memory, which needs cgroup v2 controllers.

use proa_test_support::traffic;
use proa_test_support::userland::Cluster;

use crate::backups::BASE;
use crate::services::expect;

#[test]
fn builds_that_loop_or_fill_the_disk_harm_no_service() {
    let Some(cluster) = Cluster::start(1, "proad.build-timeout=45s") else { return };
    let machine = &cluster.machines[0];
    machine.import_busybox("bb");
    machine.ask("mount -o remount,size=900m /var");
    let writer = "httpd -h /www; while head -c 1000000 /dev/zero >/data/file; do usleep 20000; done; touch /tmp/full; sleep 9999";
    let file = format!(
        "name: shop\nservices:\n  db: {{{BASE}, command: [sh, -c, '{writer}'], ports: ['8080:80'], volumes: ['data:/data']}}\nvolumes: {{data: }}"
    );
    machine.write("/root/shop.yaml", file);
    machine.write("/root/bad/compose.yaml", "services: {bad: {build: .}}");
    machine.ask("fleetctl up /root/shop.yaml");
    let used_mib = || machine.ask("df -m /var | awk 'NR == 2 { print $3 }'").trim().parse::<u64>().unwrap();
    let before = used_mib();
    traffic::without_failures("bad builds", &["10.99.0.1:8080"], || {
        for (step, want) in [
            ("while :; do :; done", "timed out after 45 s"),
            ("for n in $(seq 999); do head -c 50000000 /dev/zero >/$n; done", "the disk is too full"),
            ("fallocate -l 899M /large", "the build failed"),
        ] {
            machine.write("/root/bad/Dockerfile", format!("FROM bb\nRUN {step}"));
            expect(machine, "cd /root/bad; fleetctl up", 1, &[want, "nothing was changed"]);
        }
    });
    machine.write("/root/bad/Dockerfile", "FROM bb\nRUN sleep 4321");
    machine.ask("cd /root/bad; fleetctl up >/dev/null 2>&1 & until pgrep -fx 'sleep 4321'; do sleep 0.2; done; kill -9 $!");
    machine.wait_for("! systemctl -q is-active proa-build && ! pgrep -fx 'sleep 4321' && [ $(docker ps -aq --external | wc -l) = 1 ]");
    // The worker's death ends the build, and leaves the rest of the API alone.
    let kill = "until pgrep -fx 'sleep 4321'; do sleep 0.2; done; systemctl kill --kill-whom=main --signal=KILL proad-worker";
    let proad = machine.ask("systemctl show -P MainPID proad");
    expect(
        machine,
        &format!(
            "cd /root/bad; ({kill}; proactl exec --all echo alive) & fleetctl up; status=$?; wait; exit $status"
        ),
        1,
        &["alive", "nothing was changed"],
    );
    machine.wait_for("! systemctl -q is-active proa-build && ! pgrep -fx 'sleep 4321' && [ $(docker ps -aq --external | wc -l) = 1 ]");
    assert_eq!(
        machine.ask("proactl logs -n 1 -u proad-worker >/dev/null && systemctl show -P MainPID proad"),
        proad
    );
    assert!(used_mib() < before + 30, "{} MiB are used, and {before} were", used_mib());
    expect(machine, "fleetctl exec shop-db ls /tmp/full", 1, &["No such file"]);
    assert!(
        machine.ask("fleetctl list-services --no-legend | awk '{print $1, $2, $3, $4}'")
            == "shop-db 1/1 1 0\n"
    );

    machine.ask("cd /root/bad; mkdir videos logs; truncate -s 3G videos/a; truncate -s 200M logs/b; echo FROM bb >Dockerfile");
    expect(
        machine,
        "cd /root/bad; fleetctl build",
        1,
        &["more than 1 GiB", "videos (3.0GiB, 2 entries), logs (200"],
    );
    expect(
        machine,
        "cd /root/bad; printf 'videos\\nlogs' >.dockerignore; fleetctl build",
        0,
        &["bad-bad: built"],
    );
}
