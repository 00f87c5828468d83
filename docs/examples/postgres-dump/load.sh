# Loads a restored dump, and then runs the container's command. The dump stays until all of it is loaded, so after a
# failure the next start begins again, and the server never runs on a part of the data.
set -euo pipefail
dump=${PGDATA%/*}/dump.sql.gz

if [ -e "$dump" ]; then
    rm -rf "$PGDATA"
    initdb --auth-local=trust --auth-host=scram-sha-256
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
    pg_ctl start --wait --options='-c listen_addresses= -c unix_socket_directories=/tmp'
    # initdb has created that role. awk fails unless the dump has its last line.
    gunzip <"$dump" |
        awk '!skipped && $0 == "CREATE ROLE postgres;" { skipped = 1; next } { print }
             $0 == "-- PostgreSQL database cluster dump complete" { whole = 1 } END { exit !whole }' |
        psql --host=/tmp --quiet --no-psqlrc --set=ON_ERROR_STOP=1 --output=/dev/null
    pg_ctl stop --wait
    rm "$dump"
    sync "${dump%/*}"
fi
exec "$@"
