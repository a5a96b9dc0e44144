// Programs learn from the code alone whether a call has done what it was asked for, with or without an answer.
#include <assert.h>
#include <d_engine.h>
#include <string.h>

static void swap(const d_engine_client *client) {
    d_engine_bytes key = d_engine_text("owner"), anna = d_engine_text("anna"), ben = d_engine_text("ben");
    assert(d_engine_compare_and_swap(client, key, NULL, anna, NULL, NULL) == D_ENGINE_OK);
    assert(d_engine_compare_and_swap(client, key, NULL, ben, NULL, NULL) == D_ENGINE_MISMATCH);
    assert(d_engine_compare_and_swap(client, key, &anna, ben, NULL, NULL) == D_ENGINE_OK);

    d_engine_answer *answer = NULL;
    assert(d_engine_compare_and_swap(client, key, &anna, anna, NULL, &answer) == D_ENGINE_MISMATCH);
    assert(d_engine_answer_outcome(answer) == D_ENGINE_NOT_APPLIED);
    assert(!d_engine_answer_succeeded(answer) && d_engine_answer_key_value(answer)->value.len == ben.len);
    d_engine_answer_free(answer);
}

static void lock(const d_engine_client *client) {
    d_engine_bytes name = d_engine_text("nightly");
    d_engine_lock *held = NULL, *other = NULL;
    assert(d_engine_lock_now(client, name, NULL, &held, NULL) == D_ENGINE_OK && held);
    assert(d_engine_lock_now(client, name, NULL, &other, NULL) == D_ENGINE_LOCKED && !other);
    d_engine_lock_options reserved = {.size = sizeof reserved, .reserved = true};
    assert(d_engine_lock_acquire(client, name, &reserved, &other, NULL) == D_ENGINE_INVALID_ARGUMENT && !other);
    assert(d_engine_lock_acquire(client, d_engine_text(""), NULL, &other, NULL) == D_ENGINE_INVALID_ARGUMENT && !other);
    d_engine_lock_free(held);
}

static void once(const d_engine_client *client) {
    d_engine_bytes name = d_engine_text("report");
    d_engine_lock *run = NULL, *other = NULL;
    d_engine_answer *answer = NULL;
    assert(d_engine_once(client, name, 1600000000000, NULL, &run, NULL) == D_ENGINE_OK && run);
    assert(d_engine_once(client, name, 1600000000000, NULL, &other, &answer) == D_ENGINE_SKIPPED && !other);
    assert(!d_engine_answer_succeeded(answer) && d_engine_answer_run_record(answer).skip_reason.len == strlen("taken"));
    d_engine_answer_free(answer);
    assert(d_engine_once_finish(run, NULL, 0, NULL) == D_ENGINE_OK);
    d_engine_lock_free(run);
}

// The number of keys that a deletion has deleted, or its negated error code.
static int deleted(const d_engine_client *client, d_engine_keys keys) {
    d_engine_answer *answer = NULL;
    int code = d_engine_delete_range(client, keys, NULL, &answer), count = (int)d_engine_answer_deleted(answer);
    d_engine_answer_free(answer);
    return code == D_ENGINE_OK ? count : -code;
}

static void deletions(const d_engine_client *client) {
    d_engine_bytes none = d_engine_text(""), a = d_engine_text("a"), z = d_engine_text("z"), last = d_engine_text("\xff");
    d_engine_bytes keys[] = {a, z, last};
    for (int i = 0; i < 3; i++) assert(d_engine_put(client, keys[i], a, NULL, NULL) == D_ENGINE_OK);
    d_engine_keys accidents[] = {{.prefix = false}, d_engine_prefix(none), d_engine_between(a, none), d_engine_between(none, z),
                                 d_engine_keys_from(none)};
    for (int i = 0; i < 5; i++) assert(deleted(client, accidents[i]) == -D_ENGINE_INVALID_ARGUMENT);
    d_engine_answer *answer = NULL;
    d_engine_delete_range(client, d_engine_prefix(none), NULL, &answer);
    assert(strstr(d_engine_answer_message(answer), "the prefix"));
    d_engine_answer_free(answer);
    assert(deleted(client, d_engine_prefix(last)) == 1);
    assert(deleted(client, d_engine_keys_from(z)) == 1);
    assert(deleted(client, d_engine_all_keys()) == 1);
}

