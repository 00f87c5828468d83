# Runs inside a fresh Debian that has apt and nothing more.
set -eu

# says TEXT COMMAND...: the command fails, on one line that has this text.
says() {
    text=$1
    shift
    if answer=$("$@" 2>&1); then
        echo "$*: it did not fail" >&2
        exit 1
    fi
    case $answer in
    *"
"*) ;;
    *"$text"*) return ;;
    esac
    echo "$*: no «$text» in: $answer" >&2
    exit 1
}

# install NAME: a package of this name with what lies in /tmp/NAME.
install() {
    mkdir -p "/tmp/$1/DEBIAN"
    printf 'Package: %s\nVersion: 1\nArchitecture: all\nMaintainer: a test\nDescription: a test\n' "$1" >"/tmp/$1/DEBIAN/control"
    dpkg-deb --build "/tmp/$1" >/dev/null
    dpkg --install "/tmp/$1.deb"
}

# This computer's user, who has no rights and no files.
user() { setpriv --reuid=65534 --regid=65534 --clear-groups env HOME=/tmp "$@"; }

apt-get install --simulate /root/proa.deb | grep '^Inst qemu-system-x86 ' >/dev/null
install qemu-system-x86
dpkg --install /root/proa.deb

cd "$(mktemp -d)"
for name in $(ls /usr/lib/proa/bin); do
    [ "$name" = proa-qemu ] || [ -x "/usr/bin/$name" ]
done
user etcdctl version
user fleetctl version
user proa-release --help >/dev/null
user proa cluster --help | grep '^Usage: proa cluster ' >/dev/null
# Nothing starts by itself.
[ -z "$(find /etc/systemd -name 'proa-*')" ]

says 'apt install qemu-system-x86' user proa cluster
says 'proa: --machines 12: expected 1 to 9' user proa cluster --machines 12
says 'proa: no Compose file or unit file at my.service' user proa cluster --unit my.service
says 'vmlinuz is missing' user proa cluster --image /tmp

# A program of this name that another package brings is that package's, and comes back to us.
mkdir -p /tmp/other/usr/bin
printf '#!/bin/sh\necho other\n' >/tmp/other/usr/bin/etcdctl
chmod 755 /tmp/other/usr/bin/etcdctl
install other
[ "$(etcdctl)" = other ]
dpkg --install /root/proa.deb
[ "$(etcdctl)" = other ]
dpkg --remove other
[ "$(readlink /usr/bin/etcdctl)" = ../lib/proa/bin/etcdctl ]

# There is no systemd in this root, so a script records what the package requests of it.
mkdir -p /run/systemd/system /etc/systemd/system/multi-user.target.wants
rm -f /usr/sbin/policy-rc.d
printf '#!/bin/sh\necho "$*" >>/tmp/systemctl.log\n' >/usr/bin/systemctl
chmod 755 /usr/bin/systemctl
ln -s /usr/lib/systemd/system/proa-etcd.service /etc/systemd/system/multi-user.target.wants/
dpkg --install /root/proa.deb
grep 'try-restart proa-etcd.service proa-omahad.service' /tmp/systemctl.log
[ -z "$(grep stop /tmp/systemctl.log)" ]

dpkg --purge proa
grep 'stop proa-etcd.service proa-omahad.service' /tmp/systemctl.log
[ -z "$(find /etc/systemd -name 'proa-*')" ]
[ -z "$(find /usr/bin /usr/lib -lname '*proa*')" ]
