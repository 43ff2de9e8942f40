/* Makes a disk look slow. Loaded with LD_PRELOAD, it adds FLUSH_MS milliseconds to every flush. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int file) {
    usleep(FLUSH_MS * 1000);
    return syscall(SYS_fdatasync, file);
}

int fsync(int file) {
    usleep(FLUSH_MS * 1000);
    return syscall(SYS_fsync, file);
}
