# Loads a restored dump, and then runs the container's command. The dump stays until all of it is loaded, so after a
# failure the next start begins again, and the server never runs on a part of the data.
set -euo pipefail
dump=/var/lib/mysql/dump.sql.gz data=/var/lib/mysql/data socket=/tmp/load.sock

if [ -e "$dump" ]; then
    rm -rf "$data"
    mariadb-install-db --datadir="$data" --skip-test-db --auth-root-authentication-method=normal
    mariadbd --datadir="$data" --skip-networking --socket="$socket" --event-scheduler=disabled &
    until mariadb-admin --socket="$socket" -u root ping >/dev/null 2>&1; do kill -0 $!; sleep 0.2; done
    # awk fails unless the dump has its last line.
    gunzip <"$dump" |
        awk '{ print; last = $0 } END { exit last !~ /^-- Dump completed/ }' |
        mariadb --socket="$socket" -u root
    kill $!
    wait $!
    rm "$dump"
    sync "${dump%/*}"
fi
exec "$@"
