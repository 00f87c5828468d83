# Scenarios of docker_compat.rs; $1 names one. They run as root on a machine that has the image `bb`.
set -eu
trap 'echo "failed: line $LINENO: $BASH_COMMAND"' ERR
set -E
cd "$(mktemp -d)"
chmod 755 .

eventually() { local end=$((SECONDS + 60)); until "$@" &>/dev/null; do [ $SECONDS -lt $end ] || { "$@"; return; }; sleep 0.2; done; }
equal() { [ "$1" = "$2" ] || { echo "line ${BASH_LINENO[0]}: got '$1', expected '$2'"; return 1; }; }
exits() { local status=0; "${@:2}" || status=$?; equal "${*:2}: $status" "${*:2}: $1"; }
field() { docker inspect -f "{{$2}}" "$1"; }
is() { equal "$(field "$1" .State.Status)" "$2"; }
owner() { field "$1" .State.CgroupPath | cut -d/ -f3; }
serves() { equal "$(curl -s -m 2 "http://127.0.0.1:$1/")" hello; }
remove() { docker rm -f -t 0 "$@"; }
api() { curl -s --unix-socket /run/docker.sock -H 'Content-Type: application/json' "http://docker$1" "${@:2}"; }
logged() { journalctl -o cat -u "$1" | grep -- "$2"; }
# unit NAME LINE...: starts a service with these lines.
unit() { printf '%s\n' '[Service]' "${@:2}" >"/run/systemd/system/$1.service"; systemctl start "$1"; }
httpd='bb httpd -f -p 80 -h /www'
idle='--init --net=none bb sleep 999'

test_a_restart_policy_ends_with_its_unit() {
    unit attached "ExecStart=docker run --restart=always --name attached $idle"
    unit detached "ExecStart=docker run -d --restart=unless-stopped --name detached $idle"
    api '/containers/create?name=composed' -d '{"Image":"bb","Cmd":["sleep","999"],
        "HostConfig":{"Init":true,"NetworkMode":"none","RestartPolicy":{"Name":"always"}}}'
    unit composed Type=oneshot RemainAfterExit=yes \
        'ExecStart=curl -s --unix-socket /run/docker.sock -X POST http://docker/containers/composed/start'
    restarted() { equal "$(field "$1" '.RestartCount}} {{.State.Status')" '1 running'; }
    for name in detached composed; do
        eventually is $name running
        kill -KILL "$(field $name .State.Pid)"
        eventually restarted $name
        equal "$(owner $name) $(systemctl is-active $name)" "$name.service active"
    done
    eventually is attached running
    systemctl stop attached composed
    systemctl kill -s KILL detached
    for name in attached detached composed; do eventually is $name exited; done
}

