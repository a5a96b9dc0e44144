// The blocking functions of the library, for the driver in conformance.c. Each call has its own thread.
#include "conformance.h"

#include <assert.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

// Longer than any scenario waits.
static const uint64_t LONG_MS = 600000;

struct task {
    json_int_t id;
    uint64_t timeout_ms;
    const d_engine_client *client;
    json_t *with;
    // Makes the call, and fills in the reply to a success.
    int32_t (*does)(struct task *task, d_engine_answer **answer, json_t *said);
    // The bytes of its arguments.
    uint8_t *held[8];
    size_t held_len;
    // The bounds of an increment.
    int64_t min, max;
};

static uint64_t number(const struct task *task, const char *name) {
    return (uint64_t)json_integer_value(json_object_get(task->with, name));
}

static bool flag(const struct task *task, const char *name) { return json_is_true(json_object_get(task->with, name)); }

static d_engine_bytes held(struct task *task, const json_t *text) {
    struct buffer bytes = bytes_of(text);
    assert(task->held_len < sizeof task->held / sizeof *task->held);
    task->held[task->held_len++] = bytes.data;
    return (d_engine_bytes){bytes.data, bytes.len};
}

static d_engine_bytes bytes(struct task *task, const char *name) { return held(task, json_object_get(task->with, name)); }

static d_engine_keys interval(struct task *task) {
    if (flag(task, "all")) return d_engine_all_keys();
    if (json_object_get(task->with, "prefix")) return d_engine_prefix(bytes(task, "prefix"));
    d_engine_bytes start = bytes(task, "start");
    return d_engine_between(start, bytes(task, "end"));
}

static int32_t consistency(const struct task *task) {
    const char *word = json_string_value(json_object_get(task->with, "consistency"));
    if (!word) return 0;
    return !strcmp(word, "linearizable") ? D_ENGINE_LINEARIZABLE : !strcmp(word, "lease") ? D_ENGINE_LEASE : D_ENGINE_EVENTUAL;
}

static json_t *key_value(const d_engine_key_value *kv) {
    if (!kv) return json_null();
    return json_pack("{s:o, s:o, s:I, s:I, s:I, s:I}", "key", text_of(kv->key.data, kv->key.len), "value",
                     text_of(kv->value.data, kv->value.len), "create_revision", (json_int_t)kv->create_revision, "mod_revision",
                     (json_int_t)kv->mod_revision, "version", (json_int_t)kv->version, "lease", (json_int_t)kv->lease);
}

static json_t *key_values(const d_engine_answer *answer) {
    size_t count;
    const d_engine_key_value *kvs = d_engine_answer_key_values(answer, &count);
    json_t *list = json_array();
    for (size_t i = 0; i < count; i++) json_array_append_new(list, key_value(kvs + i));
    return list;
}

static void give(json_t *said, const char *name, uint64_t number) { json_object_set_new(said, name, json_integer((json_int_t)number)); }

static void free_held(struct task *task) {
    while (task->held_len) free(task->held[--task->held_len]);
}

static d_engine_put_options putting(const struct task *task) {
    return (d_engine_put_options){.size = sizeof(d_engine_put_options),
                                  .timeout_ms = task->timeout_ms,
                                  .lease = number(task, "lease"),
                                  .ttl_ms = number(task, "ttl_ms"),
                                  .return_previous = flag(task, "return_previous")};
}

static int32_t put(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_put_options options = putting(task);
    d_engine_bytes key = bytes(task, "key"), value = bytes(task, "value");
    int32_t code = d_engine_put(task->client, key, value, &options, answer);
    json_object_set_new(said, "previous", key_value(d_engine_answer_key_value(*answer)));
    give(said, "lease", d_engine_answer_lease(*answer));
    return code;
}

static d_engine_get_options reading(const struct task *task) {
    return (d_engine_get_options){.size = sizeof(d_engine_get_options),
                                  .timeout_ms = task->timeout_ms,
                                  .revision = number(task, "revision"),
                                  .min_revision = number(task, "min_revision"),
                                  .consistency = consistency(task)};
}

