#!/usr/bin/env bash
# Makes the root file system's tree: rootfs.sh BINARY KERNEL KEYS DIR
#
# Debian trixie packages are unpacked, never installed, and only what files.txt
# lists is copied, with the libraries it needs. overlay/ and units/ come on top,
# then the binary and its links, the kernel that the binary starts in place of
# another (KERNEL is its folder), and the public keys of those whose updates it
# takes. No root rights are needed: owners are set when the tree is packed. It
# gets its version then, too.
set -euo pipefail
binary=$(realpath "$1")
kernel=$(realpath "$2")
keys=$(realpath "$3")
tree=$4
cd "$(dirname "$0")/.."

fail() { echo "rootfs: $*" >&2; exit 1; }
list() { grep -v -e '^#' -e '^$' "$1"; }

# Copies one path of the packages and, when it is a link, what it points to.
copy() {
    local path=$1 target
    [ -e "$tree/$path" ] || [ -L "$tree/$path" ] && return 0
    mkdir -p "$tree/$(dirname "$path")"
    cp -dpR "$debian/$path" "$tree/$path"
    if [ -L "$debian/$path" ]; then
        target=$(readlink "$debian/$path")
        case $target in
        /*) copy "${target#/}" ;;
        *) copy "$(realpath -ms --relative-to="$debian" "$debian/$(dirname "$path")/$target")" ;;
        esac
    fi
}

copy_listed() {
    local pattern matches path
    while read -r pattern; do
        matches=$(cd "$debian" && compgen -G "$pattern") || fail "files.txt: $pattern matches nothing"
        while read -r path; do copy "$path"; done <<<"$matches"
    done < <(set -f; compgen -W "$(list buildroot/files.txt)")
}

# Moves the programs for which the overlay has a wrapper script of the same name.
move_wrapped() {
    mkdir -p "$tree/usr/libexec/proa"
    mv "$tree"/usr/{bin/hostname,bin/journalctl,bin/mount.nfs,lib/systemd/system-generators/systemd-fstab-generator} "$tree/usr/libexec/proa"
}

# Modes must not depend on the builder: only root unpacks setuid bits, and a checkout follows the umask.
set_modes() {
    chmod -R u=rwX,go=rX,a-s "$tree"
    chmod 700 "$tree/root"
    chmod u+s "$tree"/usr/bin/{mount,sudo,umount}
}

# Copies the libraries that the programs need, and those that these need.
copy_libraries() {
    local todo file library found
    mapfile -t todo < <(cd "$tree" && find usr/bin usr/lib usr/libexec -type f \( -perm /111 -o -name '*.so*' \))
    while [ ${#todo[@]} -gt 0 ]; do
        file=${todo[0]}
        todo=("${todo[@]:1}")
        while read -r library; do
            found=
            for folder in usr/lib/x86_64-linux-gnu usr/lib/x86_64-linux-gnu/systemd usr/libexec/sudo; do
                [ -e "$debian/$folder/$library" ] && found=$folder/$library && break
            done
            [ -n "$found" ] || fail "$file needs $library, which no package has"
            [ -e "$tree/$found" ] && continue
            copy "$found"
            todo+=("$found")
        done < <(objdump -p "$tree/$file" 2>/dev/null | sed -n 's/^ *NEEDED *//p')
    done
    copy usr/lib64/ld-linux-x86-64.so.2
}

