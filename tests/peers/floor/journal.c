/* The threads that flush. Each has a file, and writes all entries that have gathered as one group. */
#include "bare.h"

#include <pthread.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { BLOCK_BYTES = 4096, FILE_BYTES = 4 << 20, GROUP_BYTES_MAX = 1 << 20 };
/* Times are in nanoseconds. */
enum { SECOND = 1000000000 };
constexpr int64_t NEVER = INT64_MAX;
/* The pace of replication/src/shard/journal_queue/pace.rs, without its learning. Only a slow disk has overlap. */
enum { OVERLAP_ON_VOLUME = 4, GAP = 350000 };
/* As in ../peers/volume.c. */
enum { VOLUME_BETWEEN_FLUSHES = SECOND / 3000, VOLUME_LATENCY = SECOND / 1000 };

struct group {
    int file;
    size_t position, size;
    uint8_t *bytes;
    struct buffer places;
};

static struct {
    pthread_mutex_t lock;
    pthread_cond_t called;
    /* The entries that wait. */
    struct buffer bytes, places;
    int running, running_max;
    int64_t last_began, next_turn;
    /* Whether a thread will look at the waiting entries without first waiting for the disk. */
    bool is_watched;
} journal = {.lock = PTHREAD_MUTEX_INITIALIZER, .called = PTHREAD_COND_INITIALIZER};

static int64_t now() {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (int64_t)time.tv_sec * SECOND + time.tv_nsec;
}

static void sleep_until(int64_t time) {
    struct timespec end = {time / SECOND, time % SECOND};
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, nullptr)) {}
}

static int64_t next_flush_at() {
    if (!journal.bytes.size || journal.running == journal.running_max) return NEVER;
    return journal.running ? journal.last_began + GAP : 0;
}

void add_to_journal(struct place place, struct buffer batch) {
    pthread_mutex_lock(&journal.lock);
    add(&journal.bytes, &place, sizeof place);
    add(&journal.bytes, batch.at, batch.size);
    add(&journal.places, &place, sizeof place);
    pthread_mutex_unlock(&journal.lock);
}

void call_journal() {
    pthread_mutex_lock(&journal.lock);
    bool calls = next_flush_at() != NEVER && !journal.is_watched;
    journal.is_watched |= calls;
    pthread_mutex_unlock(&journal.lock);
    if (calls) pthread_cond_signal(&journal.called);
}

/* Moves the waiting entries into a group. Returns when the volume would let its flush go on. */
static int64_t begin(struct group *group) {
    group->size = journal.bytes.size;
    MUST(group->size <= GROUP_BYTES_MAX);
    memcpy(group->bytes, journal.bytes.at, group->size);
    if (group->position + group->size > FILE_BYTES) group->position = 0;
    group->places.size = 0;
    add(&group->places, journal.places.at, journal.places.size);
    journal.bytes.size = journal.places.size = 0;
    journal.running++;
    journal.last_began = now();
    int64_t turn = journal.next_turn > journal.last_began ? journal.next_turn : journal.last_began;
    journal.next_turn = turn + VOLUME_BETWEEN_FLUSHES;
    return turn + VOLUME_LATENCY;
}

/* The lock is held before and after, but not while the disk works. */
static void flush(struct group *group) {
    int64_t turn = begin(group);
    pthread_mutex_unlock(&journal.lock);
    struct iovec all = {group->bytes, group->size};
    MUST(pwritev(group->file, &all, 1, group->position) == (ssize_t)group->size);
    if (options.on_volume) sleep_until(turn);
    MUST(fdatasync(group->file) == 0);
    post(nullptr, group->places.at, group->places.size);
    pthread_mutex_lock(&journal.lock);
    group->position += group->size;
    journal.running--;
}

static void *run(void *group) {
    pthread_setname_np(pthread_self(), "journal");
    pthread_mutex_lock(&journal.lock);
    for (;;) {
        int64_t at = next_flush_at();
        if (at <= now()) {
            flush(group);
            continue;
        }
        if (at == NEVER || journal.is_watched) {
            pthread_cond_wait(&journal.called, &journal.lock);
        } else {
            journal.is_watched = true;
            pthread_mutex_unlock(&journal.lock);
            sleep_until(at);
            pthread_mutex_lock(&journal.lock);
        }
        journal.is_watched = false;
    }
    return nullptr;
}

void start_journal() {
    static struct group groups[OVERLAP_ON_VOLUME];
    journal.running_max = options.on_volume ? OVERLAP_ON_VOLUME : 1;
    for (int number = 0; number < journal.running_max; number++) {
        struct group *group = &groups[number];
        group->file = create_file("journal", number, FILE_BYTES);
        group->bytes = memset(aligned_alloc(BLOCK_BYTES, GROUP_BYTES_MAX), 0, GROUP_BYTES_MAX);
        pthread_t thread;
        MUST(pthread_create(&thread, nullptr, run, group) == 0);
    }
}