static int32_t get(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_get_options options = reading(task);
    int32_t code = d_engine_get(task->client, bytes(task, "key"), &options, answer);
    json_object_set_new(said, "kv", key_value(d_engine_answer_key_value(*answer)));
    return code;
}

static int32_t get_values(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_get_options options = reading(task);
    d_engine_bytes keys[sizeof task->held / sizeof *task->held];
    json_t *list = json_object_get(task->with, "keys"), *key, *values = json_array();
    size_t i, count;
    json_array_foreach(list, i, key) keys[i] = held(task, key);
    int32_t code = d_engine_get_many(task->client, keys, json_array_size(list), &options, answer);
    const d_engine_key_value *kvs = d_engine_answer_key_values(*answer, &count);
    for (i = 0; i < count; i++) json_array_append_new(values, kvs[i].version ? text_of(kvs[i].value.data, kvs[i].value.len) : json_null());
    json_object_set_new(said, "values", values);
    return code;
}

static d_engine_range_options listing(const struct task *task) {
    return (d_engine_range_options){.size = sizeof(d_engine_range_options),
                                    .timeout_ms = task->timeout_ms,
                                    .revision = number(task, "revision"),
                                    .min_revision = number(task, "min_revision"),
                                    .limit = number(task, "limit"),
                                    .consistency = consistency(task),
                                    .descending = flag(task, "descending"),
                                    .keys_only = flag(task, "keys_only")};
}

static int32_t range_page(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_range_options options = listing(task);
    const char *cursor = json_string_value(json_object_get(task->with, "cursor"));
    int32_t code = d_engine_range_page(task->client, interval(task), cursor, &options, answer);
    cursor = d_engine_answer_cursor(*answer);
    json_object_set_new(said, "kvs", key_values(*answer));
    json_object_set_new(said, "cursor", json_string(cursor ? cursor : ""));
    return code;
}

static int32_t range(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_range_options options = listing(task);
    int32_t code = d_engine_range(task->client, interval(task), &options, answer);
    json_object_set_new(said, "kvs", key_values(*answer));
    return code;
}

static d_engine_delete_options deleting(const struct task *task) {
    return (d_engine_delete_options){
        .size = sizeof(d_engine_delete_options), .timeout_ms = task->timeout_ms, .return_previous = flag(task, "return_previous")};
}

static int32_t deletion(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_delete_options options = deleting(task);
    int32_t code = json_object_get(task->with, "key") ? d_engine_delete(task->client, bytes(task, "key"), &options, answer)
                                                      : d_engine_delete_range(task->client, interval(task), &options, answer);
    give(said, "deleted", d_engine_answer_deleted(*answer));
    json_object_set_new(said, "previous", key_values(*answer));
    return code;
}

static int32_t compare_and_swap(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_swap_options options = {.size = sizeof options, .timeout_ms = task->timeout_ms, .ttl_ms = number(task, "ttl_ms")};
    d_engine_bytes key = bytes(task, "key"), value = bytes(task, "value"), expected = bytes(task, "expected");
    bool missing = json_is_null(json_object_get(task->with, "expected"));
    int32_t code = d_engine_compare_and_swap(task->client, key, missing ? NULL : &expected, value, &options, answer);
    json_object_set_new(said, "succeeded", json_boolean(code == D_ENGINE_OK));
    json_object_set_new(said, "current", key_value(d_engine_answer_key_value(*answer)));
    return code == D_ENGINE_MISMATCH ? D_ENGINE_OK : code;
}

static d_engine_increment_options counting(struct task *task) {
    json_t *min = json_object_get(task->with, "min"), *max = json_object_get(task->with, "max");
    task->min = json_integer_value(min);
    task->max = json_integer_value(max);
    return (d_engine_increment_options){.size = sizeof(d_engine_increment_options),
                                        .timeout_ms = task->timeout_ms,
                                        .ttl_ms = number(task, "ttl_ms"),
                                        .min = min ? &task->min : NULL,
                                        .max = max ? &task->max : NULL};
}

static int32_t increment(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_increment_options options = counting(task);
    int32_t code = d_engine_increment(task->client, bytes(task, "key"), (int64_t)number(task, "delta"), &options, answer);
    json_object_set_new(said, "value", json_integer(d_engine_answer_counter(*answer)));
    return code;
}

