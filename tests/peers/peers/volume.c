/* Loaded with LD_PRELOAD, it makes a process's disk behave like a cloud's basic volume: a flush takes a millisecond
 * more, and at most 3 000 begin per second. It is generous: a flush counts as one request, and other writes are free.
 *
 * Flowstone calls `syncfs` without libc, so it cannot be replaced. The `fsync` that follows each one is rationed. */
#define _GNU_SOURCE
#include <stdatomic.h>
#include <stdint.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { SECOND = 1000000000, BETWEEN_FLUSHES = SECOND / 3000, LATENCY = SECOND / 1000 };

static _Atomic int64_t next_turn;

static void wait_for_turn() {
    struct timespec clock;
    clock_gettime(CLOCK_MONOTONIC, &clock);
    int64_t now = (int64_t)clock.tv_sec * SECOND + clock.tv_nsec, free_at = next_turn, turn;
    do {
        turn = free_at > now ? free_at : now;
    } while (!atomic_compare_exchange_weak(&next_turn, &free_at, turn + BETWEEN_FLUSHES));
    struct timespec end = {(turn + LATENCY) / SECOND, (turn + LATENCY) % SECOND};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, nullptr)) {}
}

int fdatasync(int file) {
    wait_for_turn();
    return syscall(SYS_fdatasync, file);
}

int msync(void *address, size_t length, int flags) {
    wait_for_turn();
    return syscall(SYS_msync, address, length, flags);
}

int fsync(int file) {
    wait_for_turn();
    return syscall(SYS_fsync, file);
}