test_restarts_back_off() {
    unit failing "ExecStart=docker run -d --net=none --restart=on-failure:5 --name failing bb sh -c 'tr -d . </proc/uptime; exit 3'"
    eventually logged failing 'status=3'
    equal "$(logged failing '^[0-9]' | wc -l)" 6
    read -ra starts < <(docker logs failing | cut -d' ' -f1 | xargs)
    equal ${#starts[@]} 6
    ((starts[5] - starts[4] >= 160))
}

test_a_sandbox_does_not_affect_the_container() {
    docker run -d --name other bb sleep 999
    for sandbox in PrivateTmp=yes 'DynamicUser=yes SupplementaryGroups=docker PrivateNetwork=yes'; do
        name=${sandbox%%=*}
        unit "$name" $sandbox "ExecStop=docker stop $name" \
            "ExecStart=sh -c 'echo A=b >/tmp/env; exec docker run --init --rm --env-file /tmp/env --name $name -p 8080:80 $httpd'"
        eventually serves 8080
        systemctl restart "$name"
        eventually serves 8080
        equal "$(owner "$name") $(docker exec "$name" sh -c 'echo $A')" "$name.service b"
        systemctl stop "$name"
        eventually sh -c '! nft list ruleset | grep "dport 8080"'
    done
    remove other
}

test_core_passes_variables_and_logs_no_secret() {
    unit core Type=oneshot User=core Environment=PASSWORD=hunter2 \
        'ExecStart=docker run --rm --net=none -e PASSWORD -e HOME -e B=${PASSWORD} bb sh -c "echo $$PASSWORD $$B $$HOME | tr a-z A-Z"'
    eventually logged core 'HUNTER2 HUNTER2 /HOME/CORE'
    exits 1 sh -c 'journalctl | grep hunter2'
    echo 'exit 7' | exits 7 sudo -u core docker run -i --rm --net=none bb sh
    sudo -u nobody docker ps 2>&1 | grep 'Permission denied'
}

test_a_stop_signals_only_the_first_process_once() {
    cat >main <<'END'
trap 'echo main >>$1; ending=1' TERM
sh -c 'trap "echo worker >>$0" TERM; : >$0; while :; do sleep 1 & wait; done' $1 &
until [ -n "$ending" ]; do sleep 1 & wait $!; done
sleep 1 & wait $!
END
    server="--rm --net=none -v $PWD:/data bb sh /data/main /data/%N"
    unit direct "ExecStart=docker run $server"
    unit wrapped User=core "ExecStart=sh -c 'docker run $server; true'"
    unit sidecar ProtectSystem=strict "ExecStartPre=docker run -d $server" 'ExecStart=sleep 999'
    for name in direct wrapped sidecar; do eventually test -e $name; done
    systemctl stop direct wrapped sidecar
    equal "$(grep . direct wrapped sidecar | xargs)" 'direct:main wrapped:main sidecar:main'
}

test_docker_works_in_a_container() {
    library=/usr/lib/libdevmapper.so.1.02
    equal "$(docker run --rm --net=none -v /usr/bin/docker:/bin/docker -v /var/run/docker.sock:/var/run/docker.sock \
        -v $library:$library bb sh -ec 'mkdir /job; cd /job; echo built >file; printf "FROM bb\nCOPY file /" >Dockerfile
            docker build -q -t built . >&2; docker create --name made built >&2; docker cp made:/file copy; cat copy')" built
    exits 1 docker -H other rm made
    DOCKER_HOST=unix:///run/none.sock exits 1 docker rm made
    docker -H unix:///run/docker.sock rm made
}

test_a_container_belongs_to_the_unit_that_starts_it() {
    docker create --name app $idle
    unit app 'ExecStart=docker start -a app'
    eventually is app running
    equal "$(owner app)" app.service
    systemctl kill -s KILL app
    eventually is app exited
    unit backup Type=oneshot 'ExecStart=docker start app'
    equal "$(owner app)" docker.service
    docker stop --signal USR1 app
    equal "$(field app .State.ExitCode)" 138
}

test_options_and_defaults_are_dockers() {
    equal "$(HTTPS_PROXY=http://127.0.0.1:1 docker run --rm -u 1000 -w /new/dir -v ./new:/x --domainname example.test \
        --health-start-interval 1s --memory-swappiness=0 --oom-kill-disable bb sh -ec \
        'httpd -p 80; echo $PWD $(cat /proc/sys/kernel/domainname) ${HTTPS_PROXY-direct}')" '/new/dir example.test direct'
    test -d new
    exits 7 docker run --rm --net=none -w /new bb sh -c 'exit 7'
    equal "$(exits 125 docker run --odd localhost:1/value bb 2>&1)" 'docker: unknown flag: --odd'
    docker volume create data
    docker volume create data
    docker info -f '{{.ServerVersion}} {{.OSType}} {{.CgroupVersion}}' | grep -x '[0-9.]* linux 2'
    for command in inspect logs start 'volume inspect'; do exits 1 docker $command nothing; done
    exits 1 docker exec nothing true
}

test_the_api_translates_requests() {
    docker create --name db -p 8081:80 $httpd
    api '/containers/create?name=linked' -H 'Transfer-Encoding: chunked' -d '{"Image":"bb",
        "Cmd":["sh","-c","wget -qO- http://sql; echo $SQL_PORT_80_TCP_PORT; hostname -i | cut -c -7"],
        "HostConfig":{"Links":["db:sql"],"LogConfig":{"Type":"syslog"}}}' | grep 'syslog is not supported'
    api /containers/create -d '{"Image":"bb","HostConfig":{"Links":["none"]}}' | grep 'no such container'
    docker start db
    equal "$(docker start -a linked | xargs)" 'hello 80 172.17.'
    address=$(field db .NetworkSettings.IPAddress)
    equal "$(api /containers/json | jq -r '.[] | select(.Names == ["/db"]) | .Ports[0].IP')" 0.0.0.0
    equal "$(api /containers/db/json | jq -r .NetworkSettings.Networks.bridge.IPAddress)" "$address"
    equal "$(docker inspect db | jq -r '.[0].NetworkSettings.Networks.bridge.IPAddress')" "$address"
    equal "$(field db .NetworkSettings.Networks.bridge.IPAddress)" "$address"
    equal "$(docker network inspect bridge -f '{{.Name}} {{(index .IPAM.Config 0).Gateway}}')" 'bridge 172.17.42.1'
    remove db
}

