/* The thread that owns the partitions. It works in rounds: all events that have gathered, then their effects. */
#include "bare.h"

#include <pthread.h>

struct event {
    struct connection *from;
    uint8_t *bytes;
    size_t size;
};

static struct {
    pthread_mutex_t lock;
    pthread_cond_t filled;
    struct buffer events;
    bool is_asleep;
} inbox = {.lock = PTHREAD_MUTEX_INITIALIZER, .filled = PTHREAD_COND_INITIALIZER};

/* Only the first event after the shard fell asleep costs a system call. */
void post(struct connection *from, const void *bytes, size_t size) {
    struct event event = {from, memcpy(malloc(size), bytes, size), size};
    pthread_mutex_lock(&inbox.lock);
    add(&inbox.events, &event, sizeof event);
    bool was_asleep = inbox.is_asleep;
    inbox.is_asleep = false;
    pthread_mutex_unlock(&inbox.lock);
    if (was_asleep) pthread_cond_signal(&inbox.filled);
}

/* Sleeps until the inbox has events, and exchanges them for an empty buffer. */
static struct buffer take_events(struct buffer empty) {
    pthread_mutex_lock(&inbox.lock);
    while (!inbox.events.size) {
        inbox.is_asleep = true;
        pthread_cond_wait(&inbox.filled, &inbox.lock);
    }
    struct buffer events = inbox.events;
    inbox.events = empty;
    inbox.is_asleep = false;
    pthread_mutex_unlock(&inbox.lock);
    return events;
}

static void handle(struct event event) {
    if (!event.from) {
        on_flushed((const struct place *)event.bytes, event.size / sizeof(struct place));
    } else if (event.from->peer == CLIENT) {
        on_client_frame(event.from, event.bytes, event.size);
    } else {
        on_peer_frame(event.from, event.bytes, event.size);
    }
    free(event.bytes);
}

static void *run(void *unused) {
    pthread_setname_np(pthread_self(), "shard");
    for (struct buffer events = {0};; events.size = 0) {
        events = take_events(events);
        for (size_t at = 0; at < events.size; at += sizeof(struct event)) handle(*(struct event *)(events.at + at));
        if (end_partitions_round()) retry_fetch();
        call_journal();
        end_sending();
    }
    return unused;
}

void start_shard() {
    pthread_t thread;
    MUST(pthread_create(&thread, nullptr, run, nullptr) == 0);
}
