/* Makes a disk look slow. Loaded with LD_PRELOAD, it adds FLUSH_MS milliseconds to every flush. */
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int file) {
    usleep(FLUSH_MS * 1000);
    return syscall(SYS_fdatasync, file);
}

int msync(void *address, size_t length, int flags) {
    usleep(FLUSH_MS * 1000);
    return syscall(SYS_msync, address, length, flags);
}

int fsync(int file) {
    usleep(FLUSH_MS * 1000);
    return syscall(SYS_fsync, file);
}