static void add_condition(d_engine_txn *txn, json_t *with) {
    struct task part = {.with = with};
    const char *word = json_string_value(json_object_get(with, "relation"));
    int32_t relation = !strcmp(word, "equal")       ? D_ENGINE_EQUAL
                       : !strcmp(word, "not_equal") ? D_ENGINE_NOT_EQUAL
                       : !strcmp(word, "less")      ? D_ENGINE_LESS
                                                    : D_ENGINE_GREATER;
    d_engine_bytes key = bytes(&part, "key");
    if (json_object_get(with, "value")) d_engine_txn_if_value(txn, key, relation, bytes(&part, "value"));
    if (json_object_get(with, "version")) d_engine_txn_if_version(txn, key, relation, number(&part, "version"));
    if (json_object_get(with, "create_revision")) d_engine_txn_if_create_revision(txn, key, relation, number(&part, "create_revision"));
    if (json_object_get(with, "mod_revision")) d_engine_txn_if_mod_revision(txn, key, relation, number(&part, "mod_revision"));
    if (json_object_get(with, "lease")) d_engine_txn_if_lease(txn, key, relation, number(&part, "lease"));
    free_held(&part);
}

static d_engine_txn *transaction(json_t *with);

// An operation is an object with one field, whose name is its kind.
static const char *kind_of(json_t *operation) { return json_object_iter_key(json_object_iter(operation)); }

static void add_operation(d_engine_txn *txn, json_t *operation) {
    const char *kind = kind_of(operation);
    struct task part = {.with = json_object_get(operation, kind)};
    d_engine_bytes key = bytes(&part, "key");
    if (!strcmp(kind, "put")) {
        d_engine_put_options options = putting(&part);
        d_engine_txn_put(txn, key, bytes(&part, "value"), &options);
    } else if (!strcmp(kind, "get")) {
        d_engine_txn_get(txn, key);
    } else if (!strcmp(kind, "range")) {
        d_engine_range_options options = listing(&part);
        d_engine_txn_range(txn, interval(&part), &options);
    } else if (!strcmp(kind, "increment")) {
        d_engine_increment_options options = counting(&part);
        d_engine_txn_increment(txn, key, (int64_t)number(&part, "delta"), &options);
    } else if (!strcmp(kind, "txn")) {
        d_engine_txn *nested = transaction(part.with);
        d_engine_txn_nest(txn, nested);
        d_engine_txn_free(nested);
    } else {
        d_engine_delete_options options = deleting(&part);
        if (!strcmp(kind, "delete")) d_engine_txn_delete(txn, key, &options);
        else d_engine_txn_delete_range(txn, interval(&part), &options);
    }
    free_held(&part);
}

static d_engine_txn *transaction(json_t *with) {
    d_engine_txn *txn = d_engine_txn_new();
    json_t *part;
    size_t i;
    json_array_foreach(json_object_get(with, "compare"), i, part) add_condition(txn, part);
    json_array_foreach(json_object_get(with, "then"), i, part) add_operation(txn, part);
    d_engine_txn_otherwise(txn);
    json_array_foreach(json_object_get(with, "otherwise"), i, part) add_operation(txn, part);
    return txn;
}

static void give_results(json_t *said, json_t *with, const d_engine_answer *answer) {
    bool succeeded = d_engine_answer_succeeded(answer);
    json_t *results = json_array(), *then = json_object_get(with, "then"), *operation;
    size_t i;
    json_array_foreach(succeeded ? then : json_object_get(with, "otherwise"), i, operation) {
        const d_engine_answer *result = d_engine_answer_result(answer, succeeded ? i : json_array_size(then) + i);
        const char *kind = kind_of(operation);
        json_t *one = json_object();
        if (!strcmp(kind, "put")) {
            json_object_set_new(one, "previous", key_value(d_engine_answer_key_value(result)));
            give(one, "lease", d_engine_answer_lease(result));
        } else if (!strcmp(kind, "get")) {
            json_object_set_new(one, "kv", key_value(d_engine_answer_key_value(result)));
        } else if (!strcmp(kind, "range")) {
            json_object_set_new(one, "kvs", key_values(result));
        } else if (!strcmp(kind, "increment")) {
            json_object_set_new(one, "value", json_integer(d_engine_answer_counter(result)));
        } else if (!strcmp(kind, "txn")) {
            give_results(one, json_object_get(operation, kind), result);
        } else {
            kind = "delete";
            give(one, "deleted", d_engine_answer_deleted(result));
            json_object_set_new(one, "previous", key_values(result));
        }
        json_array_append_new(results, json_pack("{s:o}", kind, one));
    }
    json_object_set_new(said, "succeeded", json_boolean(succeeded));
    json_object_set_new(said, "results", results);
}

