# Stops each unit whose lock fleetd has not renewed in time: fence.sh UNITS-DIRECTORY --system|--user
# It is a unit of its own, so that it also works while fleetd hangs. Times are centiseconds since boot.
cd "$1" || exit
while :; do
    for file in .fence/deadlines/*; do
        [ -f "$file" ] && read -r stop_at kill_at _ <"$file" || continue
        read -r now _ </proc/uptime
        now=${now%.*}${now#*.} unit=${file##*/}
        if [ "$now" -lt "$stop_at" ]; then
            [ ! -e ".fence/expired/$unit" ] || rm -f ".fence/expired/$unit"
            continue
        fi
        # A drop-in makes systemd skip every start while this file exists.
        : >".fence/expired/$unit"
        case $(systemctl "$2" is-active -- "$unit") in
        inactive | failed) continue ;;
        deactivating) ;;
        *)
            echo "stopping $unit: its lock was not renewed in time"
            systemctl "$2" --no-block stop -- "$unit"
            # fleetd then starts the unit again once it has the lock.
            rm -f ".launched/$unit"
            ;;
        esac
        [ "$now" -lt "$kill_at" ] || systemctl "$2" kill --signal=KILL -- "$unit"
    done
    sleep 0.5
done