test_logs_are_rotated() {
    docker run -d --net=none --name talker -v "$PWD:/data" bb sh -c 'echo 0; until [ -e /data/go ]; do sleep 0.1; done; seq 500000'
    docker logs -f talker >followed &
    eventually test -s followed
    touch go
    wait $!
    seq 0 500000 | cmp - followed
    docker logs --tail all talker | cmp - followed
    equal "$(api '/containers/talker/logs?stdout=1&tail=2' | tr -cd '0-9\n' | xargs)" '499999 500000'
    docker run --net=none --name small --log-opt max-size=1k --log-opt max-file=3 bb \
        sh -c 'for n in $(seq 5); do printf "%900s\n" $n; sleep 0.3; done' >/dev/null
    equal "$(docker logs --since 1h small | xargs)" '3 4 5'
    remove talker small
}

test_networks_have_the_store_and_dns_even_after_a_flush() {
    docker network create mine
    docker network create --internal inner
    docker run -d --network mine --name mine $httpd
    docker run -d --network inner --name inner $httpd
    docker run -d --name dns -p 53:80 -p 53:53/udp $httpd
    check() {
        serves 53
        docker exec mine sh -ec 'wget -qO- http://172.17.42.1:2379/version; nslookup -type=a mine.dns.podman'
        docker exec inner nslookup -type=a inner.dns.podman
        docker exec dns wget -qO- http://172.17.42.1:4001/version
    }
    check
    nft flush ruleset
    systemctl reload docker
    check
    remove mine inner dns
}

test_pulls_use_the_clusters_login() {
    image=$registry/private
    cluster_login() { jq -n --arg login "$user:$1" "{auths: {\"$registry\": {auth: (\$login | @base64)}}}" >/run/fleet/registry-auth.json; }
    docker login -u "$user" -p "$password" "$registry"
    docker push -q bb "$image"
    docker logout "$registry"
    exits 1 docker pull -q "$image"
    printf '%s\n' '[Container]' "Image=$image" "Exec=${httpd#bb }" PublishPort=8082:80 RunInit=true \
        '[Service]' PrivateTmp=yes >private.container
    fleetctl load private.container
    # fleetd would remove a login that the store does not have.
    systemctl stop fleetd
    trap 'rm /run/fleet/registry-auth.json; systemctl start fleetd' EXIT
    cluster_login "$password"
    systemctl start private
    systemctl restart private
    eventually serves 8082
    systemctl stop private
    sudo -u core docker pull -q "$image"
    env -u HOME podman pull -q "$image"
    docker rmi "$image"
    api "/images/create?fromImage=$image&tag=latest" -X POST
    docker rmi "$image"
    cluster_login wrong
    exits 1 docker pull -q "$image"
    docker login -u "$user" -p "$password" "$registry"
    docker pull -q "$image"
}

before_reboot() {
    for policy in always unless-stopped; do
        docker run -d --restart=$policy --name boot-$policy $idle
        docker run -d --restart=$policy --name boot-$policy-halted $idle
    done
    docker stop boot-always-halted boot-unless-stopped-halted
    unit owned User=core Type=oneshot RemainAfterExit=yes "ExecStart=docker run -d --restart=always --name boot-owned $idle" \
        "ExecStop=sh -c 'sleep 1; docker stop boot-owned >/home/core/stopped'" '[Unit]' After=docker.service
    # ExecStop= must work even if the API has to start during the shutdown.
    systemctl stop docker-api
}

after_reboot() {
    # The previous boot can have finished this unit within the same second.
    eventually sh -c 'journalctl -o cat -u docker-restart --since "$(date -r /run/proa/registries.conf "+%F %T.%6N")" | grep Finished'
    equal "$(docker ps -f name=boot- --format '{{.Names}}' | sort | xargs)" 'boot-always boot-always-halted boot-unless-stopped'
    equal "$(cat /home/core/stopped)" boot-owned
}

"$1"