static int32_t commit(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_txn_options options = {.size = sizeof options, .timeout_ms = task->timeout_ms};
    d_engine_txn *txn = transaction(task->with);
    int32_t code = d_engine_txn_commit(task->client, txn, &options, answer);
    d_engine_txn_free(txn);
    give_results(said, task->with, *answer);
    return code == D_ENGINE_MISMATCH ? D_ENGINE_OK : code;
}

static void give_lock(json_t *said, const d_engine_lock *lock) {
    give(said, "handle", (uintptr_t)lock);
    give(said, "lease", d_engine_lock_lease(lock));
    give(said, "epoch", d_engine_lock_token(lock).epoch);
    give(said, "revision", d_engine_lock_token(lock).revision);
}

static int32_t keep_lease(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_lock *kept = NULL;
    int32_t code = d_engine_lease_keep(task->client, number(task, "ttl_ms"), task->timeout_ms, &kept, answer);
    give_lock(said, kept);
    give(said, "ttl_ms", number(task, "ttl_ms"));
    return code;
}

static int32_t lease_grant(struct task *task, d_engine_answer **answer, json_t *said) {
    int32_t code = d_engine_lease_grant(task->client, number(task, "ttl_ms"), task->timeout_ms, answer);
    give(said, "lease", d_engine_answer_lease(*answer));
    // A lease is granted with the time to live that was asked for, or not at all.
    give(said, "ttl_ms", number(task, "ttl_ms"));
    return code;
}

static int32_t lease_revoke(struct task *task, d_engine_answer **answer, json_t *said) {
    int32_t code = d_engine_lease_revoke(task->client, number(task, "lease"), task->timeout_ms, answer);
    give(said, "deleted", d_engine_answer_deleted(*answer));
    return code;
}

static int32_t watch(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_watch_options options = {.size = sizeof options,
                                      .timeout_ms = task->timeout_ms,
                                      .from_revision = number(task, "from_revision"),
                                      .return_previous = flag(task, "previous")};
    d_engine_watch *watch = NULL;
    int32_t code = d_engine_watch_open(task->client, interval(task), &options, &watch, answer);
    give(said, "handle", (uintptr_t)watch);
    return code;
}

static int32_t next(struct task *task, d_engine_answer **answer, json_t *said) {
    const d_engine_watch *watch = (const d_engine_watch *)(uintptr_t)number(task, "handle");
    int32_t code = d_engine_watch_next(watch, task->timeout_ms ? task->timeout_ms : LONG_MS, answer);
    size_t count;
    const d_engine_event *events = d_engine_answer_events(*answer, &count);
    json_t *list = json_array();
    for (size_t i = 0; i < count; i++)
        json_array_append_new(list, json_pack("{s:s, s:o, s:o}", "kind", events[i].kind == D_ENGINE_PUT ? "put" : "delete", "kv",
                                              key_value(&events[i].kv), "previous", key_value(events[i].previous)));
    json_object_set_new(said, "events", list);
    return code;
}

static int32_t lock(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_lock_options options = {.size = sizeof options,
                                     .timeout_ms = task->timeout_ms,
                                     .ttl_ms = number(task, "ttl_ms"),
                                     .permits = number(task, "permits"),
                                     .label = json_string_value(json_object_get(task->with, "label"))};
    d_engine_lock *lock = NULL;
    int32_t code = (flag(task, "now") ? d_engine_lock_now : d_engine_lock_acquire)(task->client, bytes(task, "name"), &options, &lock, answer);
    give_lock(said, lock);
    return code;
}

