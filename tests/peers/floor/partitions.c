/* Appends, replicates and commits batches. After the start, only the shard's thread runs this. */
#include "bare.h"

#include <nmmintrin.h>
#include <unistd.h>

/* Positions in a record batch. The checksum covers all that follows it. */
enum { CHECKSUM_AT = 17, CHECKED_FROM = 21, LAST_OFFSET_DELTA_AT = 23 };
/* A frame between brokers: its kind, a partition (for HELLO, the sender), an index of 8 bytes, and perhaps a batch. */
enum { HELLO, APPEND, FLUSHED };
enum { PEER_HEAD_BYTES = 10 };
/* The flushed indexes go into this many files, a sector at a time, as into Flowstone's hard-state files. */
enum { MARK_FILES = 8, SECTOR_BYTES = 512 };

struct partition partitions[PARTITIONS];

static struct connection *peers[BROKERS_MAX];
static int mark_files[MARK_FILES];
/* Of the running round: a bit for each of those files, and whether a batch was committed. */
static int unwritten_marks;
static bool has_commits;

void open_partitions() {
    for (int number = 0; number < PARTITIONS; number++) partitions[number].file = create_file("segment", number, 0);
    for (int number = 0; number < MARK_FILES; number++) mark_files[number] = create_file("marks", number, SECTOR_BYTES);
}

static uint32_t crc32c(const uint8_t *at, size_t size) {
    uint64_t sum = UINT32_MAX, word;
    for (; size >= sizeof word; size -= sizeof word, at += sizeof word) {
        memcpy(&word, at, sizeof word);
        sum = _mm_crc32_u64(sum, word);
    }
    while (size--) sum = _mm_crc32_u8(sum, *at++);
    return ~sum;
}

static void tell_peer(int peer, int kind, int partition, int64_t index, struct buffer batch) {
    uint8_t head[PEER_HEAD_BYTES] = {kind, partition};
    set(head + 2, 8, index);
    MUST(peers[peer]);
    send_frame(peers[peer], head, sizeof head, batch.at, batch.size);
}

void greet_peer(int peer) {
    peers[peer] = dial(peer);
    tell_peer(peer, HELLO, options.id, 0, (struct buffer){0});
}

static void write_segment(struct partition *partition, struct buffer batch) {
    struct buffer *bytes = &partition->unwritten;
    add(bytes, batch.at, batch.size);
    MUST(pwrite(partition->file, bytes->at, bytes->size, partition->file_end) == (ssize_t)bytes->size);
    partition->file_end += bytes->size;
    bytes->size = 0;
}

void append(int number, const uint8_t *batch, size_t size, struct request *waiter) {
    struct partition *partition = &partitions[number];
    struct reader checksum = {batch + CHECKSUM_AT}, last_offset_delta = {batch + LAST_OFFSET_DELTA_AT};
    MUST((uint32_t)get(&checksum, 4) == crc32c(batch + CHECKED_FROM, size - CHECKED_FROM));
    MUST(partition->appended - partition->flushed[options.id] < KEPT);
    struct place place = {number, partition->appended++};
    struct entry *entry = &partition->entries[place.index % KEPT];
    entry->batch.size = 0;
    add(&entry->batch, batch, size);
    set(entry->batch.at, 8, partition->end_offset);
    partition->end_offset += get(&last_offset_delta, 4) + 1;
    entry->end_offset = partition->end_offset;
    entry->is_flushed = false;
    entry->waiter = waiter;
    write_segment(partition, entry->batch);
    add_to_journal(place, entry->batch);
    for (int peer = 0; waiter && peer < options.brokers; peer++)
        if (peer != options.id) tell_peer(peer, APPEND, number, place.index, entry->batch);
}

static void commit(struct partition *partition) {
    int64_t followed = options.brokers == 1 ? INT64_MAX : 0;
    for (int peer = 0; peer < options.brokers; peer++)
        if (peer != options.id && partition->flushed[peer] > followed) followed = partition->flushed[peer];
    while (partition->committed < partition->flushed[options.id] && partition->committed < followed) {
        struct entry *entry = &partition->entries[partition->committed++ % KEPT];
        partition->committed_offset = entry->end_offset;
        has_commits = true;
        if (!--entry->waiter->waits) send_answers(entry->waiter->from);
    }
}

void on_flushed(const struct place *places, size_t count) {
    for (const struct place *place = places; place < places + count; place++) {
        struct partition *partition = &partitions[place->partition];
        int64_t *flushed = &partition->flushed[options.id];
        /* Flushes that overlap may end in any order. */
        partition->entries[place->index % KEPT].is_flushed = true;
        while (*flushed < partition->appended && partition->entries[*flushed % KEPT].is_flushed) ++*flushed;
        unwritten_marks |= 1 << place->partition % MARK_FILES;
        int leader = place->partition % options.brokers;
        if (leader == options.id) {
            commit(partition);
        } else {
            tell_peer(leader, FLUSHED, place->partition, *flushed, (struct buffer){0});
        }
    }
}

void on_peer_frame(struct connection *from, const uint8_t *frame, size_t size) {
    struct reader index = {frame + 2};
    int number = frame[1];
    switch (frame[0]) {
    case HELLO:
        from->peer = number;
        peers[number] = from;
        break;
    case APPEND:
        append(number, frame + PEER_HEAD_BYTES, size - PEER_HEAD_BYTES, nullptr);
        break;
    case FLUSHED:
        partitions[number].flushed[from->peer] = get(&index, 8);
        commit(&partitions[number]);
    }
}

bool end_partitions_round() {
    static const uint8_t sector[SECTOR_BYTES];
    for (int file = 0; file < MARK_FILES; file++)
        if (unwritten_marks >> file & 1) MUST(pwrite(mark_files[file], sector, sizeof sector, 0) == sizeof sector);
    bool had_commits = has_commits;
    unwritten_marks = 0;
    has_commits = false;
    return had_commits;
}
