/* Makes a broker slow while it runs. It is loaded with LD_PRELOAD.
 *
 * While the file $SLOW_FLUSHES exists, each flush takes as many milliseconds more as the file has bytes.
 * $DETOURS has pairs of ports, such as
 * "7071:8001 7171:8002 ": a connection to the first goes to the second, where a relay can delay it. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void delay() {
    const char *file = getenv("SLOW_FLUSHES");
    struct stat status;
    if (file && stat(file, &status) == 0) usleep(status.st_size * 1000);
}

int fdatasync(int file) {
    delay();
    return syscall(SYS_fdatasync, file);
}

int fsync(int file) {
    delay();
    return syscall(SYS_fsync, file);
}

int msync(void *address, size_t length, int flags) {
    delay();
    return syscall(SYS_msync, address, length, flags);
}

int connect(int socket, const struct sockaddr *address, socklen_t length) {
    const char *rest = getenv("DETOURS");
    int from, to, used;
    while (rest && address->sa_family == AF_INET && sscanf(rest, "%d:%d%n", &from, &to, &used) == 2) {
        struct sockaddr_in detour = *(const struct sockaddr_in *)address;
        if (ntohs(detour.sin_port) == from) {
            detour.sin_port = htons(to);
            return syscall(SYS_connect, socket, &detour, sizeof detour);
        }
        rest += used;
    }
    return syscall(SYS_connect, socket, address, length);
}
