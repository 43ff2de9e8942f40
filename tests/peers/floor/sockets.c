/* The thread that reads and writes all sockets. A frame begins with its length, in 4 bytes. */
#include "bare.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <openssl/ssl.h>
#include <pthread.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>

/* An event of the poller has one of these, or the address of a connection. */
enum { WOKEN, CLIENT_CALLS, PEER_CALLS };
enum { LENGTH_BYTES = 4, EVENTS_MAX = 64 };

/* Lists the connections that have frames to send. */
static struct {
    pthread_mutex_t lock;
    struct buffer dirty;
} outbox = {.lock = PTHREAD_MUTEX_INITIALIZER};
/* Whether the shard's round has queued a frame. */
static bool has_output;

static int poller, wake_file, client_listener, peer_listener;
static SSL_CTX *tls;

/* ---- opening ---- */

static void watch(int fd, uintptr_t tag) {
    struct epoll_event wanted = {EPOLLIN | EPOLLET, {.u64 = tag}};
    MUST(epoll_ctl(poller, EPOLL_CTL_ADD, fd, &wanted) == 0);
}

static struct sockaddr_in loopback(int port) {
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

static int listen_at(int port, uintptr_t tag) {
    struct sockaddr_in address = loopback(port);
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    MUST(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)) == 0);
    MUST(bind(fd, (void *)&address, sizeof address) == 0 && listen(fd, 128) == 0);
    watch(fd, tag);
    return fd;
}

void open_sockets() {
    if (options.tls_file) {
        MUST(tls = SSL_CTX_new(TLS_method()));
        /* The cipher that the load's client and Flowstone's brokers choose. */
        MUST(SSL_CTX_set_ciphersuites(tls, "TLS_AES_128_GCM_SHA256"));
        MUST(SSL_CTX_use_certificate_chain_file(tls, options.tls_file));
        MUST(SSL_CTX_use_PrivateKey_file(tls, options.tls_file, SSL_FILETYPE_PEM));
    }
    poller = epoll_create1(0);
    wake_file = eventfd(0, 0);
    watch(wake_file, WOKEN);
    client_listener = listen_at(options.ports[options.id].client, CLIENT_CALLS);
    peer_listener = listen_at(options.ports[options.id].peer, PEER_CALLS);
}

static struct connection *adopt(int fd, int peer, void (*set_tls_role)(SSL *)) {
    struct connection *connection = calloc(1, sizeof *connection);
    connection->fd = fd;
    connection->peer = peer;
    MUST(setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)) == 0);
    if (tls) {
        connection->tls = SSL_new(tls);
        SSL_set_bio(connection->tls, BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
        set_tls_role(connection->tls);
    }
    watch(fd, (uintptr_t)connection);
    return connection;
}

struct connection *dial(int peer) {
    struct sockaddr_in address = loopback(options.ports[peer].dialled);
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    MUST(connect(fd, (void *)&address, sizeof address) == 0);
    return adopt(fd, peer, SSL_set_connect_state);
}

static void accept_all(int listener, int peer) {
    for (int fd; (fd = accept(listener, nullptr, nullptr)) >= 0;) adopt(fd, peer, SSL_set_accept_state);
}

/* ---- sending ---- */

/* The caller holds the outbox's lock. */
static void mark_dirty(struct connection *connection) {
    if (connection->is_dirty) return;
    connection->is_dirty = true;
    add(&outbox.dirty, &connection, sizeof connection);
}

void send_frame(struct connection *to, const void *head, size_t head_size, const void *rest, size_t rest_size) {
    pthread_mutex_lock(&outbox.lock);
    put(&to->out, LENGTH_BYTES, head_size + rest_size);
    add(&to->out, head, head_size);
    add(&to->out, rest, rest_size);
    mark_dirty(to);
    pthread_mutex_unlock(&outbox.lock);
    has_output = true;
}

void end_sending() {
    if (has_output) MUST(eventfd_write(wake_file, 1) == 0);
    has_output = false;
}

/* Turns the queued frames into the bytes for the socket. They stay queued during a handshake. */
static void seal(struct connection *connection) {
    struct buffer *out = &connection->out, *wire = &connection->wire;
    connection->is_dirty = false;
    wire->size = 0;
    if (!connection->tls) {
        add(wire, out->at, out->size);
        out->size = 0;
        return;
    }
    if (out->size && SSL_write(connection->tls, out->at, out->size) > 0) out->size = 0;
    BIO *sealed = SSL_get_wbio(connection->tls);
    int size = BIO_pending(sealed);
    BIO_read(sealed, grow(wire, size), size);
}

static void write_sockets() {
    static struct buffer spare;
    pthread_mutex_lock(&outbox.lock);
    struct buffer dirty = outbox.dirty;
    struct connection **listed = (void *)dirty.at;
    size_t count = dirty.size / sizeof *listed;
    for (size_t at = 0; at < count; at++) seal(listed[at]);
    outbox.dirty = spare;
    pthread_mutex_unlock(&outbox.lock);
    for (size_t at = 0; at < count; at++) {
        struct connection *to = listed[at];
        if (!to->is_closed && to->wire.size) send(to->fd, to->wire.at, to->wire.size, MSG_NOSIGNAL);
    }
    spare = dirty;
    spare.size = 0;
}

/* ---- receiving ---- */

static void unseal(struct connection *connection, int size) {
    bool was_open = SSL_is_init_finished(connection->tls);
    BIO *sealed = SSL_get_rbio(connection->tls);
    BIO_write(sealed, connection->received, size);
    while (BIO_pending(sealed) && (size = SSL_read(connection->tls, connection->received, READ_BYTES)) > 0)
        add(&connection->in, connection->received, size);
    if (was_open) return;
    /* The handshake may have an answer. */
    pthread_mutex_lock(&outbox.lock);
    mark_dirty(connection);
    pthread_mutex_unlock(&outbox.lock);
}

static void post_frames(struct connection *connection) {
    struct buffer *in = &connection->in;
    size_t used = 0;
    while (in->size - used >= LENGTH_BYTES) {
        struct reader frame = {in->at + used};
        size_t length = get(&frame, LENGTH_BYTES);
        if (length > in->size - used - LENGTH_BYTES) break;
        post(connection, frame.at, length);
        used += LENGTH_BYTES + length;
    }
    in->size -= used;
    if (used) memmove(in->at, in->at + used, in->size);
}

static void receive(struct connection *connection) {
    for (ssize_t size = READ_BYTES; size == READ_BYTES;) {
        size = recv(connection->fd, connection->received, READ_BYTES, MSG_DONTWAIT);
        if (size <= 0) {
            connection->is_closed |= size == 0 || errno != EAGAIN;
            return;
        }
        if (connection->tls) {
            unseal(connection, size);
        } else {
            add(&connection->in, connection->received, size);
        }
        post_frames(connection);
    }
}

[[noreturn]] void serve_sockets() {
    for (;;) {
        write_sockets();
        struct epoll_event ready[EVENTS_MAX];
        int count = epoll_wait(poller, ready, EVENTS_MAX, -1);
        for (int at = 0; at < count; at++) {
            switch (ready[at].data.u64) {
            case WOKEN: break;
            case CLIENT_CALLS: accept_all(client_listener, CLIENT); break;
            /* Its HELLO says which broker it is. */
            case PEER_CALLS: accept_all(peer_listener, 0); break;
            default: receive(ready[at].data.ptr);
            }
        }
    }
}
