/* Growing buffers, and big-endian fields. A reader trusts its bytes: it has no end. */
#pragma once
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Ends the program unless the condition holds. It is always evaluated. */
#define MUST(condition) \
    ((condition) ? (void)0 : (fprintf(stderr, "%s:%d: %s: %m\n", __FILE__, __LINE__, #condition), exit(1)))

struct buffer {
    uint8_t *at;
    size_t size, room;
};

struct reader {
    const uint8_t *at;
};

/* Makes a buffer longer, and returns the new bytes. */
static inline uint8_t *grow(struct buffer *buffer, size_t size) {
    if (buffer->size + size > buffer->room) {
        buffer->room = 2 * (buffer->size + size) + 128;
        MUST(buffer->at = realloc(buffer->at, buffer->room));
    }
    buffer->size += size;
    return buffer->at + buffer->size - size;
}

static inline void add(struct buffer *buffer, const void *bytes, size_t size) {
    if (size) memcpy(grow(buffer, size), bytes, size);
}

/* Writes a number of `size` bytes. */
static inline void set(uint8_t *at, int size, int64_t value) {
    for (; size--; value >>= 8) at[size] = value;
}

static inline void put(struct buffer *buffer, int size, int64_t value) { set(grow(buffer, size), size, value); }

static inline void put_text(struct buffer *buffer, const char *text) {
    put(buffer, 2, strlen(text));
    add(buffer, text, strlen(text));
}

/* Reads a signed number of `size` bytes. */
static inline int64_t get(struct reader *reader, int size) {
    int64_t value = (int8_t)*reader->at++;
    while (--size) value = value * 256 + *reader->at++;
    return value;
}

/* Reads a number, and copies it to `to`. */
static inline int64_t echo(struct reader *reader, int size, struct buffer *to) {
    add(to, reader->at, size);
    return get(reader, size);
}

/* Skips a field whose length has `size` bytes. */
static inline void skip_field(struct reader *reader, int size) {
    int64_t length = get(reader, size);
    reader->at += length > 0 ? length : 0;
}

/* Reads such a field, and copies it to `to`. */
static inline void echo_field(struct reader *reader, int size, struct buffer *to) {
    const uint8_t *from = reader->at;
    skip_field(reader, size);
    add(to, from, reader->at - from);
}
