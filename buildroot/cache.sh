# Sourced by the builders of slow things: the cache folder outside the clone,
# and one content key for whatever is read from standard input.
cache_root=${PROA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/proa}

content_key() { sha256sum | cut -c1-16; }

# Debian keeps mkfs and other tools that need no privileges in directories that only root's PATH has.
PATH=$PATH:/usr/sbin:/sbin
