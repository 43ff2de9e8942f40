/* Loaded with LD_PRELOAD into a broker under callgrind, it keeps timers out of the count of instructions.
 *
 * $SLOW_CLOCK_FILE has two numbers, which instructions.py writes and all brokers share. From the moment `slow_from` on,
 * the monotonic clock runs SLOWER times slower, and every wait takes that much longer. When `block` changes, callgrind
 * writes the count so far into a file. The first change starts the counting. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/futex.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

/* Times are in nanoseconds. */
enum { SECOND = 1000000000, SLOWER = 10000 };
/* Longer waits are cut to this, so that no product overflows. */
#define WAIT_MAX (1000L * SECOND)

static struct control {
    _Atomic int64_t slow_from, block;
} before_loading, *control = &before_loading;
static _Atomic int64_t counted_block;

[[gnu::constructor]] static void load() {
    int file = open(getenv("SLOW_CLOCK_FILE"), O_RDONLY | O_CLOEXEC);
    control = mmap(nullptr, sizeof *control, PROT_READ, MAP_SHARED, file, 0);
    if (control == MAP_FAILED) abort();
    close(file);
}

static long real_syscall(long number, long a, long b, long c, long d, long e, long f) {
    static long (*_Atomic real)(long, ...);
    if (!real) real = dlsym(RTLD_NEXT, "syscall");
    return real(number, a, b, c, d, e, f);
}

static int64_t nanoseconds(const struct timespec *time) {
    return time->tv_sec < INT64_MAX / SECOND - 1 ? time->tv_sec * SECOND + time->tv_nsec : INT64_MAX;
}

static struct timespec spec(int64_t time) { return (struct timespec){time / SECOND, time % SECOND}; }

/* Returns the real end of a wait, or its real length if it is not absolute. */
static struct timespec stretched(const struct timespec *time, int is_absolute) {
    int64_t slow_from = control->slow_from, from = is_absolute ? slow_from : 0, wait = nanoseconds(time) - from;
    if (!slow_from || wait <= 0) return *time;
    return spec(from + (wait < WAIT_MAX ? wait : WAIT_MAX) * SLOWER);
}

static void end_block() {
    int64_t block = control->block;
    if (block == counted_block || atomic_exchange(&counted_block, block) == block) return;
    CALLGRIND_START_INSTRUMENTATION;
    CALLGRIND_DUMP_STATS;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = real_syscall(SYS_clock_gettime, clock, (long)time, 0, 0, 0, 0);
    int64_t slow_from = control->slow_from;
    if (result == 0 && clock == CLOCK_MONOTONIC && slow_from) {
        int64_t since = nanoseconds(time) - slow_from;
        if (since > 0) *time = spec(slow_from + since / SLOWER);
        end_block();
    }
    return result;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    struct timespec real = clock == CLOCK_MONOTONIC ? stretched(time, flags & TIMER_ABSTIME) : *time;
    int (*next)(clockid_t, int, const struct timespec *, struct timespec *) = dlsym(RTLD_NEXT, "clock_nanosleep");
    return next(clock, flags, &real, left);
}

int nanosleep(const struct timespec *time, struct timespec *left) {
    struct timespec real = stretched(time, 0);
    return real_syscall(SYS_nanosleep, (long)&real, (long)left, 0, 0, 0, 0);
}

int epoll_wait(int poller, struct epoll_event *events, int count, int milliseconds) {
    if (control->slow_from && milliseconds > 0)
        milliseconds = milliseconds < INT_MAX / SLOWER ? milliseconds * SLOWER : INT_MAX;
    return epoll_pwait(poller, events, count, milliseconds, nullptr);
}

/* Rust's locks and condition variables wait through this function. */
long syscall(long number, ...) {
    long words[6];
    va_list list;
    va_start(list, number);
    for (int at = 0; at < 6; at++) words[at] = va_arg(list, long);
    va_end(list);
    struct timespec real;
    int operation = words[1] & ~FUTEX_PRIVATE_FLAG;
    if (number == SYS_futex && (operation == FUTEX_WAIT || operation == FUTEX_WAIT_BITSET) && words[3]) {
        real = stretched((const struct timespec *)words[3], operation == FUTEX_WAIT_BITSET);
        words[3] = (long)&real;
    }
    return real_syscall(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