static void cache(const d_engine_client *client) {
    d_engine_cache *settings = NULL;
    d_engine_answer *answer = NULL;
    assert(d_engine_cache_open(client, d_engine_prefix(d_engine_text("settings/")), 0, &settings, NULL) == D_ENGINE_OK);
    assert(d_engine_cache_get(settings, d_engine_text("theme"), NULL) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_cache_range(settings, d_engine_prefix(d_engine_text("set")), NULL) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_cache_range(settings, d_engine_all_keys(), &answer) == D_ENGINE_OK);
    assert(d_engine_cache_revision(settings) >= d_engine_answer_revision(answer) && d_engine_answer_revision(answer) > 0);
    d_engine_answer_free(answer);
    assert(d_engine_cache_error(settings, NULL) == D_ENGINE_OK);
    assert(d_engine_client_close(client, 60000) == D_ENGINE_OK);
    assert(d_engine_cache_get(settings, d_engine_text("settings/theme"), NULL) == D_ENGINE_CLOSED);
    assert(d_engine_cache_error(settings, NULL) == D_ENGINE_CLOSED);
    d_engine_cache_free(settings);
}

static void semaphore(const d_engine_client *client) {
    d_engine_bytes name = d_engine_text("pool");
    d_engine_lock_options options = {.size = sizeof options, .ttl_ms = 600000, .permits = 2, .label = "import"};
    d_engine_lock *first = NULL, *second = NULL, *third = NULL;
    assert(d_engine_lock_now(client, name, &options, &first, NULL) == D_ENGINE_OK);
    assert(d_engine_lock_now(client, name, &options, &second, NULL) == D_ENGINE_OK);
    assert(d_engine_lock_now(client, name, &options, &third, NULL) == D_ENGINE_LOCKED);
    d_engine_lock_free(first);
    d_engine_lock_free(second);
}

static void counter(const d_engine_client *client) {
    d_engine_increment_options quota = {.size = sizeof quota, .max = &(int64_t){1}};
    assert(d_engine_increment(client, d_engine_text("used"), 1, &quota, NULL) == D_ENGINE_OK);
    assert(d_engine_increment(client, d_engine_text("used"), 1, &quota, NULL) == D_ENGINE_OUT_OF_BOUNDS);
    assert(d_engine_increment(client, d_engine_text("used"), 1, NULL, NULL) == D_ENGINE_OK);
}

static void unknown_options(const d_engine_client *client) {
    d_engine_bytes key = d_engine_text("key");
    d_engine_put_options put = {.size = sizeof &put, .ttl_ms = 1000};
    assert(d_engine_put(client, key, key, &put, NULL) == D_ENGINE_INVALID_ARGUMENT);
    d_engine_get_options get = {.size = sizeof get, .consistency = 9};
    assert(d_engine_get(client, key, &get, NULL) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_get_many(client, &key, 1, &get, NULL) == D_ENGINE_INVALID_ARGUMENT);
    d_engine_range_options range = {.size = sizeof range, .consistency = -1};
    assert(d_engine_range(client, d_engine_prefix(key), &range, NULL) == D_ENGINE_INVALID_ARGUMENT);
    // The options of a program that was compiled for a later version.
    struct {
        d_engine_delete_options known;
        uint64_t dry_run;
    } later = {{.size = sizeof later}, 1};
    assert(d_engine_delete(client, key, &later.known, NULL) == D_ENGINE_INVALID_ARGUMENT);
    later.dry_run = 0;
    assert(d_engine_delete(client, key, &later.known, NULL) == D_ENGINE_OK);
    d_engine_client_options options = {.size = sizeof options, .consistency = 9};
    d_engine_client *other = NULL;
    assert(d_engine_client_new(&options, &other, NULL) == D_ENGINE_INVALID_ARGUMENT && !other);
}

static void longest_token(void) {
    d_engine_token token = {UINT64_MAX, UINT64_MAX}, parsed;
    char text[D_ENGINE_TOKEN_TEXT_SIZE];
    assert(!d_engine_token_format(token, text, 20) && !d_engine_token_format(token, NULL, sizeof text));
    assert(d_engine_token_format(token, text, sizeof text));
    assert(!d_engine_token_parse(NULL, &parsed) && !d_engine_token_parse(text, NULL));
    assert(d_engine_token_parse(text, &parsed) && d_engine_token_compare(token, parsed) == 0);
}

static void traceparent(void) {
    assert(d_engine_set_traceparent("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01\r\n") == D_ENGINE_OK);
    assert(d_engine_set_traceparent("4bf92f3577b34da6a3ce929d0e0e4736") == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_set_traceparent(NULL) == D_ENGINE_OK);
}

int main(void) {
    d_engine_client *client = NULL;
    d_engine_client_options patient = {.size = sizeof patient, .call_timeout_ms = 60000};
    assert(d_engine_client_connect(&patient, &client, NULL) == D_ENGINE_OK);
    deletions(client);
    swap(client);
    lock(client);
    semaphore(client);
    once(client);
    counter(client);
    unknown_options(client);
    longest_token();
    traceparent();
    // Last, because it closes the client.
    cache(client);
    d_engine_client_free(client);
    return 0;
}
