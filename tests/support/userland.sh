# Boots one machine of the image on this host's kernel: DIR TREE PROA CGROUP GATEWAY. Runs as PID 1 of new
# mount, PID, UTS and IPC namespaces. TREE is the image's tree, and PROA replaces its binary.
# DIR/disk holds what survives a reboot. Optional: DIR/key is the cluster key, DIR/var becomes /var,
# DIR/files is copied over the root, and DIR/proa replaces PROA.
dir=$1 tree=$2 proa=$3 cgroup=$4 gateway=$5
[ ! -e "$dir/proa" ] || proa=$(realpath "$dir/proa")
PATH=$PATH:/usr/sbin:/sbin
# The parent stays outside: controllers cannot be enabled in a cgroup that contains a process.
echo 0 >"$cgroup/cgroup.procs"
ip route replace default via "$gateway"

mount --make-rprivate /
mkdir -p "$dir/root" "$dir/disk/upper" "$dir/disk/work" "$dir/disk/var"
# In the image, root owns all files. sudo and systemd-tmpfiles check that.
if [ ! -O "$tree" ]; then
    [ -d "$dir/disk/tree" ] || cp -dR --preserve=mode,timestamps "$tree" "$dir/disk/tree"
    tree=$dir/disk/tree
fi
mount -t overlay overlay -o "lowerdir=$tree,upperdir=$dir/disk/upper,workdir=$dir/disk/work" "$dir/root"
cd "$dir/root"
if [ -d "$dir/var" ]; then mount --bind "$dir/var" var; else mount --bind "$dir/disk/var" var; fi
mount -t tmpfs tmpfs tmp
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/shm dev/pts dev/net
for device in null zero full random urandom tty net/tun; do
    [ ! -e "/dev/$device" ] || cp -a "/dev/$device" "dev/$device"
done
ln -s /proc/self/fd dev/fd
ln -s pts/ptmx dev/ptmx
mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
# No machine may detect the host's platform.
[ ! -d sys/class/dmi ] || mount -t tmpfs -o ro tmpfs sys/class/dmi
# Only the network's sysctls belong to the machine. The others are the host's.
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys

# What /init does on a real machine.
mkdir run/proa
cp "$dir/cmdline" run/proa/loader-cmdline
{ [ ! -e boot/cmdline.txt ] || tr '\n' ' ' <boot/cmdline.txt; cat "$dir/cmdline"; } >run/proa/cmdline
mount --bind run/proa/cmdline proc/cmdline
mkdir -p var/lib/proa run/proa/bound run/systemd/system
mount --make-shared var
for name in home opt root srv; do
    mkdir -p "var/$name"
    [ -L "$name" ] || { mount --bind "var/$name" "$name"; touch "run/proa/bound/$name"; }
done
if [ ! -e var/lib/proa/machine-id ] && [ ! -e "$dir/proa" ]; then
    mkdir -p var/lib/proa/safe-defaults
    touch var/lib/proa/safe-defaults/authentication var/lib/proa/safe-defaults/peer-ports
fi
cp "$dir/machine-id" var/lib/proa/machine-id
cp "$dir/machine-id" etc/machine-id
[ ! -e "$dir/key" ] || [ -e var/lib/proa/key ] || install -m 600 "$dir/key" var/lib/proa/key
hostname "proa-$(head -c 8 "$dir/machine-id")"
ln -s /usr/share/zoneinfo/UTC run/localtime
echo "nameserver $gateway" >run/resolv.conf
# There is no slot to roll back, and the clock is the host's.
for unit in boot-deadline.timer systemd-timesyncd.service; do ln -s /dev/null "run/systemd/system/$unit"; done
# The binary of an earlier release cannot run these units.
if [ -e "$dir/proa" ] && ! "$proa" netd --help | grep -q apply-firewall; then
    ln -s /dev/null run/systemd/system/netd-firewall.service
fi
if [ -e "$dir/proa" ] && ! "$proa" proad --help | grep -q worker; then
    ln -s /dev/null run/systemd/system/proad-worker.service
fi
[ ! -d "$dir/files" ] || cp -R "$dir/files/." .

# Substitutes for what the host's kernel may lack: dummy devices and cgroup v2 controllers.
if ip link add probe type dummy 2>/dev/null; then
    ip link del probe
else
    sed -i 's/type dummy$/type veth; ip link set veth0 name stay-peer; ip link set stay-peer up/' \
        usr/lib/proa/container-network
fi
if [ "$(tr ' ' '\n' <"$cgroup/cgroup.controllers" | grep -cxE 'cpu|memory|pids')" != 3 ]; then
    mkdir -p etc/containers/containers.conf.d
    printf '[containers]\npids_limit = 0\n[engine.runtimes]\ncrun = ["/usr/lib/proa/crun"]\n' \
        >etc/containers/containers.conf.d/no-controllers.conf
    cat >usr/lib/proa/crun <<'END'
#!/bin/sh
for argument; do
    config=$argument/config.json
    if [ "$previous" = --bundle ] && grep -qE '"(memory|cpu|pids)":' "$config"; then
        text=$(jq 'del(.linux.resources | .memory, .cpu, .pids)' "$config") && printf %s "$text" >"$config"
    fi
    previous=$argument
done
exec /usr/bin/crun "$@"
END
    chmod +x usr/lib/proa/crun
fi

mount --bind usr usr
mount -o remount,bind,ro usr
mount --bind -o ro "$proa" usr/bin/proa
# Not chroot: the container runtime calls pivot_root, and setns resets the root directory.
exec unshare --cgroup sh -euc '
    mount -t cgroup2 cgroup2 sys/fs/cgroup
    pivot_root . mnt
    cd /
    /usr/bin/umount --lazy /mnt
    /usr/bin/mount --make-rshared /
    exec /usr/bin/env -i container=other PATH=/usr/sbin:/usr/bin SYSTEMD_PROC_CMDLINE="$(/usr/bin/cat /proc/cmdline)" \
        /usr/lib/systemd/systemd --log-target=journal'
