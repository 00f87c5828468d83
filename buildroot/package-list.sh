# Sourced by the readers of a packages.list, which define `fail`.

# Fails at the first line that is not a package name and a version: check_list FILE DISPLAY-NAME
check_list() {
    local bad
    [ -r "$1" ] || fail "cannot read $2"
    # With `| head`, grep would die of SIGPIPE if many lines are invalid, and that reads as none.
    if bad=$(LC_ALL=C grep -anvE -m 1 '^[a-z0-9][a-z0-9.+-]+ [0-9][0-9A-Za-z.+~:-]*$' "$1" | cut -b 1-80 | cat -vT); then
        fail "$2:${bad%%:*}: invalid line '${bad#*:}'; expected a package name and a version"
    fi
}
