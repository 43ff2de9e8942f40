/* Just enough of Kafka's protocol for ../fleet: one topic, one group with one member, and one old version of each
 * request. Only the shard's thread runs this. */
#include "bare.h"

enum {
    PRODUCE = 0,
    FETCH = 1,
    METADATA = 3,
    OFFSET_COMMIT = 8,
    OFFSET_FETCH = 9,
    FIND_COORDINATOR = 10,
    JOIN_GROUP = 11,
    HEARTBEAT = 12,
    SYNC_GROUP = 14,
    API_VERSIONS = 18,
    CREATE_TOPICS = 19,
    INIT_PRODUCER_ID = 22,
};
enum { NO_ERROR = 0, UNSUPPORTED_VERSION = 35 };

static const struct { int api, version; } SERVED[] = {
    {PRODUCE, 3},    {FETCH, 4},     {METADATA, 4},   {OFFSET_COMMIT, 2}, {OFFSET_FETCH, 1},  {FIND_COORDINATOR, 0},
    {JOIN_GROUP, 0}, {HEARTBEAT, 0}, {SYNC_GROUP, 0}, {API_VERSIONS, 0},  {CREATE_TOPICS, 2}, {INIT_PRODUCER_ID, 0},
};
static const char MEMBER[] = "only";
/* Bytes of an answer's correlation id, and of a Fetch before its topics. */
enum { CORRELATION_BYTES = 4, FETCH_HEAD_BYTES = 17 };

/* A loop over the partitions of a request. It repeats their topics and numbers in the answer. */
#define EACH_PARTITION(in, out, number)                                                  \
    for (int topics = echo(in, 4, out); topics-- > 0 && (echo_field(in, 2, out), true);) \
        for (int left = echo(in, 4, out), number; left-- && (number = echo(in, 4, out)) >= 0;)

static struct request *waiting_fetch;

void send_answers(struct connection *to) {
    for (struct request *request; (request = to->first) && !request->waits;) {
        send_frame(to, request->answer.at, request->answer.size, nullptr, 0);
        to->first = request->next;
        free(request->answer.at);
        free(request->fetch.at);
        free(request);
    }
}

static void produce(struct request *request, struct reader *in, struct buffer *out) {
    skip_field(in, 2); /* transactional id */
    get(in, 6);        /* acks, timeout */
    EACH_PARTITION(in, out, number) {
        int length = get(in, 4);
        put(out, 2, NO_ERROR);
        put(out, 8, partitions[number].end_offset);
        put(out, 8, -1); /* time of the append */
        request->waits++;
        append(number, in->at, length, request);
        in->at += length;
    }
    put(out, 4, 0); /* throttle */
}

/* Writes the answer of a fetch. If that has no records, the fetch waits without a time limit. */
static void try_fetch(struct request *request) {
    struct reader *in = &(struct reader){request->fetch.at + FETCH_HEAD_BYTES};
    struct buffer *out = &request->answer;
    out->size = CORRELATION_BYTES;
    put(out, 4, 0); /* throttle */
    request->waits = 1;
    EACH_PARTITION(in, out, number) {
        struct partition *partition = &partitions[number];
        struct entry *entries = partition->entries;
        int64_t offset = get(in, 8), index = partition->committed, size = 0;
        get(in, 4); /* limit of bytes */
        while (index > 0 && index > partition->appended - KEPT && entries[(index - 1) % KEPT].end_offset > offset) {
            size += entries[--index % KEPT].batch.size;
            request->waits = 0;
        }
        put(out, 2, NO_ERROR);
        put(out, 8, partition->committed_offset); /* high watermark */
        put(out, 8, partition->committed_offset); /* last stable offset */
        put(out, 4, 0);                           /* aborted transactions */
        put(out, 4, size);
        for (; index < partition->committed; index++)
            add(out, entries[index % KEPT].batch.at, entries[index % KEPT].batch.size);
    }
    waiting_fetch = request->waits ? request : nullptr;
}

void retry_fetch() {
    struct request *request = waiting_fetch;
    if (!request) return;
    try_fetch(request);
    send_answers(request->from);
}

static void put_broker(struct buffer *out, int broker) {
    put(out, 4, broker);
    put_text(out, "127.0.0.1");
    put(out, 4, options.ports[broker].client);
}

static void put_partition(struct buffer *out, int number) {
    int leader = number % options.brokers;
    put(out, 2, NO_ERROR);
    put(out, 4, number);
    put(out, 4, leader);
    /* The replicas, and those in sync. */
    for (int list = 0; list < 2; list++) {
        put(out, 4, 1);
        put(out, 4, leader);
    }
}

