// Transactions: their branches and results, the condition for a held lock, and arguments that are rejected.
#include <assert.h>
#include <d_engine.h>
#include <stdlib.h>
#include <string.h>

#define T d_engine_text

static d_engine_client *client;

static bool is(d_engine_bytes bytes, const char *text) {
    return bytes.len == strlen(text) && !memcmp(bytes.data, text, bytes.len);
}

static bool exists(const char *key) {
    d_engine_answer *answer = NULL;
    assert(d_engine_get(client, T(key), NULL, &answer) == D_ENGINE_OK);
    bool found = d_engine_answer_key_value(answer) != NULL;
    d_engine_answer_free(answer);
    return found;
}

// Commits and frees a transaction.
static int commit(d_engine_txn *txn, d_engine_answer **answer) {
    int code = d_engine_txn_commit(client, txn, NULL, answer);
    d_engine_txn_free(txn);
    return code;
}

static void results_keep_the_positions_of_their_operations(void) {
    d_engine_txn *txn = d_engine_txn_new();
    char *key = strdup("order");
    d_engine_txn_if_version(txn, T(key), D_ENGINE_EQUAL, 0);
    d_engine_txn_put(txn, T(key), T("new"), NULL);
    d_engine_txn_increment(txn, T("orders"), 5, NULL);
    d_engine_txn_otherwise(txn);
    d_engine_txn_get(txn, T(key));
    free(key);

    d_engine_answer *answer = NULL;
    assert(d_engine_txn_commit(client, txn, NULL, &answer) == D_ENGINE_OK);
    uint64_t written = d_engine_answer_revision(answer);
    assert(written > 0 && d_engine_answer_revision(d_engine_answer_result(answer, 0)) == written);
    assert(d_engine_answer_counter(d_engine_answer_result(answer, 1)) == 5);
    assert(!d_engine_answer_result(answer, 2) && !d_engine_answer_result(answer, SIZE_MAX) && !d_engine_answer_result(NULL, 0));
    d_engine_answer_free(answer);

    assert(d_engine_txn_commit(client, txn, NULL, &answer) == D_ENGINE_MISMATCH);
    assert(d_engine_answer_outcome(answer) == D_ENGINE_NOT_APPLIED && !d_engine_answer_retryable(answer));
    assert(!d_engine_answer_result(answer, 0) && !d_engine_answer_result(answer, 1));
    assert(d_engine_answer_key_value(d_engine_answer_result(answer, 2))->mod_revision == written);
    d_engine_answer_free(answer);

    d_engine_txn_increment(txn, T("duplicates"), 1, NULL);
    assert(commit(txn, &answer) == D_ENGINE_MISMATCH && d_engine_answer_outcome(answer) == D_ENGINE_APPLIED);
    d_engine_answer_free(answer);
}

static void only_a_holder_writes(d_engine_lock *lock) {
    d_engine_txn *txn = d_engine_txn_new();
    d_engine_txn_if_held(txn, lock);
    d_engine_txn_put(txn, T("report"), T("complete"), NULL);
    assert(d_engine_txn_commit(client, txn, NULL, NULL) == D_ENGINE_OK);
    assert(d_engine_delete(client, T("report"), NULL, NULL) == D_ENGINE_OK);
    assert(d_engine_lease_revoke(client, d_engine_lock_lease(lock), 0, NULL) == D_ENGINE_OK);
    d_engine_lock_free(lock);
    assert(commit(txn, NULL) == D_ENGINE_MISMATCH && !exists("report"));
}

static void holders(void) {
    d_engine_lock *lock = NULL;
    d_engine_lock_options permit = {.size = sizeof permit, .ttl_ms = 600000, .permits = 2};
    assert(d_engine_lock_acquire(client, T("pool"), &permit, &lock, NULL) == D_ENGINE_OK);
    only_a_holder_writes(lock);
    d_engine_campaign_options campaign = {.size = sizeof campaign, .ttl_ms = 600000};
    assert(d_engine_election_campaign(client, T("scheduler"), T("a"), &campaign, &lock, NULL) == D_ENGINE_OK);
    only_a_holder_writes(lock);
    d_engine_once_options once = {.size = sizeof once, .ttl_ms = 600000};
    assert(d_engine_once(client, T("backup"), 1600000000000, &once, &lock, NULL) == D_ENGINE_OK);
    only_a_holder_writes(lock);
}

