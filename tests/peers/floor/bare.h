/* A server that does only the unavoidable work for small, replicated, flushed writes. It shows a machine's floor.
 *
 * It has Flowstone's kinds of threads, and the writes of Flowstone 0.4.0. Partition P is led by broker P % brokers.
 * The leader checks a batch's checksum, stamps it, sends it to the followers, and answers when it and one follower
 * have flushed it in their journals.
 *
 *     sockets.c  --frames-->  shard.c, which runs kafka.c and partitions.c  --entries-->  journal.c
 *                <--frames--                                                <--flushed--
 *
 * It is no broker. It has no elections, heartbeats, logins, indexes, metrics or recovery. It never flushes a segment,
 * trusts every byte, listens only on loopback, and ends at any fault.
 * Goals are ratios to it, so keep its work as it is. */
#pragma once
#define _GNU_SOURCE

#include "bytes.h"

enum { PARTITIONS = 24, BROKERS_MAX = 3 };
/* Number of batches that a partition keeps in memory, for its reader and its flushes. */
enum { KEPT = 1024 };
enum { READ_BYTES = 64 << 10 };

/* ---- main.c ---- */

extern struct options {
    int id, brokers;
    /* For each broker: where it listens for clients, where for brokers, and where the others reach the latter. */
    struct { int client, peer, dialled; } ports[BROKERS_MAX];
    /* Whether flushes are rationed as by ../peers/volume.c. */
    bool on_volume;
    /* File with a certificate and its key; nullptr without TLS. */
    const char *tls_file;
} options;

/* Creates a file of `size` flushed zeros in the working directory, and opens it. */
int create_file(const char *kind, int number, size_t size);

/* ---- sockets.c ---- */

enum { CLIENT = -1 };

struct connection {
    int fd;
    /* The broker at the other end, or CLIENT. */
    int peer;
    bool is_closed;
    struct ssl_st *tls;
    /* Bytes of incomplete frames; bytes for the socket. */
    struct buffer in, wire;
    /* The outbox's lock guards these: frames to send, and whether the outbox lists this connection. */
    struct buffer out;
    bool is_dirty;
    /* The shard's thread owns these: the unanswered requests, in their order. */
    struct request *first, *last;
    uint8_t received[READ_BYTES];
};

void open_sockets();
/* Connects to a broker that is already running. */
struct connection *dial(int peer);
/* Queues a frame. All frames of one round of the shard leave with one write for each connection. */
void send_frame(struct connection *to, const void *head, size_t head_size, const void *rest, size_t rest_size);
/* Wakes the thread for sockets if frames were queued. */
void end_sending();
[[noreturn]] void serve_sockets();

/* ---- shard.c ---- */

void start_shard();
/* Hands a copy of a connection's frame to the shard. Without a connection, the bytes are the places of a flush. */
void post(struct connection *from, const void *bytes, size_t size);

/* ---- journal.c ---- */

/* Names a batch. */
struct place {
    int64_t partition, index;
};

void start_journal();
void add_to_journal(struct place place, struct buffer batch);
/* Wakes a thread of the journal if one is needed for the entries that wait. */
void call_journal();

/* ---- partitions.c ---- */

struct entry {
    struct buffer batch;
    int64_t end_offset;
    bool is_flushed;
    /* The request that has brought the batch; nullptr on a follower. */
    struct request *waiter;
};

extern struct partition {
    struct entry entries[KEPT];
    /* Numbers of batches. */
    int64_t appended, committed, flushed[BROKERS_MAX];
    int64_t end_offset, committed_offset, file_end;
    int file;
    /* Gathers the bytes of the next write to the segment. */
    struct buffer unwritten;
} partitions[PARTITIONS];

void open_partitions();
void greet_peer(int peer);
void append(int partition, const uint8_t *batch, size_t size, struct request *waiter);
void on_peer_frame(struct connection *from, const uint8_t *frame, size_t size);
void on_flushed(const struct place *places, size_t count);
/* Writes the flushed indexes of a round. Returns whether the round has committed a batch. */
bool end_partitions_round();

/* ---- kafka.c ---- */

struct request {
    struct request *next;
    struct connection *from;
    /* The uncommitted batches of a Produce; 1 for a Fetch that waits. */
    int waits;
    struct buffer answer, fetch;
};

void on_client_frame(struct connection *from, const uint8_t *frame, size_t size);
/* Sends the answers that wait neither for a batch nor for an earlier answer. */
void send_answers(struct connection *to);
void retry_fetch();
