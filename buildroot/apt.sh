# Sourced by what takes packages from Debian without installing them. apt works on lists and
# archives of its own there, with this machine's mirrors and proxy and Debian's signing keys:
# no root rights are needed, and nothing of the machine changes.
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

# The mirror that this machine gets an archive from: mirror LABEL DEFAULT
mirror() {
    local found
    found=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' "Label: $1" 2>/dev/null | head -n 1)
    echo "${found:-$2}"
}
debian=$(mirror Debian http://deb.debian.org/debian/)
debian_security=$(mirror Debian-Security http://deb.debian.org/debian-security/)

# Prints the sources of a Debian release and of its security updates: suites CODENAME
suites() {
    echo "deb $debian $1 main non-free-firmware"
    echo "deb $debian_security $1-security main non-free-firmware"
}

# What the image is made of. The file PROA_APT_SOURCES replaces these lines.
image_suites() { if [ -n "${PROA_APT_SOURCES:-}" ]; then cat "$PROA_APT_SOURCES"; else suites trixie; fi; }

# Gives apt the folder $1 for its own things and the lines of standard input as sources, and
# fetches their lists. `apt_options` are then those of each further call. Other arguments go to
# `apt-get update`, which only warns about an unreachable mirror unless it gets --error-on=any.
apt_home() {
    mkdir -p "$1"/{lists,archives}/partial
    sed "/^deb *\\[/! s,^deb ,deb [signed-by=$keyring] ," >"$1/sources.list"
    touch "$1/status"
    apt_options=(
        -o Dir::Etc::SourceList="$1/sources.list" -o Dir::Etc::SourceParts=/dev/null
        -o Dir::State::Lists="$1/lists" -o Dir::State::status="$1/status"
        -o Dir::Cache="$1" -o Dir::Cache::archives="$1/archives"
        -o Acquire::Languages=none -o Acquire::Retries=3
        # The folder belongs to who runs this; apt's own user could not write there.
        -o APT::Sandbox::User="$(id -un)"
    )
    apt-get -qq "${apt_options[@]}" "${@:2}" update
}
