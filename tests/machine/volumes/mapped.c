/* Counts in a mapped file, whose size and modification time never change. Prints the first and the last value. */
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

static volatile sig_atomic_t stopping;

static void stop(int number) { stopping = number; }

int main(void) {
    const struct timespec times[2] = {{1, 0}, {1, 0}};
    int file = open("/data/counter", O_RDWR | O_CREAT, 0600);
    if (file < 0 || posix_fallocate(file, 0, SIZE_BYTES) != 0) return 1;
    volatile long *counter = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    signal(SIGTERM, stop);
    dprintf(1, "first %ld\n", *counter);
    for (struct stat status; !stopping; usleep(1000)) {
        ++*counter;
        if (fstat(file, &status) == 0 && status.st_mtime != 1) futimens(file, times);
    }
    dprintf(1, "last %ld\n", *counter);
}
