/* The command line and the start. Start the brokers in the order of their ids. */
#include "bare.h"

#include <fcntl.h>
#include <unistd.h>

static const char USAGE[] = "usage: bare [-v] [-t PEM_FILE] ID CLIENT_PORT:PEER_PORT:DIALLED_PORT...\n"
                            "-v rations the flushes, and -t turns TLS on. Each broker has its three ports.\n";

struct options options;

static bool read_options(int count, char **words) {
    for (int flag; (flag = getopt(count, words, "vt:")) != -1;) {
        if (flag == '?') return false;
        if (flag == 'v') options.on_volume = true;
        if (flag == 't') options.tls_file = optarg;
    }
    options.brokers = count - optind - 1;
    if (options.brokers < 1 || options.brokers > BROKERS_MAX) return false;
    for (int broker = 0; broker < options.brokers; broker++) {
        typeof(*options.ports) *ports = &options.ports[broker];
        if (sscanf(words[optind + 1 + broker], "%d:%d:%d", &ports->client, &ports->peer, &ports->dialled) != 3)
            return false;
    }
    return sscanf(words[optind], "%d", &options.id) == 1 && options.id >= 0 && options.id < options.brokers;
}

int create_file(const char *kind, int number, size_t size) {
    static const uint8_t zeros[64 << 10];
    char name[64];
    snprintf(name, sizeof name, "%d-%s-%d", options.id, kind, number);
    int file = open(name, O_RDWR | O_CREAT | O_TRUNC, 0600);
    MUST(file >= 0);
    for (size_t at = 0; at < size; at += sizeof zeros) MUST(write(file, zeros, sizeof zeros) == sizeof zeros);
    MUST(!size || fsync(file) == 0);
    return file;
}

int main(int count, char **words) {
    if (!read_options(count, words)) {
        fputs(USAGE, stderr);
        return 2;
    }
    open_partitions();
    open_sockets();
    start_journal();
    for (int peer = 0; peer < options.id; peer++) greet_peer(peer);
    start_shard();
    puts("ready");
    fflush(stdout);
    serve_sockets();
}
