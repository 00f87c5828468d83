# Runs as a unit on a machine of the image; see protection.rs.
set -eu
trap 'echo "failed: line $LINENO: $BASH_COMMAND"' ERR
trap 'echo "exit status: $?"; sleep 1' EXIT
retry() { for _ in $(seq 60); do "$@" && return; sleep 1; done; false; }
lease() { etcdctl get --prefix /proa/fleet/machines/ -w json | grep -oE '"lease": ?-?[0-9]+'; }
mkdir -p /run/image/bin; cp /usr/bin/busybox /run/image/bin; ln -s busybox /run/image/bin/sh
tar -c -C /run/image . | docker import - busybox >/dev/null
rm -r /run/image
n=0 lease_before=$(lease)

echo "the daemons are sandboxed"
for daemon in etcd fleetd locksmithd update-engine; do
    retry systemctl -q is-active $daemon
    status=/proc/$(systemctl show -P MainPID $daemon)/status
    grep -q '^Seccomp:.2' "$status"
    # CAP_SYS_ADMIN is bit 21.
    (((16#$(awk '/^CapBnd/ { print $2 }' "$status") >> 21 & 1) == 0))
    [ "$(cat /sys/fs/cgroup/system.slice/$daemon.service/memory.min)" -gt 0 ]
done
[ "$(cat /sys/fs/cgroup/system.slice/memory.min)" -gt 0 ]

echo "a container reaches the store, and no other service on loopback"
busybox httpd -p 127.0.0.1:7777 -h /usr/lib
# Changing its routes is the simple way to send what a container could send from a raw socket.
docker run -d --name probe --cap-add NET_ADMIN --sysctl net.ipv4.conf.all.route_localnet=1 busybox busybox sleep 999 >/dev/null
in_probe() { nsenter -t "$probe" -n "$@"; }
probe=$(docker inspect -f '{{.State.Pid}}' probe)
in_probe sh -ec 'ip addr flush dev lo; ip route add 127.0.0.1 via 172.17.42.1'
in_probe curl -sf -m 20 -o /dev/null http://172.17.42.1:2379/version
if in_probe curl -sf -m 2 -o /dev/null http://127.0.0.1:7777/os-release; then false; fi
systemctl stop netd-firewall
nft flush chain inet proa protect-loopback
in_probe curl -sf -m 20 -o /dev/null http://127.0.0.1:7777/os-release
systemctl start netd-firewall
docker rm -f -t 0 probe >/dev/null

echo "a container that leaks memory is killed"
# Quickly up to the last 30 MB, then 2 MB a second: slowly enough to make a machine thrash.
quickly=$(awk '/^MemAvailable/ { print int($2 / 1000) - 30 }' /proc/meminfo)
status=0
docker run --name leak --network none busybox busybox awk -v quickly="$quickly" 'BEGIN {
    for (block = "x"; length(block) < 1000000;) block = block block
    for (i = 0;; i++) { kept[i] = block i; if (i > quickly) system("busybox usleep 500000") }
}' || status=$?
[ $status = 137 ]
dmesg | grep 'Out of memory: Killed process .*busybox'
[ "$(lease)" = "$lease_before" ]

echo "a build that leaks memory is killed at its own limit, and the container beside it is not"
docker run -d --name bystander --network none busybox busybox sleep 999 >/dev/null
kills=$(dmesg | grep -c 'Out of memory: Killed')
mkdir /run/leak; echo 'services: {leak: {build: {context: ., network: none}}}' >/run/leak/compose.yaml
printf 'FROM busybox\nRUN busybox tail /dev/zero' >/run/leak/Dockerfile
if fleetctl -f /run/leak/compose.yaml build 2>/run/leak.log; then false; fi
cat /run/leak.log
grep -q 'out of memory: the limit is' /run/leak.log
[ "$(dmesg | grep -c 'Out of memory: Killed')" = "$kills" ]
[ "$(docker inspect -f '{{.State.Running}}' bystander)" = true ]
docker rm -f -t 0 bystander >/dev/null
[ "$(lease)" = "$lease_before" ]

echo "a container that fills the disk leaves space for the store and for cleanup"
docker run --name fill --network none -v data:/data busybox busybox sh -c '
    for size in 256M 16M 1M 4K; do while n=$((n + 1)); busybox fallocate -l $size /data/$n; do :; done; done
    ! busybox dd if=/dev/zero of=/in-the-root-file-system bs=1M count=8' 2>/dev/null
retry sh -c 'fleetctl list-machines 2>&1 | grep "degraded.*/var is full"'
etcdctl put written 'on a full disk'
echo "cleanup works even if root has taken the reserve"
for size in 16M 1M 4K; do while n=$((n + 1)); fallocate -l $size /var/tmp/reserve$n 2>/dev/null; do :; done; done
docker rm fill
docker volume rm data
rm /var/tmp/reserve*
retry etcdctl put written again
[ "$(lease)" = "$lease_before" ]
[ "$(systemctl show -P NRestarts fleetd locksmithd update-engine | xargs)" = "0 0 0" ]