static void an_invalid_argument_fails_the_commit(void) {
    d_engine_lock *lease = NULL;
    assert(d_engine_lease_keep(client, 600000, 0, &lease, NULL) == D_ENGINE_OK);
    d_engine_put_options timed = {.size = sizeof timed, .timeout_ms = 1000};
    d_engine_range_options past = {.size = sizeof past, .revision = 1};
    for (int mistake = 0; mistake < 10; mistake++) {
        d_engine_txn *txn = d_engine_txn_new(), *nested = d_engine_txn_new();
        d_engine_txn_put(txn, T("before"), T("x"), NULL);
        switch (mistake) {
        case 0: d_engine_txn_if_held(txn, NULL); break;
        case 1: d_engine_txn_if_held(txn, lease); break;
        case 2: d_engine_txn_if_value(txn, T("key"), D_ENGINE_NOT_EQUAL, T(NULL)); break;
        case 3: d_engine_txn_if_version(txn, T("key"), 0, 0); break;
        case 4: d_engine_txn_put(txn, T("key"), T("x"), &timed); break;
        case 5: d_engine_txn_range(txn, d_engine_all_keys(), &past); break;
        case 6: d_engine_txn_delete_range(txn, d_engine_prefix(T("")), NULL); break;
        case 7:
            d_engine_txn_otherwise(txn);
            d_engine_txn_if_version(txn, T("key"), D_ENGINE_EQUAL, 0);
            break;
        case 8:
            d_engine_txn_get(nested, T(NULL));
            d_engine_txn_nest(txn, nested);
            break;
        default: d_engine_txn_nest(txn, NULL);
        }
        d_engine_txn_free(nested);
        d_engine_txn_put(txn, T("after"), T("x"), NULL);
        d_engine_answer *answer = NULL;
        assert(commit(txn, &answer) == D_ENGINE_INVALID_ARGUMENT && d_engine_answer_outcome(answer) == D_ENGINE_NOT_APPLIED);
        d_engine_answer_free(answer);
    }
    assert(!exists("before") && !exists("after"));
    d_engine_lock_free(lease);
    d_engine_txn_put(NULL, T("key"), T("x"), NULL);
    d_engine_txn_otherwise(NULL);
    assert(commit(NULL, NULL) == D_ENGINE_INVALID_ARGUMENT);
}

static int nested_to(int depth) {
    d_engine_txn *txn = d_engine_txn_new();
    d_engine_txn_get(txn, T("key"));
    while (--depth) {
        d_engine_txn *outer = d_engine_txn_new();
        d_engine_txn_nest(outer, txn);
        d_engine_txn_free(txn);
        txn = outer;
    }
    return commit(txn, NULL);
}

static void nesting(void) {
    assert(nested_to(8) == D_ENGINE_OK);
    assert(nested_to(9) == D_ENGINE_INVALID_ARGUMENT && nested_to(100000) == D_ENGINE_INVALID_ARGUMENT);
    d_engine_txn *txn = d_engine_txn_new(), *nested = d_engine_txn_new();
    d_engine_txn_if_version(nested, T("missing"), D_ENGINE_GREATER, 0);
    d_engine_txn_nest(txn, nested);
    d_engine_txn_free(nested);
    d_engine_txn_nest(txn, txn);
    d_engine_answer *answer = NULL;
    d_engine_txn_options options = {.size = sizeof options, .min_revision = 1, .consistency = D_ENGINE_EVENTUAL};
    assert(d_engine_txn_commit(client, txn, &options, &answer) == D_ENGINE_OK);
    assert(d_engine_answer_code(d_engine_answer_result(answer, 0)) == D_ENGINE_MISMATCH);
    assert(d_engine_answer_code(d_engine_answer_result(d_engine_answer_result(answer, 1), 0)) == D_ENGINE_MISMATCH);
    d_engine_answer_free(answer);
    d_engine_txn_put(txn, T("key"), T("x"), NULL);
    assert(d_engine_txn_commit(client, txn, &options, NULL) == D_ENGINE_INVALID_ARGUMENT);
    d_engine_txn_free(txn);
}

static void a_range_that_does_not_fit_is_reported(void) {
    d_engine_bytes large = {calloc(1, 600000), 600000};
    assert(d_engine_put(client, T("large/1"), large, NULL, NULL) == D_ENGINE_OK);
    assert(d_engine_put(client, T("large/2"), large, NULL, NULL) == D_ENGINE_OK);
    assert(d_engine_put(client, T("large/3"), large, NULL, NULL) == D_ENGINE_OK);
    free((void *)large.data);
    d_engine_txn *txn = d_engine_txn_new();
    d_engine_txn_get(txn, T("order"));
    d_engine_txn_range(txn, d_engine_prefix(T("large/")), NULL);
    d_engine_answer *answer = NULL;
    assert(commit(txn, &answer) == D_ENGINE_INVALID_ARGUMENT && d_engine_answer_outcome(answer) == D_ENGINE_APPLIED);
    assert(is(d_engine_answer_key_value(d_engine_answer_result(answer, 0))->value, "new"));
    assert(d_engine_answer_code(d_engine_answer_result(answer, 1)) == D_ENGINE_INVALID_ARGUMENT);
    d_engine_answer_free(answer);
}

int main(void) {
    d_engine_client_options patient = {.size = sizeof patient, .call_timeout_ms = 60000, .quiet = true};
    assert(d_engine_client_connect(&patient, &client, NULL) == D_ENGINE_OK);
    results_keep_the_positions_of_their_operations();
    holders();
    an_invalid_argument_fails_the_commit();
    nesting();
    a_range_that_does_not_fit_is_reported();
    d_engine_client_free(client);
    return 0;
}
