// The calls that coordinate processes: compare-and-swap, ranges, leases, watches, locks, a cache and a registration.
//
//     cc coordination.c $(pkg-config --cflags --libs d_engine) -o coordination
//     D_ENGINE_ENDPOINTS=127.0.0.1:9081 ./coordination
#include <d_engine.h>
#include <stdio.h>
#include <stdlib.h>

// Ends the program if a call failed; otherwise returns its answer, which the caller frees.
static d_engine_answer *checked(int code, d_engine_answer *answer) {
    if (code != D_ENGINE_OK) {
        fprintf(stderr, "%s\n", d_engine_answer_message(answer));
        exit(1);
    }
    return answer;
}

static void print(const char *what, d_engine_key_value kv) {
    printf("%s %.*s = %.*s\n", what, (int)kv.key.len, (const char *)kv.key.data, (int)kv.value.len,
           (const char *)kv.value.data);
}

// One update can have several events. After D_ENGINE_DEADLINE_EXCEEDED, an application can just ask again.
static void print_events(const d_engine_watch *watch, size_t expected) {
    for (size_t seen = 0, count = 0; seen < expected; seen += count) {
        d_engine_answer *answer = NULL;
        int code = d_engine_watch_next(watch, 60000, &answer);
        const d_engine_event *events = d_engine_answer_events(checked(code, answer), &count);
        for (size_t i = 0; i < count; i++) print(events[i].kind == D_ENGINE_PUT ? "put" : "deleted", events[i].kv);
        d_engine_answer_free(answer);
    }
}

int main(void) {
    d_engine_client *client = NULL;
    d_engine_answer *answer = NULL;
    // A longer timeout than the default of 5 seconds.
    d_engine_client_options patient = {.size = sizeof patient, .call_timeout_ms = 60000};
    int code = d_engine_client_connect(&patient, &client, &answer);
    d_engine_answer_free(checked(code, answer));

    // Remove what an earlier run has left behind.
    code = d_engine_delete_range(client, d_engine_prefix(d_engine_text("workers/")), NULL, &answer);
    d_engine_answer_free(checked(code, answer));

    // Once the watch is open, it misses no change.
    d_engine_watch *watch = NULL;
    code = d_engine_watch_open(client, d_engine_prefix(d_engine_text("workers/")), NULL, &watch, &answer);
    d_engine_answer_free(checked(code, answer));

    // Keys attached to a lease are deleted when it ends. It expires unless d_engine_lease_renew renews it in time.
    code = d_engine_lease_grant(client, 60000, 0, &answer);
    uint64_t lease = d_engine_answer_lease(checked(code, answer));
    d_engine_answer_free(answer);

    // NULL: write only if the key does not exist. An empty value would be something else.
    d_engine_swap_options leased = {.size = sizeof leased, .lease = lease};
    for (int attempt = 1; attempt <= 2; attempt++) {
        code = d_engine_compare_and_swap(client, d_engine_text("workers/1"), NULL, d_engine_text("10.0.0.1"), &leased, &answer);
        if (code == D_ENGINE_MISMATCH) {
            print("already registered:", *d_engine_answer_key_value(answer));
        } else {
            checked(code, answer);
            printf("registered\n");
        }
        d_engine_answer_free(answer);
    }
    code = d_engine_lease_renew(client, lease, 0, NULL);
    d_engine_put(client, d_engine_text("workers/2"), d_engine_text("10.0.0.2"), NULL, NULL);

    code = d_engine_range(client, d_engine_prefix(d_engine_text("workers/")), NULL, &answer);
    size_t count = 0;
    const d_engine_key_value *workers = d_engine_answer_key_values(checked(code, answer), &count);
    for (size_t i = 0; i < count; i++) print("worker", workers[i]);
    d_engine_answer_free(answer);

    // Several keys at once: one entry for each, in the same order.
    d_engine_bytes names[] = {d_engine_text("workers/1"), d_engine_text("workers/7")};
    code = d_engine_get_many(client, names, 2, NULL, &answer);
    const d_engine_key_value *found = d_engine_answer_key_values(checked(code, answer), &count);
    for (size_t i = 0; i < count; i++) {
        printf("%s %s\n", (const char *)names[i].data, found[i].version ? "exists" : "is missing");
    }
    d_engine_answer_free(answer);

    code = d_engine_lease_revoke(client, lease, 0, &answer);
    printf("revoking the lease deleted %d key\n", (int)d_engine_answer_deleted(checked(code, answer)));
    d_engine_answer_free(answer);
    d_engine_delete(client, d_engine_text("workers/2"), NULL, NULL);

    print_events(watch, 4);
    d_engine_watch_free(watch);

    // The lock is renewed in the background. Send its token along with writes to the resource that it protects.
    d_engine_lock *lock = NULL, *other = NULL;
    code = d_engine_lock_acquire(client, d_engine_text("nightly-report"), NULL, &lock, &answer);
    d_engine_answer_free(checked(code, answer));
    // For work that is left to the holder: this does not wait.
    code = d_engine_lock_now(client, d_engine_text("nightly-report"), NULL, &other, NULL);
    printf("%s, %s\n", code == D_ENGINE_LOCKED ? "exclusive" : "acquired twice",
           d_engine_lock_lost(lock, 0) ? "lost" : "held");
    code = d_engine_lock_release(lock, 0, &answer);
    d_engine_answer_free(checked(code, answer));
    d_engine_lock_free(lock);

    // Reading a cache needs no server. d_engine_cache_wait waits until it has a write of your own.
    d_engine_cache *cache = NULL;
    code = d_engine_cache_open(client, d_engine_prefix(d_engine_text("config/")), 0, &cache, &answer);
    d_engine_answer_free(checked(code, answer));
    code = d_engine_put(client, d_engine_text("config/color"), d_engine_text("blue"), NULL, &answer);
    uint64_t written = d_engine_answer_revision(checked(code, answer));
    d_engine_answer_free(answer);
    code = d_engine_cache_wait(cache, written, 60000, &answer);
    d_engine_answer_free(checked(code, answer));
    code = d_engine_cache_get(cache, d_engine_text("config/color"), &answer);
    print("cached", *d_engine_answer_key_value(checked(code, answer)));
    d_engine_answer_free(answer);

    // The changes of a cache are read like those of any watch. This answer has the keys from which they start.
    code = d_engine_cache_watch(cache, &watch, &answer);
    d_engine_answer_free(checked(code, answer));

    // A registration keeps its key present until it is closed, and writes it again after an outage.
    d_engine_registration *registration = NULL;
    d_engine_register_options lasting = {.size = sizeof lasting, .ttl_ms = 60000};
    code = d_engine_register(client, d_engine_text("config/api"), d_engine_text("starting"), &lasting, &registration, &answer);
    d_engine_answer_free(checked(code, answer));
    code = d_engine_registration_update(registration, d_engine_text("ready"), &answer);
    d_engine_answer_free(checked(code, answer));
    code = d_engine_registration_wait(registration, 60000, &answer);
    d_engine_answer_free(checked(code, answer));
    code = d_engine_registration_close(registration, 60000, &answer);
    d_engine_answer_free(checked(code, answer));
    d_engine_registration_free(registration);
    print_events(watch, 3);
    d_engine_watch_free(watch);
    d_engine_cache_free(cache);

    d_engine_client_close(client, 1000);
    d_engine_client_free(client);
    return 0;
}