static json_t *claimants(const d_engine_claimant *(*read)(const d_engine_answer *, size_t *), const d_engine_answer *answer) {
    size_t count;
    const d_engine_claimant *each = read(answer, &count);
    json_t *list = json_array();
    for (; count; count--, each++)
        json_array_append_new(list, json_pack("{s:o, s:I, s:I, s:I, s:I, s:o}", "key", text_of(each->key.data, each->key.len), "lease",
                                              (json_int_t)each->lease, "epoch", (json_int_t)each->token.epoch, "revision",
                                              (json_int_t)each->token.revision, "permits", (json_int_t)each->permits, "description",
                                              text_of(each->description.data, each->description.len)));
    return list;
}

static int32_t lock_status(struct task *task, d_engine_answer **answer, json_t *said) {
    int32_t code = d_engine_lock_status(task->client, bytes(task, "name"), task->timeout_ms, answer);
    json_object_set_new(said, "holders", claimants(d_engine_answer_holders, *answer));
    json_object_set_new(said, "waiters", claimants(d_engine_answer_waiters, *answer));
    return code;
}

static int32_t campaign(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_campaign_options options = {.size = sizeof options, .timeout_ms = task->timeout_ms, .ttl_ms = number(task, "ttl_ms")};
    d_engine_lock *leadership = NULL;
    d_engine_bytes name = bytes(task, "name"), value = bytes(task, "value");
    int32_t code = d_engine_election_campaign(task->client, name, value, &options, &leadership, answer);
    give_lock(said, leadership);
    return code;
}

static int32_t proclaim(struct task *task, d_engine_answer **answer, json_t *) {
    const d_engine_lock *leadership = (const d_engine_lock *)(uintptr_t)number(task, "handle");
    return d_engine_election_proclaim(leadership, bytes(task, "value"), task->timeout_ms, answer);
}

static int32_t leader(struct task *task, d_engine_answer **answer, json_t *said) {
    int32_t code = d_engine_election_leader(task->client, bytes(task, "name"), task->timeout_ms, answer);
    const d_engine_leader *found = d_engine_answer_leader(*answer), current = found ? *found : (d_engine_leader){0};
    json_object_set_new(said, "present", json_boolean(found));
    json_object_set_new(said, "value", text_of(current.value.data, current.value.len));
    give(said, "epoch", current.token.epoch);
    give(said, "revision", current.token.revision);
    return code;
}

static int32_t once(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_once_options options = {.size = sizeof options,
                                     .timeout_ms = task->timeout_ms,
                                     .ttl_ms = number(task, "ttl_ms"),
                                     .overlap = flag(task, "overlap"),
                                     .takeover = flag(task, "takeover"),
                                     .label = json_string_value(json_object_get(task->with, "label"))};
    d_engine_lock *run = NULL;
    int32_t code = d_engine_once(task->client, bytes(task, "name"), number(task, "scheduled_ms"), &options, &run, answer);
    d_engine_run_record last = d_engine_answer_run_record(*answer);
    json_t *record = json_pack("{s:o, s:o, s:o, s:o}", "skip_reason", text_of(last.skip_reason.data, last.skip_reason.len),
                               "holder", text_of(last.holder.data, last.holder.len), "status",
                               text_of(last.status.data, last.status.len), "error", text_of(last.error.data, last.error.len));
    give(record, "scheduled_ms", last.scheduled_ms);
    give(record, "revision", last.token.revision);
    give(record, "attempt", last.attempt);
    give(record, "started_ms", last.started_ms);
    give(record, "ended_ms", last.ended_ms);
    json_object_set_new(said, "run", record);
    give(said, "handle", (uintptr_t)run);
    give(said, "lease", d_engine_answer_lease(*answer));
    assert((code == D_ENGINE_OK) == (run != NULL));
    return code == D_ENGINE_SKIPPED ? D_ENGINE_OK : code;
}

static int32_t finish(struct task *task, d_engine_answer **answer, json_t *) {
    const char *error = flag(task, "failed") ? json_string_value(json_object_get(task->with, "error")) : NULL;
    return d_engine_once_finish((const d_engine_lock *)(uintptr_t)number(task, "handle"), error, task->timeout_ms, answer);
}

