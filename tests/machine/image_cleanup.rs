//! Automatic cleanup of container storage, with the image's podman and a real registry.

use std::fs;
use std::path::Path;
use std::process::Command;

use proa_test_support::etcd::proa;
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image, image_dir};
use proa_test_support::stand_in::{Registry, Wanted};

/// Enters the image's tree with a small `/var`: DIR TREE PROA SCRIPT.
const ENTER: &str = r#"
root=$1/root
mkdir "$root" "$1/layer"
mount -t tmpfs tmpfs "$1/layer"
mkdir "$1/layer/upper" "$1/layer/work"
mount -t overlay overlay -o "lowerdir=$2,upperdir=$1/layer/upper,workdir=$1/layer/work" "$root"
for dir in var run tmp; do mount -t tmpfs -o size=200m tmpfs "$root/$dir"; done
mount -t proc proc "$root/proc"
mount --rbind /sys "$root/sys"
mount --rbind /dev "$root/dev"
mount -t tmpfs tmpfs "$root/dev/shm"
mount --bind "$3" "$root/usr/bin/proa"
mkdir -p "$root/var/tmp" "$root/var/root" "$root/var/lib/proa/docker"
exec chroot "$root" env -i PATH=/usr/bin PODMAN_IGNORE_CGROUPSV1_WARNING=1 bash -euxc "$4"
"#;

/// Shell functions of the scenarios.
const PRELUDE: &str = r#"
markers=/var/lib/containers/bringing
import() { mkdir /tmp/$1; echo "content of $1" >/tmp/$1/$1; tar -C /tmp/$1 -c . | docker import - "${2:-$1}"; }
lacks() { ! podman image exists "$1"; }
mkdir -p /run/proa
printf '[[registry]]\nlocation = "%s"\ninsecure = true\n' $registry >/run/proa/registries.conf
"#;

/// Runs a scenario in the image's tree; `$registry` serves every image name.
fn check(scenario: &str) {
    if !has_image() || !as_root_in_namespaces() {
        return;
    }
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
    let dir = tempfile::tempdir().unwrap();
    let tree = fs::canonicalize(image_dir().join("root")).unwrap();
    let registry = Registry::start(dir.path(), &tree.join("usr/bin/busybox"), &Wanted::default());
    let script = format!("registry=127.0.0.1:{}\n{PRELUDE}{scenario}", registry.port);
    let mut command = Command::new("timeout");
    command.args(["240", "unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec", ENTER, "sh"]);
    let proa = fs::canonicalize(proa()).unwrap();
    let output = command.args::<_, &Path>([dir.path(), &tree, &proa]).arg(script).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn a_killed_import_leaves_no_marker_after_the_next_one() {
    check(
        r#"
        mkfifo /tmp/slow
        setsid docker import /tmp/slow never & import=$!
        until [ -n "$(ls $markers | grep -v new)" ]; do sleep 0.1; done
        import first
        [ "$(ls $markers | wc -l)" = 1 ]
        kill -- -$import; wait $import || [ $? = 143 ]
        import second
        [ -z "$(ls $markers)" ]
        docker image inspect first second
        "#,
    );
}

#[test]
fn recovery_removes_only_damaged_images_without_containers() {
    check(
        r#"
        for name in intact damaged used; do import $name; done
        docker tag damaged damaged:second
        docker create --net=none --name data used /used
        docker create --net=none --name other intact /intact
        import unused
        # The marker lists no layers, so all images are newer. Two lost their data.
        touch $markers/4242
        truncate -s 0 /var/lib/containers/storage/overlay/*/diff/{damaged,used}
        import later
        lacks damaged; lacks damaged:second
        docker image inspect intact unused used later
        docker container inspect data other
        [ -z "$(ls $markers)" ]
        "#,
    );
}

#[test]
fn a_full_disk_prunes_only_images_that_can_be_pulled_again() {
    check(
        r#"
        docker pull $registry/pulled
        import built
        import loaded $registry/loaded:latest
        import unreachable 127.0.0.1:1/unreachable:latest
        head -c 180m /dev/zero >/var/fill
        import next
        lacks $registry/pulled
        docker image inspect built $registry/loaded 127.0.0.1:1/unreachable next
        "#,
    );
}

#[test]
fn a_unit_replaces_only_its_own_temporary_container() {
    check(
        r#"
        import base
        # The wrapper reads its unit from the control group.
        in_unit() {
            echo 0::/system.slice/web.service/main >/tmp/cgroup
            unshare -m sh -c 'mount --bind /tmp/cgroup /proc/$$/cgroup && exec "$@"' sh "$@"
        }
        in_unit docker create --net=none --rm --name web base /base
        in_unit docker create --net=none --rm --name web base /base
        docker rm web
        mine=$(docker create --net=none --name web base /base)
        if in_unit docker create --net=none --rm --name web base /base; then exit 1; fi
        docker container inspect $mine
        "#,
    );
}
