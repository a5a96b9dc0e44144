// Uses a client and its queue at the wrong time or in the wrong way: each gives an error, never a crash or a hang. It
// needs no server: the client calls a port of this program, which does not listen.
#include <arpa/inet.h>
#include <assert.h>
#include <d_engine_private.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

static char endpoint[32];

static void take_port(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof address;
    int taken = socket(AF_INET, SOCK_STREAM, 0);
    assert(bind(taken, (struct sockaddr *)&address, size) == 0);
    assert(getsockname(taken, (struct sockaddr *)&address, &size) == 0);
    snprintf(endpoint, sizeof endpoint, "127.0.0.1:%d", ntohs(address.sin_port));
}

static d_engine_client *open_client(void) {
    d_engine_client_options options = {.size = sizeof options, .endpoints = endpoint, .call_timeout_ms = 200};
    d_engine_client *client = NULL;
    assert(d_engine_client_new(&options, &client, NULL) == D_ENGINE_OK);
    return client;
}

static int put_value(const d_engine_client *client, d_engine_bytes value) {
    d_engine_answer *answer = NULL;
    int code = d_engine_put(client, d_engine_text("key"), value, NULL, &answer);
    assert(code != D_ENGINE_OK && d_engine_answer_outcome(answer) == D_ENGINE_NOT_APPLIED);
    assert(strlen(d_engine_answer_message(answer)) > 0);
    d_engine_answer_free(answer);
    return code;
}

static int put(const d_engine_client *client) { return put_value(client, d_engine_text("value")); }

// Waits until a put reports the refused connection. On a loaded machine, the short timeout may end before the refusal.
static int finds_no_server(const d_engine_client *client, d_engine_bytes value) {
    int code = D_ENGINE_DEADLINE_EXCEEDED;
    for (int i = 0; i < 100 && code == D_ENGINE_DEADLINE_EXCEEDED; i++) code = put_value(client, value);
    return code == D_ENGINE_UNAVAILABLE;
}

// Whether `work` ends well in a forked child, which inherits `client`.
static int in_child(int (*work)(d_engine_client *), d_engine_client *client) {
    pid_t child = fork();
    if (child == 0) {
        alarm(60);
        exit(work(client) ? 0 : 1);
    }
    int status = 1;
    return waitpid(child, &status, 0) == child && status == 0;
}

static int inherits(d_engine_client *client) {
    int refused = put(client) == D_ENGINE_USED_AFTER_FORK;
    d_engine_client_free(client);
    d_engine_client *own = open_client();
    return refused && finds_no_server(own, d_engine_text("value"));
}

// Programs may free a resource even if it could not be opened: then it is null, whatever the variable held before.
static void open_in_vain(const d_engine_client *client) {
    d_engine_bytes key = d_engine_text("key");
    d_engine_lock_options soon = {.size = sizeof soon, .timeout_ms = 100};
    d_engine_lock *lock = (void *)endpoint;
    d_engine_watch *watch = (void *)endpoint;
    d_engine_cache *cache = (void *)endpoint;
    d_engine_queue *queue = (void *)endpoint;
    assert(d_engine_lock_acquire(client, key, &soon, &lock, NULL) != D_ENGINE_OK && lock == NULL);
    assert(d_engine_watch_open(client, d_engine_prefix(key), NULL, &watch, NULL) != D_ENGINE_OK && watch == NULL);
    assert(d_engine_cache_open(client, d_engine_prefix(key), 0, &cache, NULL) != D_ENGINE_OK && cache == NULL);
    assert(d_engine_queue_new(NULL, &queue) != D_ENGINE_OK && queue == NULL);
}

// A struct without its size would be ignored as a whole: that is refused, and the message names the cause.
static void forget_the_size(const d_engine_client *client) {
    d_engine_answer *answer = NULL;
    d_engine_put_options soon = {.ttl_ms = 5000};
    int code = d_engine_put(client, d_engine_text("key"), d_engine_text("value"), &soon, &answer);
    assert(code == D_ENGINE_INVALID_ARGUMENT && strstr(d_engine_answer_message(answer), "sizeof"));
    d_engine_answer_free(answer);
    d_engine_client_options here = {.endpoints = endpoint};
    d_engine_client *none = NULL;
    assert(d_engine_client_new(&here, &none, NULL) == D_ENGINE_INVALID_ARGUMENT && none == NULL);
    d_engine_stats stats = {0};
    assert(d_engine_client_stats(client, &stats) == D_ENGINE_INVALID_ARGUMENT);
    stats.size = sizeof stats;
    assert(d_engine_client_stats(client, &stats) == D_ENGINE_OK && stats.calls > 0);
}

