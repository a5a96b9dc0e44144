// A program that frees its handles leaves nothing held, even if it does so as late as a static destructor of C++.
#include <assert.h>
#include <d_engine.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

static d_engine_client *client;
static d_engine_lock *lock;
static d_engine_registration *registration;
static int warnings;

static void count_warning(void *count, int32_t level, const char *text) {
    if (level == D_ENGINE_LOG_WARNING && strstr(text, "\"job/")) ++*(int *)count;
}

static void start(void) {
    d_engine_client_options options = {
        .size = sizeof options, .call_timeout_ms = 60000, .log = count_warning, .log_context = &warnings};
    d_engine_lock_options locking = {.size = sizeof locking, .ttl_ms = 600000};
    d_engine_register_options registering = {.size = sizeof registering, .ttl_ms = 600000};
    d_engine_bytes key = d_engine_text("instance");
    d_engine_answer *answer = NULL;
    assert(d_engine_client_new(&options, &client, NULL) == D_ENGINE_OK);
    assert(d_engine_lock_now(client, d_engine_text("job"), &locking, &lock, NULL) == D_ENGINE_OK);
    assert(d_engine_get(client, key, NULL, &answer) == D_ENGINE_OK && !d_engine_answer_key_value(answer));
    d_engine_answer_free(answer);
    assert(d_engine_register(client, key, key, &registering, &registration, NULL) == D_ENGINE_OK);
}

static void stop(void) {
    assert(d_engine_get(client, d_engine_text("instance"), NULL, NULL) == D_ENGINE_OK);
    d_engine_registration_free(registration);
    d_engine_client_free(client);
    assert(d_engine_lock_state(lock) == D_ENGINE_HELD);
    d_engine_lock_free(lock);
}

// Work that outlasts the close, and only frees its lock.
static void stop_inside_work(void) {
    assert(d_engine_lock_begin_work(lock, NULL) == D_ENGINE_OK);
    d_engine_lock_skip_wait(lock);
    d_engine_client_close(client, 60000);
    d_engine_lock_free(lock);
}

int main(void) {
    enum { IN_ORDER, AT_EXIT, INSIDE_WORK, WAYS };
    for (int way = IN_ORDER; way < WAYS; way++) {
        if (fork() == 0) {
            start();
            if (way == AT_EXIT) atexit(stop);
            else if (way == INSIDE_WORK) stop_inside_work();
            else stop();
            exit(0);
        }
        int status = 1;
        assert(wait(&status) > 0 && status == 0);
    }
    start();
    assert(d_engine_lock_begin_work(lock, NULL) == D_ENGINE_OK);
    assert(d_engine_client_close(client, 0) == D_ENGINE_DEADLINE_EXCEEDED && warnings == 1);
    assert(d_engine_lock_error(lock, NULL) == D_ENGINE_LEASE_NOT_FOUND && d_engine_lock_end_work(lock, NULL) == D_ENGINE_OK);
    return 0;
}
