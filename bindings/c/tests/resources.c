// What the conformance suite does not cover of elections, kept leases, watches, pages and jobs.
#include <assert.h>
#include <d_engine.h>
#include <stddef.h>
#include <string.h>

#define T d_engine_text

enum { LONG_MS = 600000 };

static d_engine_client *client;

static d_engine_client *connected(void) {
    d_engine_client *made = NULL;
    d_engine_client_options patient = {.size = sizeof patient, .call_timeout_ms = 60000, .quiet = true};
    assert(d_engine_client_connect(&patient, &made, NULL) == D_ENGINE_OK);
    return made;
}

static bool is(d_engine_bytes bytes, const char *text) {
    return bytes.len == strlen(text) && !memcmp(bytes.data, text, bytes.len);
}

// Whether the next leader has this value. NULL stands for no leader.
static bool next_is(const d_engine_observer *observer, const char *value) {
    d_engine_answer *answer = NULL;
    assert(d_engine_observer_next(observer, LONG_MS, &answer) == D_ENGINE_OK);
    const d_engine_leader *leader = d_engine_answer_leader(answer);
    bool matches = value ? leader && is(leader->value, value) : !leader;
    d_engine_answer_free(answer);
    return matches;
}

static void an_observer_follows_the_leader(void) {
    d_engine_bytes name = T("scheduler");
    d_engine_observer *observer = NULL;
    assert(d_engine_election_observe(client, T(""), 0, &observer, NULL) == D_ENGINE_INVALID_ARGUMENT && !observer);
    assert(d_engine_observer_next(observer, 0, NULL) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_election_observe(client, name, 0, &observer, NULL) == D_ENGINE_OK && next_is(observer, NULL));
    assert(d_engine_observer_next(observer, 1, NULL) == D_ENGINE_DEADLINE_EXCEEDED);

    d_engine_lock *leadership = NULL;
    d_engine_campaign_options options = {.size = sizeof options, .ttl_ms = LONG_MS};
    assert(d_engine_election_campaign(client, name, T("a"), &options, &leadership, NULL) == D_ENGINE_OK && next_is(observer, "a"));
    assert(d_engine_election_proclaim(leadership, T("b"), 0, NULL) == D_ENGINE_OK && next_is(observer, "b"));
    assert(d_engine_lock_release(leadership, LONG_MS, NULL) == D_ENGINE_OK && next_is(observer, NULL));
    assert(d_engine_election_proclaim(leadership, T("c"), 0, NULL) == D_ENGINE_CLOSED);
    d_engine_lock_free(leadership);
    d_engine_observer_free(observer);
}

static void freeing_a_kept_lease_deletes_its_keys(void) {
    d_engine_client *owner = connected();
    d_engine_lock *lease = NULL;
    assert(d_engine_lease_keep(owner, 2 * LONG_MS, 0, &lease, NULL) == D_ENGINE_OK);
    d_engine_put_options leased = {.size = sizeof leased, .lease = d_engine_lock_lease(lease)};
    assert(d_engine_put(owner, T("workers/1"), T("busy"), &leased, NULL) == D_ENGINE_OK);

    d_engine_watch *watch = NULL;
    d_engine_answer *answer = NULL;
    d_engine_keys workers = d_engine_prefix(T("workers/"));
    d_engine_watch_options past = {.size = sizeof past, .from_revision = 1};
    assert(d_engine_watch_from_snapshot(client, workers, &past, &watch, NULL) == D_ENGINE_INVALID_ARGUMENT && !watch);
    assert(d_engine_watch_from_snapshot(client, workers, NULL, &watch, &answer) == D_ENGINE_OK);
    assert(d_engine_answer_key_value(answer)->lease == leased.lease);
    d_engine_answer_free(answer);

    d_engine_client_free(owner);
    d_engine_lock_free(lease);
    size_t count = 0;
    assert(d_engine_watch_next(watch, LONG_MS, &answer) == D_ENGINE_OK);
    assert(d_engine_answer_events(answer, &count)->kind == D_ENGINE_DELETE && count == 1);
    d_engine_answer_free(answer);
    d_engine_watch_free(watch);
}

