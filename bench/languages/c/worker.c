// The worker of the C client, with a thread for each caller: see ../README.md.
#include <inttypes.h>
#include <pthread.h>
#include <time.h>

#include "check.h"
#include "features.h"

enum { KEY_BYTES_MAX = 64, CLIENTS_MAX = 64, PRIME = 7919 };

typedef struct {
    char feature[32], key[32];
    size_t count, bytes, callers, clients;
    uint64_t revision;
    double seconds;
} request;

typedef struct {
    pthread_t id;
    const feature *feature;
    caller caller;
    char key[KEY_BYTES_MAX];
    double end;
    size_t steps;
} thread;

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return (double)time.tv_sec + (double)time.tv_nsec / 1e9;
}

static void *allocate(size_t count, size_t size) {
    void *memory = calloc(count + 1, size);
    EXPECT(memory);
    return memory;
}

// Writes the key with that number below the prefix into `text`.
static d_engine_bytes child(const request *r, size_t number, char text[KEY_BYTES_MAX]) {
    snprintf(text, KEY_BYTES_MAX, "%s%07zu", r->key, number);
    return d_engine_text(text);
}

static void *repeat(void *argument) {
    thread *t = argument;
    for (; t->steps == 0 || now() < t->end; t->steps++) t->feature->step(&t->caller);
    return NULL;
}

static void measure(const request *r, const feature *feature, d_engine_client **clients) {
    char(*texts)[KEY_BYTES_MAX] = allocate(r->count, sizeof *texts);
    d_engine_bytes *keys = allocate(r->count, sizeof *keys);
    for (size_t i = 0; i < r->count; i++) keys[i] = child(r, i * PRIME % r->count, texts[i]);
    uint8_t *value = allocate(r->bytes, 1);
    thread *threads = allocate(r->callers, sizeof *threads);
    for (size_t i = 0; i < r->callers; i++) {
        threads[i].feature = feature;
        threads[i].caller = (caller){
            .client = clients[i % r->clients],
            .name = d_engine_text(r->key),
            .own_key = child(r, i, threads[i].key),
            .keys = keys,
            .count = r->count,
            .value = {value, r->bytes},
            .revision = r->revision,
        };
        if (feature->prepare) feature->prepare(&threads[i].caller);
    }
    puts("ready");
    getchar();

    double began = now();
    for (thread *t = threads; t < threads + r->callers; t++) {
        t->end = began + r->seconds;
        EXPECT(pthread_create(&t->id, NULL, repeat, t) == 0);
    }
    size_t steps = 0;
    for (thread *t = threads; t < threads + r->callers; t++) {
        pthread_join(t->id, NULL);
        steps += t->steps;
    }
    double elapsed = now() - began;

    // Before the result, after which the next library is measured.
    for (thread *t = threads; t < threads + r->callers; t++) finish(&t->caller);
    free(threads);
    free(value);
    free(keys);
    free(texts);
    printf("%zu %.9f\n", steps, elapsed);
}

int main(int count, char **arguments) {
    EXPECT(count == 2);
    setvbuf(stdout, NULL, _IOLBF, 0);
    d_engine_client_options options = {.size = sizeof options, .endpoints = arguments[1], .call_timeout_ms = 30000};
    d_engine_client *clients[CLIENTS_MAX] = {NULL};
    for (char line[256]; fgets(line, sizeof line, stdin);) {
        request r;
        int fields = sscanf(line, "%31s %31s %zu %zu %" SCNu64 " %zu %zu %lf", r.feature, r.key, &r.count, &r.bytes,
                            &r.revision, &r.callers, &r.clients, &r.seconds);
        EXPECT(fields == 8 && r.clients <= CLIENTS_MAX);
        for (size_t i = 0; i < r.clients; i++) {
            if (!clients[i]) OK(d_engine_client_new(&options, &clients[i], NULL));
        }
        const feature *feature = find_feature(r.feature);
        if (feature) {
            measure(&r, feature, clients);
        } else {
            puts("unsupported");
        }
    }
    return 0;
}