# The CAs that whoever dials with TLS trusts unless told otherwise: one file, as
# the package's maintainer script would make it.
gather_cas() {
    mkdir -p "$tree/etc/ssl/certs"
    cat "$debian"/usr/share/ca-certificates/mozilla/*.crt >"$tree/etc/ssl/certs/ca-certificates.crt"
    mkdir -p "$tree/usr/lib/ssl"
    cp -d "$debian"/usr/lib/ssl/{cert.pem,certs} "$tree/usr/lib/ssl"
}

# The folders that Debian's base-files would make.
lay_out() {
    local folder
    mkdir -p "$tree"/{boot,dev,etc/systemd/network,mnt,proc,run,sys,tmp,usr/bin,usr/lib,usr/lib64,var}
    for folder in bin lib lib64; do ln -s "usr/$folder" "$tree/$folder"; done
    ln -s bin "$tree/usr/sbin"
    ln -s usr/bin "$tree/sbin"
    mkdir -p "$tree"/etc/{modprobe.d,modules-load.d,ssh/sshd_config.d,sudoers.d,sysctl.d,systemd/system,udev/rules.d}
    # /init bind-mounts these from /var.
    mkdir "$tree"/{home,opt,root,srv}
    ln -s ../var/usrlocal "$tree/usr/local"
    ln -s /run/resolv.conf "$tree/etc/resolv.conf"
    ln -s /proc/self/mounts "$tree/etc/mtab"
    ln -s ../usr/lib/os-release "$tree/etc/os-release"
    # /init makes it, by proa.timezone=.
    ln -s ../run/localtime "$tree/etc/localtime"
    ln -s ../var/lib/proa/environment "$tree/etc/environment"
    # Where people on CoreOS had files for one kind of machine.
    mkdir -p "$tree/usr/share"
    ln -s ../../var/lib/proa/oem "$tree/usr/share/oem"
}

# systemd's own names first, then busybox for whatever nobody else provides.
link_tools() {
    local tool
    for tool in halt poweroff reboot shutdown; do ln -s systemctl "$tree/usr/bin/$tool"; done
    ln -s ../lib/systemd/systemd "$tree/usr/bin/init"
    # As on CoreOS. busybox's shell takes its own tools before the programs that are here.
    ln -s bash "$tree/usr/bin/sh"
    mkdir -p "$tree/usr/lib/proa"
    while read -r tool; do
        if [ -e "$tree/usr/bin/$tool" ]; then echo "alias $tool=/usr/bin/$tool"; else ln -s busybox "$tree/usr/bin/$tool"; fi
    done < <("$debian/usr/bin/busybox" --list) >"$tree/usr/lib/proa/aliases"
}

# Keeps Debian's own choice of what starts by itself, for the units that are here.
enable_units() {
    local system=$tree/usr/lib/systemd/system link unit target wants
    while read -r link; do
        unit=$(basename "$link")
        [ -e "$system/$unit" ] || continue
        mkdir -p "$system/$(dirname "$link")"
        ln -sf "../$unit" "$system/$link"
    done < <(cd "$debian/usr/lib/systemd/system" && find . -path '*.wants/*' -type l)
    for unit in buildroot/units/*; do
        unit=$(basename "$unit")
        for target in $(sed -n 's/^WantedBy=//p' "buildroot/units/$unit"); do
            wants=$system/$target.wants
            mkdir -p "$wants"
            ln -sf "../$unit" "$wants/$unit"
        done
    done
    # udev starts on demand; see src/boot/udev.rs.
    rm "$system"/{sockets,sysinit}.target.wants/systemd-udev*
    ln -s ../systemd-udevd-control.socket "$system/sockets.target.wants"
    ln -s ../systemd-journald@.socket "$system/sockets.target.wants/systemd-journald@services.socket"
    # Every start of a service would check and log their conditions again if sysinit.target wanted them.
    mv "$system"/sysinit.target.wants/systemd-{modules-load,sysctl}.service "$system/multi-user.target.wants"
    ln -sf ../remote-fs.target "$system/multi-user.target.wants"
    ln -sf multi-user.target "$system/default.target"
}

# A unit whose program is missing would fail at each boot, in nobody's sight.
check_units() {
    local unit program
    for unit in "$tree"/usr/lib/systemd/system/*.service; do
        while read -r program; do
            case $program in
            /*) [ -e "$tree$program" ] || [ -L "$tree$program" ] ;;
            *) [ -e "$tree/usr/bin/$program" ] ;;
            esac || fail "$(basename "$unit") starts $program, which is not in the image"
        done < <(sed -nE 's/^ExecStart=[-@:+!|]*([^ ]+).*/\1/p' "$unit")
    done
}

debian=$(buildroot/debian.sh)
rm -rf "$tree"
mkdir -p "$tree"
tree=$(realpath "$tree")
lay_out
copy_listed
copy_libraries
gather_cas
link_tools
move_wrapped
# Not through the links that stand there.
cp -r --remove-destination buildroot/overlay/. "$tree/"
cp buildroot/units/* "$tree/usr/lib/systemd/system/"
install -m 755 "$binary" "$tree/usr/bin/proa"
"$binary" --install-links "$tree"
enable_units
check_units
# src/boot/modules.rs explains this location.
cp -r "$kernel" "$tree/usr/lib/x86_64-linux-gnu/kernel"
ln -s x86_64-linux-gnu/kernel/modules "$tree/usr/lib/modules"
install -Dm 644 "$keys/keys.json" "$tree/usr/share/proa/keys.json"
install -Dm 644 "$keys/update-payload-key.pub.pem" "$tree/usr/share/update_engine/update-payload-key.pub.pem"
# The release's age. Debian dates a package's files by its changelog, so this depends only on the package list.
find "$debian/usr" -type f -printf '%Ts\n' | sort -n | tail -n 1 >"$tree/usr/share/proa/packages-date"
[ -z "${PROA_FEED:-}" ] || echo "$PROA_FEED" >"$tree/usr/share/proa/feed"
set_modes
