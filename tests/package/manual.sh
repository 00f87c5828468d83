# Sourced by what types the commands of the manual.
# shellcheck shell=bash

# Prints the block of commands that has these words: block WORDS PAGE
block() {
    awk -v RS='```' -v words="$1" -v page="$2" '
        sub(/^sh\n/, "") && index($0, words) { found++; printf "%s", $0 }
        END {
            if (found == 1) exit
            printf "%s: %d blocks of commands have «%s», not 1\n", page, found, words >"/dev/stderr"
            exit 1
        }' "$2"
}
