// Preloaded into a broker. While the file $DISK_FAULT exists, its size says what a flush does: with 0 it hangs, with 1 it
// fails, and otherwise it takes that many milliseconds. The clock is $CLOCK_AHEAD seconds ahead.
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int flush(long call, int file) {
    struct stat fault;
    while (stat(getenv("DISK_FAULT"), &fault) == 0) {
        if (fault.st_size > 1) {
            usleep(1000 * fault.st_size);
            break;
        }
        if (fault.st_size == 1) {
            errno = EIO;
            return -1;
        }
        usleep(50000);
    }
    return syscall(call, file);
}

int fsync(int file) { return flush(SYS_fsync, file); }
int fdatasync(int file) { return flush(SYS_fdatasync, file); }

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += atol(getenv("CLOCK_AHEAD"));
    return result;
}
