/* Loaded with LD_PRELOAD, it makes flushes of single files succeed without doing anything. Only for measurements. */
#include <stddef.h>

int fdatasync(int file) { return 0; }

int msync(void *address, size_t length, int flags) { return 0; }

int fsync(int file) { return 0; }
