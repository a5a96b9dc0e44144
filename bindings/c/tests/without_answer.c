// Programs that take no answer learn from the code alone whether a call has done what it was asked for.
#include <assert.h>
#include <d_engine.h>

static void swap(const d_engine_client *client) {
    d_engine_bytes key = d_engine_text("owner"), anna = d_engine_text("anna"), ben = d_engine_text("ben");
    assert(d_engine_compare_and_swap(client, key, NULL, anna, NULL, NULL) == D_ENGINE_OK);
    assert(d_engine_compare_and_swap(client, key, NULL, ben, NULL, NULL) == D_ENGINE_MISMATCH);
    assert(d_engine_compare_and_swap(client, key, &anna, ben, NULL, NULL) == D_ENGINE_OK);

    // With an answer, a mismatch is no error.
    d_engine_answer *answer = NULL;
    assert(d_engine_compare_and_swap(client, key, &anna, anna, NULL, &answer) == D_ENGINE_OK);
    assert(!d_engine_answer_succeeded(answer) && d_engine_answer_key_value(answer)->value.len == ben.len);
    d_engine_answer_free(answer);
}

static void lock(const d_engine_client *client) {
    d_engine_bytes name = d_engine_text("nightly");
    d_engine_lock *held = NULL, *other = NULL;
    assert(d_engine_lock_now(client, name, NULL, &held, NULL) == D_ENGINE_OK && held);
    assert(d_engine_lock_now(client, name, NULL, &other, NULL) == D_ENGINE_LOCKED && !other);
    // Released programs look at the lock.
    d_engine_lock_options at_once = {.size = sizeof at_once, .at_once = true};
    assert(d_engine_lock_acquire(client, name, &at_once, &other, NULL) == D_ENGINE_OK && !other);
    d_engine_lock_free(held);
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
    d_engine_client_options options = {.size = sizeof options, .consistency = 9};
    d_engine_client *other = NULL;
    assert(d_engine_client_new(&options, &other, NULL) == D_ENGINE_INVALID_ARGUMENT && !other);
}

static void longest_token(void) {
    d_engine_token token = {UINT64_MAX, UINT64_MAX}, parsed;
    char text[D_ENGINE_TOKEN_TEXT_SIZE];
    assert(!d_engine_token_format(token, text, sizeof text - 1) && !d_engine_token_format(token, NULL, sizeof text));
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
    assert(d_engine_client_new(&patient, &client, NULL) == D_ENGINE_OK);
    swap(client);
    lock(client);
    semaphore(client);
    counter(client);
    unknown_options(client);
    longest_token();
    traceparent();
    d_engine_client_free(client);
    return 0;
}