// Only the queue can compact. The bytes are an OperationBatch with one Compact, to a revision below 128.
static void compact(uint64_t revision) {
    assert(revision < 128);
    uint8_t batch[] = {1 << 3 | 2, 7, 1 << 3, 1, 0xaa, 0x01, 2, 1 << 3, (uint8_t)revision};
    d_engine_queue *queue = NULL;
    d_engine_answers answers = {0};
    assert(d_engine_queue_new(client, &queue) == D_ENGINE_OK);
    assert(d_engine_queue_submit(queue, (d_engine_bytes){batch, sizeof batch}) == D_ENGINE_OK);
    assert(d_engine_queue_drain(queue, LONG_MS, &answers) == D_ENGINE_OK && answers.len > 0);
    d_engine_answers_free(&answers);
    d_engine_queue_free(queue);
}

static void pages_continue_through_a_compaction(void) {
    d_engine_keys keys = d_engine_prefix(T("pages/"));
    d_engine_range_options options = {.size = sizeof options, .limit = 1, .through_compaction = true};
    d_engine_answer *first = NULL, *answer = NULL;
    assert(d_engine_put(client, T("pages/1"), T("old"), NULL, NULL) == D_ENGINE_OK);
    assert(d_engine_put(client, T("pages/2"), T("old"), NULL, NULL) == D_ENGINE_OK);
    assert(d_engine_range_page(client, keys, NULL, &options, &first) == D_ENGINE_OK);
    assert(d_engine_put(client, T("pages/2"), T("new"), NULL, &answer) == D_ENGINE_OK);
    compact(d_engine_answer_revision(answer));
    d_engine_answer_free(answer);

    assert(d_engine_range_page(client, keys, d_engine_answer_cursor(first), &options, &answer) == D_ENGINE_OK);
    assert(is(d_engine_answer_key_value(answer)->value, "new"));
    d_engine_answer_free(answer);

    // The struct of an older header ends before the option, and its padding may hold anything.
    options.size = offsetof(d_engine_range_options, through_compaction);
    size_t padding = offsetof(d_engine_range_options, keys_only) + 1;
    memset((char *)&options + padding, 0xff, options.size - padding);
    assert(d_engine_range_page(client, keys, d_engine_answer_cursor(first), &options, NULL) == D_ENGINE_COMPACTED);
    d_engine_answer_free(first);
}

// Claims and finishes a run, and returns the answer of the claim.
static d_engine_answer *run_at(uint64_t scheduled_ms, d_engine_once_options options) {
    options.size = sizeof options;
    options.ttl_ms = LONG_MS;
    d_engine_lock *run = NULL;
    d_engine_answer *answer = NULL;
    assert(d_engine_once(client, T("report"), scheduled_ms, &options, &run, &answer) == D_ENGINE_OK);
    assert(d_engine_once_finish(run, NULL, LONG_MS, NULL) == D_ENGINE_OK);
    d_engine_lock_free(run);
    return answer;
}

static void options_of_a_job_apply(void) {
    const uint64_t first = 1600000000000, hour = 3600000;
    d_engine_answer *answer = run_at(first, (d_engine_once_options){.next_ms = first + hour});
    assert(d_engine_answer_run_warning(answer).len == 0);
    d_engine_answer_free(answer);

    answer = run_at(first + 2 * hour, (d_engine_once_options){0});
    d_engine_bytes warning = d_engine_answer_run_warning(answer);
    assert(memmem(warning.data, warning.len, "never started", strlen("never started")));
    d_engine_answer_free(answer);

    answer = run_at(first, (d_engine_once_options){.manual = true});
    assert(d_engine_answer_run_record(answer).scheduled_ms == first + 2 * hour + 1);
    d_engine_answer_free(answer);

    d_engine_lock *run = NULL;
    d_engine_once_options brief = {.size = sizeof brief, .retention_ms = 1};
    assert(d_engine_once(client, T("migration"), first, &brief, &run, NULL) == D_ENGINE_INVALID_ARGUMENT);
}

int main(void) {
    client = connected();
    pages_continue_through_a_compaction();
    an_observer_follows_the_leader();
    freeing_a_kept_lease_deletes_its_keys();
    options_of_a_job_apply();
    d_engine_client_free(client);
    return 0;
}