static int32_t lost(struct task *task, d_engine_answer **, json_t *) {
    while (!d_engine_lock_lost((const d_engine_lock *)(uintptr_t)number(task, "handle"), LONG_MS)) {}
    return D_ENGINE_OK;
}

// The lowest bit of a handle tells a registration from a lock.
static const d_engine_registration *registration(const struct task *task) {
    return (const d_engine_registration *)(uintptr_t)(number(task, "handle") - 1);
}

static int32_t register_key(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_register_options options = {.size = sizeof options, .timeout_ms = task->timeout_ms, .ttl_ms = number(task, "ttl_ms")};
    d_engine_registration *opened = NULL;
    d_engine_bytes key = bytes(task, "key"), value = bytes(task, "value");
    int32_t code = d_engine_register(task->client, key, value, &options, &opened, answer);
    give(said, "handle", (uintptr_t)opened + 1);
    return code;
}

static int32_t update(struct task *task, d_engine_answer **answer, json_t *) {
    return d_engine_registration_update(registration(task), bytes(task, "value"), answer);
}

static int32_t wait_registered(struct task *task, d_engine_answer **answer, json_t *) {
    return d_engine_registration_wait(registration(task), task->timeout_ms ? task->timeout_ms : LONG_MS, answer);
}

static int32_t registration_state(struct task *task, d_engine_answer **answer, json_t *said) {
    static const char *const names[] = {
        [D_ENGINE_REGISTRATION_REGISTERED] = "registered", [D_ENGINE_REGISTRATION_PENDING] = "pending",
        [D_ENGINE_REGISTRATION_SUPERSEDED] = "superseded", [D_ENGINE_REGISTRATION_FAILED] = "failed",
        [D_ENGINE_REGISTRATION_CLOSED] = "closed",
    };
    const char *until = json_string_value(json_object_get(task->with, "until"));
    uint64_t handle = number(task, "handle");
    for (;;) {
        int32_t state = handle < ADDRESSES ? d_engine_client_registration_state(task->client, handle, answer)
                                           : d_engine_registration_state(registration(task), answer);
        json_object_set_new(said, "state", json_string(names[state]));
        give(said, "code", (uint64_t)d_engine_answer_code(*answer));
        if (!until || !strcmp(until, names[state]) || state == D_ENGINE_REGISTRATION_CLOSED) return D_ENGINE_OK;
        d_engine_answer_free(*answer);
        // Only the main thread uses the queue. The driver for Go covers its `next_state`.
        if (handle < ADDRESSES) poll(NULL, 0, 5);
        else d_engine_registration_next_state(registration(task), state, LONG_MS);
    }
}

static int32_t cache(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_cache *opened = NULL;
    int32_t code = flag(task, "lazy") ? d_engine_cache_open_lazy(task->client, interval(task), &opened, answer)
                                      : d_engine_cache_open(task->client, interval(task), task->timeout_ms, &opened, answer);
    give(said, "handle", (uintptr_t)opened);
    return code;
}

static int32_t cached(struct task *task, d_engine_answer **answer, json_t *said) {
    uint64_t handle = number(task, "handle");
    // Never freed, as that would end the handle.
    const d_engine_cache *opened = handle < ADDRESSES ? d_engine_cache_of(task->client, handle) : (d_engine_cache *)(uintptr_t)handle;
    if (flag(task, "wait")) {
        int32_t waited = d_engine_cache_wait_loaded(opened, task->timeout_ms ? task->timeout_ms : LONG_MS, answer);
        if (waited != D_ENGINE_OK) return waited;
        d_engine_answer_free(*answer);
    }
    int32_t code = json_object_get(task->with, "key") ? d_engine_cache_get(opened, bytes(task, "key"), answer)
                                                      : d_engine_cache_range(opened, d_engine_all_keys(), answer);
    json_object_set_new(said, "loaded", json_boolean(d_engine_cache_is_loaded(opened)));
    json_object_set_new(said, "kvs", key_values(*answer));
    return code;
}

