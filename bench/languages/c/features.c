// The steps of the C client, with its blocking calls.
#include "features.h"

#include <string.h>
#include <time.h>

#include "check.h"

enum { SHORT_TTL_MS = 10000, LONG_TTL_MS = 60000, TIMEOUT_MS = 30000 };

static void get(caller *c) {
    d_engine_answer *answer;
    OK(d_engine_get(c->client, c->own_key, NULL, &answer));
    d_engine_answer_free(answer);
}

static void put(caller *c) { OK(d_engine_put(c->client, c->own_key, c->value, NULL, NULL)); }

static void txn(caller *c) {
    d_engine_txn *txn = d_engine_txn_new();
    d_engine_txn_if_version(txn, c->name, D_ENGINE_EQUAL, 0);
    for (size_t i = 0; i < c->count; i++) d_engine_txn_put(txn, c->keys[i], c->value, NULL);
    OK(d_engine_txn_commit(c->client, txn, NULL, NULL));
    d_engine_txn_free(txn);
}

static void counter(caller *c) { OK(d_engine_increment(c->client, c->name, 1, NULL, NULL)); }

static uint64_t grant(caller *c, uint64_t ttl_ms) {
    d_engine_answer *answer;
    OK(d_engine_lease_grant(c->client, ttl_ms, 0, &answer));
    uint64_t lease = d_engine_answer_lease(answer);
    d_engine_answer_free(answer);
    return lease;
}

static void lease(caller *c) { OK(d_engine_lease_revoke(c->client, grant(c, SHORT_TTL_MS), 0, NULL)); }

static void grant_long(caller *c) { c->lease = grant(c, LONG_TTL_MS); }

static void renew(caller *c) { OK(d_engine_lease_renew(c->client, c->lease, 0, NULL)); }

static void release(d_engine_lock *lock) {
    OK(d_engine_lock_release(lock, 0, NULL));
    d_engine_lock_free(lock);
}

static void keep(caller *c) {
    d_engine_lock *kept;
    OK(d_engine_lease_keep(c->client, SHORT_TTL_MS, 0, &kept, NULL));
    release(kept);
}

static void expect_keys(caller *c, d_engine_answer *answer) {
    size_t count;
    d_engine_answer_key_values(answer, &count);
    EXPECT(count == c->count);
    d_engine_answer_free(answer);
}

static void get_many(caller *c) {
    d_engine_answer *answer;
    OK(d_engine_get_many(c->client, c->keys, c->count, NULL, &answer));
    expect_keys(c, answer);
}

static void list(caller *c) {
    d_engine_answer *answer;
    OK(d_engine_range(c->client, d_engine_prefix(c->name), NULL, &answer));
    expect_keys(c, answer);
}

static void open_watch(caller *c) {
    d_engine_watch_options options = {.size = sizeof options, .from_revision = c->revision};
    OK(d_engine_watch_open(c->client, d_engine_prefix(c->name), &options, &c->watch, NULL));
}

static void receive(caller *c) {
    for (size_t received = 0, events; received < c->count; received += events) {
        d_engine_answer *answer;
        OK(d_engine_watch_next(c->watch, TIMEOUT_MS, &answer));
        d_engine_answer_events(answer, &events);
        d_engine_answer_free(answer);
    }
    finish(c);
}

static void catch_up(caller *c) {
    open_watch(c);
    receive(c);
}

static void open_cache(caller *c) { OK(d_engine_cache_open(c->client, d_engine_prefix(c->name), TIMEOUT_MS, &c->cache, NULL)); }

static void cache_update(caller *c) { OK(d_engine_cache_wait(c->cache, c->revision, TIMEOUT_MS, NULL)); }

static void cache_load(caller *c) {
    open_cache(c);
    finish(c);
}

static void cache_get(caller *c) {
    for (size_t i = 0; i < c->count; i++) {
        d_engine_answer *answer;
        OK(d_engine_cache_get(c->cache, c->keys[i], &answer));
        EXPECT(d_engine_answer_key_value(answer));
        d_engine_answer_free(answer);
    }
}

static void cache_scan(caller *c) {
    d_engine_answer *answer;
    OK(d_engine_cache_range(c->cache, d_engine_all_keys(), &answer));
    expect_keys(c, answer);
}

static void register_and_close(caller *c) {
    d_engine_registration *registration;
    OK(d_engine_register(c->client, c->name, c->value, NULL, &registration, NULL));
    OK(d_engine_registration_close(registration, 0, NULL));
    d_engine_registration_free(registration);
}

static void once(caller *c) {
    // The scheduled times of the job, from yesterday on.
    static uint64_t scheduled_ms;
    scheduled_ms = scheduled_ms ? scheduled_ms + 1 : (uint64_t)(time(NULL) - 86400) * 1000;
    d_engine_lock *run;
    OK(d_engine_once(c->client, c->name, scheduled_ms, NULL, &run, NULL));
    OK(d_engine_once_finish(run, NULL, 0, NULL));
    d_engine_lock_free(run);
}

static void acquire_and_release(caller *c, uint64_t permits) {
    d_engine_lock_options options = {.size = sizeof options, .permits = permits};
    d_engine_lock *lock;
    OK(d_engine_lock_acquire(c->client, c->name, &options, &lock, NULL));
    release(lock);
}

static void lock(caller *c) { acquire_and_release(c, 1); }

static void semaphore(caller *c) { acquire_and_release(c, c->count); }

static void elect(caller *c) {
    d_engine_lock *leadership;
    OK(d_engine_election_campaign(c->client, c->name, c->value, NULL, &leadership, NULL));
    release(leadership);
}

static const feature FEATURES[] = {
    {"get", get, NULL},
    {"put", put, NULL},
    {"txn", txn, NULL},
    {"counter", counter, NULL},
    {"lease", lease, NULL},
    {"renew", renew, grant_long},
    {"keep", keep, NULL},
    {"getmany", get_many, NULL},
    {"list", list, NULL},
    {"catchup", catch_up, NULL},
    {"watch", receive, open_watch},
    {"cacheupdate", cache_update, open_cache},
    {"cacheload", cache_load, NULL},
    {"cacheget", cache_get, open_cache},
    {"cachescan", cache_scan, open_cache},
    {"register", register_and_close, NULL},
    {"once", once, NULL},
    {"lock", lock, NULL},
    {"elect", elect, NULL},
    {"semaphore", semaphore, NULL},
};

const feature *find_feature(const char *name) {
    for (size_t i = 0; i < sizeof FEATURES / sizeof *FEATURES; i++) {
        if (strcmp(FEATURES[i].name, name) == 0) return &FEATURES[i];
    }
    return NULL;
}

void finish(caller *c) {
    d_engine_watch_free(c->watch);
    d_engine_cache_free(c->cache);
    c->watch = NULL;
    c->cache = NULL;
}