static void metadata(struct reader *in, struct buffer *out) {
    put(out, 4, 0); /* throttle */
    put(out, 4, options.brokers);
    for (int broker = 0; broker < options.brokers; broker++) {
        put_broker(out, broker);
        put(out, 2, -1); /* rack */
    }
    put(out, 2, -1); /* cluster id */
    put(out, 4, 0);  /* controller */
    int topics = get(in, 4);
    put(out, 4, topics > 0 ? topics : 0);
    while (topics-- > 0) {
        put(out, 2, NO_ERROR);
        echo_field(in, 2, out); /* name */
        put(out, 1, false);     /* whether it is internal */
        put(out, 4, PARTITIONS);
        for (int number = 0; number < PARTITIONS; number++) put_partition(out, number);
    }
}

static void api_versions(int version, struct buffer *out) {
    size_t count = sizeof SERVED / sizeof *SERVED;
    put(out, 2, version ? UNSUPPORTED_VERSION : NO_ERROR);
    put(out, 4, count);
    for (size_t at = 0; at < count; at++) {
        put(out, 2, SERVED[at].api);
        put(out, 2, SERVED[at].version);
        put(out, 2, SERVED[at].version);
    }
}

static void create_topic(struct reader *in, struct buffer *out) {
    put(out, 4, 0);         /* throttle */
    echo(in, 4, out);       /* number of topics */
    echo_field(in, 2, out); /* name */
    put(out, 2, NO_ERROR);
    put(out, 2, -1); /* message */
}

/* Makes the member the leader, with its first protocol. */
static void join_group(struct reader *in, struct buffer *out) {
    skip_field(in, 2); /* group */
    get(in, 4);        /* session timeout */
    skip_field(in, 2); /* member */
    skip_field(in, 2); /* kind of protocols */
    get(in, 4);        /* their number */
    put(out, 2, NO_ERROR);
    put(out, 4, 1);         /* generation */
    echo_field(in, 2, out); /* protocol */
    put_text(out, MEMBER);  /* leader */
    put_text(out, MEMBER);
    put(out, 4, 1); /* number of members */
    put_text(out, MEMBER);
    echo_field(in, 4, out); /* subscription */
}

static void skip_membership(struct reader *in) {
    skip_field(in, 2); /* group */
    get(in, 4);        /* generation */
    skip_field(in, 2); /* member */
}

static void sync_group(struct reader *in, struct buffer *out) {
    skip_membership(in);
    get(in, 4);        /* number of assignments */
    skip_field(in, 2); /* member */
    put(out, 2, NO_ERROR);
    echo_field(in, 4, out); /* assignment */
}

static void offset_fetch(struct reader *in, struct buffer *out) {
    skip_field(in, 2); /* group */
    EACH_PARTITION(in, out, number) {
        put(out, 8, 0); /* offset */
        put_text(out, "");
        put(out, 2, NO_ERROR);
    }
}

/* Stores nothing. */
static void offset_commit(struct reader *in, struct buffer *out) {
    skip_membership(in);
    get(in, 8); /* retention */
    EACH_PARTITION(in, out, number) {
        get(in, 8);        /* offset */
        skip_field(in, 2); /* its metadata */
        put(out, 2, NO_ERROR);
    }
}

void on_client_frame(struct connection *from, const uint8_t *frame, size_t size) {
    struct request *request = calloc(1, sizeof *request);
    request->from = from;
    *(from->first ? &from->last->next : &from->first) = request;
    from->last = request;
    struct reader *in = &(struct reader){frame};
    struct buffer *out = &request->answer;
    int api = get(in, 2), version = get(in, 2);
    echo(in, CORRELATION_BYTES, out);
    skip_field(in, 2); /* client id */
    switch (api) {
    case PRODUCE: produce(request, in, out); break;
    case METADATA: metadata(in, out); break;
    case API_VERSIONS: api_versions(version, out); break;
    case CREATE_TOPICS: create_topic(in, out); break;
    case JOIN_GROUP: join_group(in, out); break;
    case SYNC_GROUP: sync_group(in, out); break;
    case OFFSET_FETCH: offset_fetch(in, out); break;
    case OFFSET_COMMIT: offset_commit(in, out); break;
    case HEARTBEAT: put(out, 2, NO_ERROR); break;
    case FETCH:
        add(&request->fetch, in->at, frame + size - in->at);
        try_fetch(request);
        break;
    case INIT_PRODUCER_ID:
        put(out, 4, 0); /* throttle */
        put(out, 2, NO_ERROR);
        put(out, 8, from->fd); /* producer id */
        put(out, 2, 0);        /* epoch */
        break;
    case FIND_COORDINATOR:
        put(out, 2, NO_ERROR);
        put_broker(out, 0);
        break;
    default: MUST(!"the request is served");
    }
    send_answers(from);
}
