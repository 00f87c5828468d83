# Sourced by the scripts that pack boot files.

# Prints a reproducible initramfs archive of a directory's content: write_cpio DIRECTORY
write_cpio() {
    find "$1" -exec touch -hd @1735689600 {} +
    (cd "$1" && find . | LC_ALL=C sort | cpio --quiet -o -H newc -R 0:0 --reproducible)
}

# Runs a program of the unpacked packages with their own libraries: run_unpacked DEBIAN PROGRAM ARGUMENT...
run_unpacked() {
    "$1/usr/lib64/ld-linux-x86-64.so.2" --library-path "$1/usr/lib/x86_64-linux-gnu" "$1/$2" "${@:3}"
}
