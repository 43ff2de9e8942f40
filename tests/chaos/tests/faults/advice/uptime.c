// Preloaded into a broker. Its monotonic clock and its wall clock are ahead by as many seconds as the file $SKIPPED has bytes.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>

static long skipped() {
    struct stat file;
    return stat(getenv("SKIPPED"), &file) == 0 ? file.st_size : 0;
}

// Threads wait until a time of the monotonic clock. The kernel needs the true one.
long syscall(long call, ...) {
    static long (*_Atomic real)(long, ...);
    if (!real) real = dlsym(RTLD_NEXT, "syscall");
    long args[6];
    va_list list;
    va_start(list, call);
    for (int i = 0; i < 6; i++) args[i] = va_arg(list, long);
    va_end(list);
    struct timespec deadline;
    if (call == SYS_futex && (int)args[1] == FUTEX_WAIT_BITSET_PRIVATE && args[3]) {
        deadline = *(struct timespec *)args[3];
        deadline.tv_sec -= skipped();
        args[3] = (long)&deadline;
    }
    return real(call, args[0], args[1], args[2], args[3], args[4], args[5]);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_MONOTONIC || clock == CLOCK_REALTIME) time->tv_sec += skipped();
    return result;
}
