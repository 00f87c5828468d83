# One machine of the image on this host's kernel: DIR ROOT PROA WORDS. ROOT is the image's tree, and PROA
# takes the place of its binary. DIR/key is the cluster's key, if there is one. DIR/var, if it exists,
# becomes /var. All ends with this process.
dir=$1
for group in /sys/fs/cgroup/unified /sys/fs/cgroup; do
    if [ -e "$group/cgroup.subtree_control" ]; then
        group=$group/proa-test-$$
        mkdir "$group" && echo $$ >"$group/cgroup.procs"
        break
    fi
done
exec unshare --mount --pid --fork --kill-child=KILL --cgroup --uts --ipc sh -euc '
    dir=$1 tree=$2 proa=$3 words=$4 root=$1/root
    mount --make-rprivate /
    mkdir -p "$root" "$dir/written"
    mount -t tmpfs tmpfs "$dir/written"
    mkdir "$dir/written/files" "$dir/written/work"
    mount -t overlay overlay -o "lowerdir=$tree,upperdir=$dir/written/files,workdir=$dir/written/work" "$root"
    mount --bind "$proa" "$root/usr/bin/proa"
    [ ! -d "$dir/var" ] || mount --bind "$dir/var" "$root/var"
    mount -t tmpfs -o mode=755 tmpfs "$root/run"
    mount -t tmpfs -o mode=755 tmpfs "$root/dev"
    for device in null zero full random urandom tty; do
        touch "$root/dev/$device"
        mount --bind "/dev/$device" "$root/dev/$device"
    done
    mkdir "$root/dev/shm"
    ln -s /proc/self/fd "$root/dev/fd"
    mount -t proc proc "$root/proc"
    mount -t sysfs sysfs "$root/sys"
    mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
    # What /init does on a machine that starts.
    echo "$words" >"$dir/cmdline"
    mount --bind "$dir/cmdline" "$root/proc/cmdline"
    mkdir -p "$root/var/lib/proa" "$root/var/root"
    cp "$dir/machine-id" "$root/var/lib/proa/machine-id"
    cp "$dir/machine-id" "$root/etc/machine-id"
    [ ! -e "$dir/key" ] || install -m 600 "$dir/key" "$root/var/lib/proa/key"
    hostname "proa-$(head -c 8 "$dir/machine-id")"
    exec env -i container=other PATH=/usr/sbin:/usr/bin chroot "$root" /usr/lib/systemd/systemd --log-target=console
' inner "$@"
