# Runs on a machine of the image, by bash as root: whatever ends a unit ends its containers,
# and nothing of them is left. Prints a line for each law and how many hold.
#
# RESTARTS is how often a unit is restarted in a row. Without it only the two kinds of
# containers are tried that the others are made of.
cd /run/systemd/system || exit 1
passed=0 failed=0

# The processes of containers, by an argument that only they have, and the engine that made them.
processes() {
    local folder
    for folder in $(grep -lsz '^4242$' /proc/[0-9]*/cmdline); do
        folder=${folder%/cmdline}
        [ "$(cat "$folder/comm" 2>/dev/null)" != busybox ] || echo "$folder"
    done
}
alive() { processes | wc -l; }
mounts() { grep -c ' /var/lib/containers/storage/overlay/.*/merged ' /proc/mounts; }
spaces() { find /run/netns -type f 2>/dev/null | wc -l; }
containers() { docker ps --all --quiet | wc -l; }
left() { echo "$(alive) processes, $(mounts) mounts, $(spaces) networks, $(containers) containers"; }
nothing='0 processes, 0 mounts, 0 networks, 0 containers'

# Asks until the answer is as wanted, for at most three minutes. On a busy emulated machine, the first request
# to the API alone takes one.
wait_for() { # command wanted
    local end=$((SECONDS + 180)) got
    while got=$($1) && [ "$got" != "$2" ]; do
        [ $SECONDS -lt $end ] || { echo "$got"; return 1; }
        sleep 0.5
    done
}

law() { # text command wanted
    local got
    if got=$(wait_for "$2" "$3"); then
        passed=$((passed + 1))
        echo "holds: $1 ($SECONDS s)"
    else
        failed=$((failed + 1))
        echo "BROKEN: $1: $got, not $3 ($SECONDS s)"
    fi
}

state() { systemctl show --value --property=ActiveState "$unit"; }
# Where the container's processes are, by unit.
owner() { processes | sed 's,$,/cgroup,' | xargs grep -h ^0:: | sed 's,.*/\([a-z]*\.service\)/.*,\1,' | sort -u; }

docker history tools >/dev/null 2>&1 || tar -c -C / usr/bin/busybox | docker import - tools >/dev/null

# Who ignores SIGTERM, as the first process of a container does unless it says otherwise.
cat >plain.service <<'END'
[Service]
ExecStart=/usr/bin/docker run --rm --name plain tools /usr/bin/busybox sleep 4242
TimeoutStopSec=3
Restart=on-success
END
cat >detached.service <<'END'
[Service]
ExecStart=/usr/bin/docker run -d --rm --name detached tools /usr/bin/busybox sleep 4242
TimeoutStopSec=3
END
cat >side.service <<'END'
[Service]
ExecStartPre=/usr/bin/docker run -d --rm --name side tools /usr/bin/busybox sleep 4242
ExecStart=/usr/bin/sleep 4343
TimeoutStopSec=3
END
cat >asks.service <<'END'
[Service]
ExecStart=/run/ask
TimeoutStopSec=3
END
cat >/run/ask <<'END'
#!/bin/bash
ask() { curl --silent --unix-socket /var/run/docker.sock --request POST "http://docker/v1.40/$@"; }
ask containers/create?name=asks --header 'Content-Type: application/json' \
    --data '{"Image":"tools","Cmd":["/usr/bin/busybox","sleep","4242"],"HostConfig":{"AutoRemove":true}}'
ask containers/asks/start
exec sleep 4343
END
chmod +x /run/ask
systemctl daemon-reload

names='plain asks'
[ "${RESTARTS:-0}" = 0 ] || names='plain detached side asks'
for name in $names; do
    unit=$name.service
    systemctl start "$unit"
    law "$name: the container runs" alive 1
    law "$name: in the cgroup of its unit" owner "$unit"
    systemctl stop "$unit"
    law "$name: a stop leaves nothing" left "$nothing"
    systemctl start "$unit"
    wait_for alive 1
    systemctl kill --signal=KILL "$unit"
    law "$name: SIGKILL leaves nothing" left "$nothing"
    systemctl reset-failed "$unit" 2>/dev/null
done

finish() { echo "laws: $passed hold, $failed are broken"; }
if [ "${RESTARTS:-0}" = 0 ]; then
    finish
    exit
fi

unit=plain.service
systemctl start $unit
wait_for alive 1
for _ in $(seq "$RESTARTS"); do
    systemctl restart $unit
    wait_for alive 1
done
law "plain: $RESTARTS restarts leave one container" left '1 processes, 1 mounts, 1 networks, 1 containers'
journalctl --quiet --unit=$unit --output=cat | grep 'already in use'
systemctl stop $unit
law "plain: and none when it stops" left "$nothing"
law "no volume is left" 'docker volume ls --quiet' ''

# The limit is the unit's: `tail` of an endless line keeps all of it in memory.
cat >greedy.service <<'END'
[Service]
ExecStart=/usr/bin/docker run --rm --name greedy tools /usr/bin/busybox tail /dev/zero 4242
MemoryMax=64M
MemorySwapMax=0
END
systemctl daemon-reload
unit=greedy.service
systemctl start $unit
law "greedy: MemoryMax= ends the container" state failed
law "greedy: and leaves nothing" left "$nothing"

# Output is the unit's, and so is the status.
cat >says.service <<'END'
[Service]
Type=oneshot
ExecStart=/usr/bin/docker run --rm tools /usr/bin/busybox sh -c 'echo said 4242; exit 7'
END
systemctl daemon-reload
unit=says.service
systemctl start $unit 2>/dev/null
said() { journalctl --quiet --unit=$unit --output=cat | grep -c '^said 4242$'; }
status() { systemctl show --value --property=ExecMainStatus $unit; }
law "says: the journal has its output" said 1
law "says: the unit has its status" status 7

finish