static int32_t watch_cache(struct task *task, d_engine_answer **answer, json_t *said) {
    d_engine_watch *opened = NULL;
    int32_t code = d_engine_cache_watch((const d_engine_cache *)(uintptr_t)number(task, "handle"), &opened, answer);
    give(said, "handle", (uintptr_t)opened);
    return code;
}

static int32_t release(struct task *task, d_engine_answer **answer, json_t *) {
    if (number(task, "handle") & 1) return d_engine_registration_close(registration(task), task->timeout_ms, answer);
    return d_engine_lock_release((const d_engine_lock *)(uintptr_t)number(task, "handle"), task->timeout_ms, answer);
}

static int32_t close_client(struct task *task, d_engine_answer **, json_t *) {
    // Calls that were cut off report that themselves.
    // The blocking function has no default timeout.
    d_engine_client_close(task->client, json_object_get(task->with, "within_ms") ? number(task, "within_ms") : LONG_MS);
    return D_ENGINE_OK;
}

// Everything else goes through the queue: counts, several keys with their revisions, and requests about leases whose answer has
// more fields.
static const struct {
    const char *name;
    int32_t (*does)(struct task *task, d_engine_answer **answer, json_t *said);
} functions[] = {
    {"close", close_client},
    {"put", put},
    {"get", get},
    {"get_values", get_values},
    {"range", range},
    {"range_page", range_page},
    {"delete", deletion},
    {"delete_range", deletion},
    {"compare_and_swap", compare_and_swap},
    {"increment", increment},
    {"txn", commit},
    {"keep_lease", keep_lease},
    {"lease_grant", lease_grant},
    {"lease_revoke", lease_revoke},
    {"watch", watch},
    {"next", next},
    {"lock", lock},
    {"lock_status", lock_status},
    {"campaign", campaign},
    {"proclaim", proclaim},
    {"leader", leader},
    {"once", once},
    {"finish", finish},
    {"lost", lost},
    {"release", release},
    {"register", register_key},
    {"update", update},
    {"wait_registered", wait_registered},
    {"registration_state", registration_state},
    {"cache", cache},
    {"cached", cached},
    {"watch_cache", watch_cache},
};

static void *run(void *argument) {
    struct task *task = argument;
    d_engine_answer *answer = NULL;
    json_t *said = json_object();
    d_engine_set_traceparent(json_string_value(json_object_get(task->with, "traceparent")));
    int32_t code = task->does(task, &answer, said);
    json_int_t revision = (json_int_t)d_engine_answer_revision(answer);
    if (code == D_ENGINE_OK) {
        if (flag(task, "block")) begin_block(task->client, said);
        // The revision of a lock is that of its token. Ranges and values have none in the suite.
        if (!json_object_get(said, "revision") && task->does != range && task->does != get_values) give(said, "revision", (uint64_t)revision);
        say(task->id, "answer", said);
    } else {
        json_decref(said);
        say_error(task->id, answer);
    }
    d_engine_answer_free(answer);
    free_held(task);
    json_decref(task->with);
    free(task);
    return NULL;
}

bool is_local(const char *name) { return !strcmp(name, "registration_state") || !strcmp(name, "cached") || !strcmp(name, "range"); }

bool call_blocking(json_int_t id, const char *name, const d_engine_client *client, json_int_t timeout_ms, json_t *with) {
    size_t i = 0, functions_len = sizeof functions / sizeof *functions;
    while (i < functions_len && strcmp(functions[i].name, name)) i++;
    json_t *handle = json_object_get(with, "handle");
    bool of_queue = handle && (uint64_t)json_integer_value(handle) < ADDRESSES;
    bool filtered = json_object_get(with, "no_puts") || json_object_get(with, "no_deletes");
    if (i == functions_len || (of_queue && !is_local(name)) || filtered) return false;
    struct task *task = malloc(sizeof *task);
    assert(task);
    *task = (struct task){.id = id, .timeout_ms = (uint64_t)timeout_ms, .client = client, .with = json_incref(with), .does = functions[i].does};
    pthread_t thread;
    int failed = pthread_create(&thread, NULL, run, task);
    assert(!failed);
    pthread_detach(thread);
    return true;
}
