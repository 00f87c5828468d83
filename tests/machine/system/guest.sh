# Runs the named step on the machine of qemu.rs.
set -Eeu
export SYSTEMD_PAGER= SYSTEMD_COLORS=0
trap 'echo "failed: line $LINENO: $BASH_COMMAND"; journalctl -b -n 40 -o cat' ERR
retry() { for _ in $(seq 120); do "$@" && return; sleep 1; done; false; }

defaults() {
    systemctl is-system-running --wait
    [ "$(sysctl -n kernel.pid_max)" = 4194304 ]
    [ "$(sysctl -n net.netfilter.nf_conntrack_max)" -ge 30000 ]
    modprobe -a overlay br_netfilter fs-xfs
    nft --check 'table inet own { chain limits { ct count over 5 quota 5 mbytes; }; }'
    if modprobe no-such-driver; then false; fi
    ls /dev/net/tun /dev/loop-control /dev/btrfs-control /proc/sys/net/{bridge,netfilter/nf_conntrack_max}
    udevadm settle
    [ /dev/disk/by-label/STATE -ef /dev/vda9 ]
    ip -o link show enp0s3 | grep ' eth0:'
}

disks() {
    printf '%s\n' 'label: gpt' ,320M ,130M ,32M ,32M ,32M ,32M | sfdisk --quiet --lock /dev/disk/by-id/virtio-no1
    udevadm wait --settle /dev/vdb6
    mkfs.xfs -q -L xfs /dev/vdb1
    mkfs.btrfs -q -L btrfs /dev/vdb2
    mkfs.ext4 -q -O quota -L ext4 /dev/vdb3
    mkswap -L swap /dev/vdb4
    mdadm --create --run /dev/md/mirror --level=1 --bitmap=none --raid-devices=2 /dev/vdb[56]
    mkfs.ext4 -q -L mirror /dev/md/mirror
    printf '[Mount]\nWhat=/dev/disk/by-label/xfs\nWhere=/srv/xfs\n[Install]\nWantedBy=local-fs.target\n' \
        >/etc/systemd/system/srv-xfs.mount
    systemctl enable --now srv-xfs.mount
    echo kept | tee /srv/xfs/file /home/core/file
}

nfs() {
    mount -t nfs -o vers=3,proto=tcp 10.0.2.2:/export /mnt
    systemctl is-active rpc-statd
    echo v3 >>/mnt/log
    umount /mnt
    tar -c -C /usr bin/busybox | docker import - bb
    docker volume create -o type=nfs -o o=addr=10.0.2.2,nfsvers=4 -o device=:/export shared
    docker run --rm --network none -v shared:/data bb /bin/busybox sh -c 'echo docker >>/data/log'
    cat >/tmp/compose.yaml <<END
name: app
services:
  writer:
    image: localhost/bb
    pull_policy: never
    network_mode: none
    init: true
    command: /bin/busybox sh -c 'echo compose >>/data/log; sleep 999'
    volumes: [shared:/data]
volumes:
  shared:
    driver_opts: {type: nfs4, o: "addr=10.0.2.2,rw", device: ":/export"}
END
    fleetctl up /tmp/compose.yaml
    fleetctl down --volumes app
}

configure() {
    cat >/etc/fstab <<END
LABEL=ext4 /opt ext4 defaults 0 2
LABEL=btrfs /home/core/btrfs btrfs defaults 0 2
LABEL=mirror /mirror ext4 defaults 0 2
LABEL=swap none swap defaults
LABEL=missing /missing ext4 x-systemd.device-timeout=1
10.0.2.2:/export /srv/nfs nfs defaults
END
    mount -o remount,rw /boot
    echo nf_conntrack.hashsize=4096 transparent_hugepage=never >>/boot/cmdline.txt
    echo vm.max_map_count=262144 >/etc/sysctl.d/90-own.conf
    printf '[Match]\nName=enp0s3\n[Network]\nDHCP=yes\nAddress=10.7.0.1/24\n' >/etc/systemd/network/00-own.network
    printf '[Match]\nMACAddress=52:54:00:00:00:02\n[Link]\nName=storage\n' >/etc/systemd/network/10-own.link
    openssl req -config /dev/null -x509 -newkey ed25519 -nodes -subj /CN=own -keyout /tmp/key -out /etc/ssl/certs/own.pem
    # The accounts of an earlier release.
    sed -i /^sshd:/d /etc/passwd
    mkdir /root/.ssh
    ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
    cp /root/.ssh/{id_ed25519.pub,authorized_keys}
}

after_reboot() {
    systemctl is-system-running --wait
    [ "$(cat /srv/xfs/file /var/home/core/file | xargs)" = "kept kept" ]
    for pair in /opt:ext4 /home/core/btrfs:btrfs /mirror:mirror; do
        [ "$(findmnt -no LABEL "${pair%:*}")" = "${pair#*:}" ]
    done
    systemctl is-active 'systemd-fsck@dev-disk-by\x2dlabel-ext4.service'
    [ "$(cat /sys/fs/ext4/vda9/errors_count)" = 0 ]
    grep vdb4 /proc/swaps
    echo fstab >>/srv/nfs/log
    [ "$(sysctl -n vm.max_map_count)" = 262144 ]
    [ "$(sysctl -n net.netfilter.nf_conntrack_buckets)" = 4096 ]
    ip address show eth0 | grep 10.7.0.1
    ip link show storage
    openssl verify /etc/ssl/certs/own.pem
    [ ! -e /var/lib/proa/top/files/etc/ssl/certs/ca-certificates.crt ]
    retry ssh -n -o StrictHostKeyChecking=accept-new 127.0.0.1 true
}

"$1"
