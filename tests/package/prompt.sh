# Sourced by what types commands that end at a cluster's prompt.
# shellcheck shell=bash

# Types what is in a file at a terminal of its own, and looks from the prompt at the cluster:
# cluster FILE FOLDER, which gets notes.
cluster() {
    local notes=$2
    rm -f "$notes/keys"
    mkfifo "$notes/keys"
    : >"$notes/shown"
    script --quiet --return --flush --command "bash -e '$1'" "$notes/shown" <"$notes/keys" >/dev/null &
    exec 3>"$notes/keys"
    until grep --quiet 'This shell is also set up' "$notes/shown"; do
        kill -0 $!
        sleep 1
    done
    cat >&3 <<KEYS
fleetctl list-machines >$notes/machines
for second in {1..300}; do fleetctl list-units | grep running && break; sleep 1; done >$notes/units
etcdctl put a b
etcdctl get a >$notes/value
exit
KEYS
    wait $!
    exec 3>&-
    [ "$(grep --count '10\.77\.0\.' "$notes/machines")" = 3 ]
    grep --quiet demo-web@ "$notes/units"
    [ "$(cat "$notes/value")" = $'a\nb' ]
}