// The text of an unset variable is invalid, not empty: as an empty prefix, a deletion would delete everything.
static void use_an_unset_variable(const d_engine_client *client) {
    d_engine_bytes unset = d_engine_text(NULL), key = d_engine_text("key"), none = {NULL, 0};
    d_engine_answer *answer = NULL;
    int code = d_engine_delete_range(client, d_engine_prefix(unset), NULL, &answer);
    assert(code == D_ENGINE_INVALID_ARGUMENT && strstr(d_engine_answer_message(answer), "d_engine_text(NULL)"));
    d_engine_answer_free(answer);
    assert(d_engine_delete_range(client, d_engine_between(key, unset), NULL, NULL) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_put(client, key, unset, NULL, NULL) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_compare_and_swap(client, key, &unset, key, NULL, NULL) == D_ENGINE_INVALID_ARGUMENT);
    assert(finds_no_server(client, none));
}

// Such as the result of a function that could not read a value.
static void give_a_negative_length(const d_engine_client *client) {
    d_engine_bytes key = d_engine_text("key"), value = {key.data, (size_t)-1};
    d_engine_answer *answer = NULL;
    int code = d_engine_put(client, key, value, NULL, &answer);
    assert(code == D_ENGINE_INVALID_ARGUMENT && d_engine_answer_outcome(answer) == D_ENGINE_NOT_APPLIED);
    assert(strstr(d_engine_answer_message(answer), "length"));
    d_engine_answer_free(answer);
    assert(d_engine_get_many(client, &key, (size_t)-1, NULL, NULL) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_get_many(client, NULL, 1, NULL, NULL) == D_ENGINE_INVALID_ARGUMENT);
}

int main(void) {
    take_port();
    assert(put(NULL) == D_ENGINE_INVALID_ARGUMENT);
    d_engine_client_options nowhere = {.size = sizeof nowhere, .endpoints = "no port"};
    d_engine_client *none = (void *)endpoint;
    assert(d_engine_client_new(&nowhere, &none, NULL) == D_ENGINE_INVALID_ARGUMENT && none == NULL);

    d_engine_client *client = open_client();
    assert(finds_no_server(client, d_engine_text("value")));
    open_in_vain(client);
    open_in_vain(NULL);
    forget_the_size(client);
    use_an_unset_variable(client);
    give_a_negative_length(client);
    for (int i = 0; i < 5; i++) assert(in_child(inherits, client));
    assert(finds_no_server(client, d_engine_text("value")));

    // A malformed operation, and a queue that ends.
    d_engine_queue *queue = NULL;
    d_engine_answers answers = {0};
    assert(d_engine_queue_new(client, &queue) == D_ENGINE_OK && d_engine_queue_descriptor(queue) >= 0);
    assert(d_engine_queue_submit(queue, d_engine_text("nonsense")) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_queue_drain(queue, 0, &answers) == D_ENGINE_OK && answers.len == 0);
    assert(d_engine_queue_submit_and_wait(queue, d_engine_text("nonsense"), 1, &answers) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_queue_submit_and_wait(queue, d_engine_text(""), 60000, NULL) == D_ENGINE_INVALID_ARGUMENT);
    assert(d_engine_queue_submit_and_wait(queue, d_engine_text(""), 1, &answers) == D_ENGINE_OK && answers.len == 0);
    // Operation 1, a get. No node listens, so its response is an error.
    static const uint8_t encoded[] = {0x0a, 4, 0x08, 1, 0x32, 0};
    d_engine_bytes get = {encoded, sizeof encoded};
    assert(d_engine_queue_submit_and_wait(queue, get, 60000, &answers) == D_ENGINE_OK && answers.len > 0);
    d_engine_queue_close(queue);
    assert(d_engine_queue_submit_and_wait(queue, get, 60000, &answers) == D_ENGINE_CLOSED);
    assert(d_engine_queue_drain(queue, 60000, &answers) == D_ENGINE_CLOSED);
    assert(d_engine_queue_submit(queue, d_engine_text("")) == D_ENGINE_CLOSED);
    d_engine_answers_free(&answers);
    d_engine_queue_free(queue);
    assert(!d_engine_client_holds(client, 1) && !d_engine_client_holds(NULL, 1));
    d_engine_client_forget(client, 1);
    d_engine_client_forget(NULL, 1);

    assert(d_engine_client_close(client, 1000) == D_ENGINE_OK && d_engine_client_close(client, 1000) == D_ENGINE_OK);
    assert(put(client) == D_ENGINE_CLOSED);
    d_engine_client_free(client);
    d_engine_client_free(NULL);

    // The process ends while a client is open.
    open_client();
    return 0;
}
