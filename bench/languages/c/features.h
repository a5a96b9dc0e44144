#include <d_engine.h>

// What a step works with. The fields from `lease` on are set by its feature's `prepare`.
typedef struct {
    const d_engine_client *client;
    // The request's key, and the caller's key below it.
    d_engine_bytes name, own_key;
    // The `count` keys below the request's key, in a scattered order.
    const d_engine_bytes *keys;
    size_t count;
    d_engine_bytes value;
    uint64_t revision;

    uint64_t lease;
    d_engine_watch *watch;
    d_engine_cache *cache;
} caller;

typedef struct {
    const char *name;
    void (*step)(caller *);
    // May be NULL.
    void (*prepare)(caller *);
} feature;

// Returns NULL if the client lacks the feature.
const feature *find_feature(const char *name);

// Frees what `prepare` has opened.
void finish(caller *c);
