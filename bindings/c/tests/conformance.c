// The driver of the C client for the conformance suite of all languages, tests/conformance: it runs the commands that
// it reads as lines of JSON, and answers each with its id. Operations go through the queue, whose messages are
// translated by the tables below. With the argument `blocking`, the queue serves only operations for which the library
// has no blocking function.
#include "conformance.h"

#include <assert.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

// How a field of a message is written in JSON.
enum kind {
    END,
    NUMBER,
    FLAG,
    BYTES,    // a string in which each character is a byte, U+0000 to U+00FF
    WORD,     // one of `words`, by its index
    MESSAGE,  // an object, or null
    CHOICE,   // an object, or left out
    INSIDE,   // a message whose fields are merged into the object around it
    TEXTS,    // a list of bytes
    VALUES,   // a list of the values of messages with a key, or null
    MESSAGES  // a list of objects
};

struct field {
    enum kind kind;
    unsigned id;
    const char *name;
    const struct field *fields;
    const char *const *words;
};

static const char *const consistencies[] = {"", "linearizable", "lease", "eventual", NULL};
static const char *const relations[] = {"equal", "not_equal", "less", "greater", NULL};
static const char *const kinds[] = {"", "put", "delete", NULL};

static const struct field header[] = {{NUMBER, 3, "revision", 0, 0}, {0}};
static const struct field key_value[] = {
    {BYTES, 1, "key", 0, 0},           {BYTES, 2, "value", 0, 0},    {NUMBER, 3, "create_revision", 0, 0},
    {NUMBER, 4, "mod_revision", 0, 0}, {NUMBER, 5, "version", 0, 0}, {NUMBER, 6, "lease", 0, 0},
    {0}};
static const struct field interval[] = {{BYTES, 1, "start", 0, 0}, {BYTES, 2, "end", 0, 0}, {0}};
static const struct field read_options[] = {
    {WORD, 1, "consistency", 0, consistencies}, {NUMBER, 2, "min_revision", 0, 0}, {NUMBER, 3, "revision", 0, 0}, {0}};

static const struct field put[] = {{BYTES, 1, "key", 0, 0},
                                   {BYTES, 2, "value", 0, 0},
                                   {NUMBER, 3, "lease", 0, 0},
                                   {FLAG, 4, "return_previous", 0, 0},
                                   {NUMBER, 5, "ttl_ms", 0, 0},
                                   {0}};
static const struct field put_answer[] = {
    {INSIDE, 1, 0, header, 0}, {MESSAGE, 2, "previous", key_value, 0}, {NUMBER, 3, "lease", 0, 0}, {0}};
static const struct field get[] = {{BYTES, 1, "key", 0, 0}, {INSIDE, 2, 0, read_options, 0}, {0}};
static const struct field get_answer[] = {{INSIDE, 1, 0, header, 0}, {MESSAGE, 2, "kv", key_value, 0}, {0}};
static const struct field get_many[] = {{TEXTS, 1, "keys", 0, 0}, {INSIDE, 2, 0, read_options, 0}, {0}};
static const struct field get_many_answer[] = {{INSIDE, 1, 0, header, 0}, {MESSAGES, 2, "kvs", key_value, 0}, {0}};
static const struct field found[] = {{MESSAGE, 1, "kv", key_value, 0}, {0}};
static const struct field get_values_answer[] = {{VALUES, 2, "values", found, 0}, {0}};
static const struct field range[] = {
    {INSIDE, 1, 0, interval, 0},      {INSIDE, 2, 0, read_options, 0}, {NUMBER, 3, "limit", 0, 0},
    {FLAG, 4, "descending", 0, 0},    {FLAG, 5, "keys_only", 0, 0},    {FLAG, 6, "count_only", 0, 0},
    {0}};
static const struct field range_answer[] = {{MESSAGES, 2, "kvs", key_value, 0}, {FLAG, 4, "more", 0, 0}, {0}};
static const struct field range_page[] = {
    {INSIDE, 1, 0, range, 0}, {BYTES, 2, "cursor", 0, 0}, {FLAG, 3, "limit_per_page", 0, 0}, {0}};
static const struct field page[] = {{MESSAGES, 2, "kvs", key_value, 0}, {BYTES, 4, "cursor", 0, 0}, {0}};
static const struct field count_answer[] = {{NUMBER, 3, "count", 0, 0}, {0}};
static const struct field delete[] = {{BYTES, 1, "key", 0, 0}, {FLAG, 2, "return_previous", 0, 0}, {0}};
static const struct field delete_range[] = {{INSIDE, 1, 0, interval, 0}, {FLAG, 2, "return_previous", 0, 0}, {0}};
// The answers for one key and for an interval have the same fields: `deleted` of one key is 0 or 1.
static const struct field delete_answer[] = {
    {INSIDE, 1, 0, header, 0}, {NUMBER, 2, "deleted", 0, 0}, {MESSAGES, 3, "previous", key_value, 0}, {0}};
static const struct field compare_and_swap[] = {
    {BYTES, 1, "key", 0, 0}, {BYTES, 2, "expected", 0, 0}, {BYTES, 3, "value", 0, 0}, {0}};
static const struct field compare_and_swap_answer[] = {
    {INSIDE, 1, 0, header, 0}, {FLAG, 2, "succeeded", 0, 0}, {MESSAGE, 3, "current", key_value, 0}, {0}};
// Also for a compare-and-swap with a TTL, whose argument `expected` is the condition on the value.
static const struct field write_if[] = {
    {BYTES, 1, "key", 0, 0},   {NUMBER, 2, "if_revision", 0, 0}, {FLAG, 3, "if_absent", 0, 0}, {BYTES, 4, "expected", 0, 0},
    {BYTES, 5, "value", 0, 0}, {NUMBER, 6, "lease", 0, 0},       {NUMBER, 7, "ttl_ms", 0, 0},  {0}};
static const struct field increment[] = {{BYTES, 1, "key", 0, 0},  {NUMBER, 2, "delta", 0, 0},  {NUMBER, 3, "min", 0, 0},
                                         {NUMBER, 4, "max", 0, 0}, {NUMBER, 5, "ttl_ms", 0, 0}, {0}};
static const struct field increment_answer[] = {{INSIDE, 1, 0, header, 0}, {NUMBER, 2, "value", 0, 0}, {0}};
static const struct field comparison[] = {{BYTES, 1, "key", 0, 0},
                                          {WORD, 2, "relation", 0, relations},
                                          {BYTES, 3, "value", 0, 0},
                                          {NUMBER, 4, "version", 0, 0},
                                          {NUMBER, 5, "create_revision", 0, 0},
                                          {NUMBER, 6, "mod_revision", 0, 0},
                                          {NUMBER, 7, "lease", 0, 0},
                                          {0}};
static const struct field txn[4];
static const struct field txn_operation[] = {
    {CHOICE, 1, "put", put, 0},       {CHOICE, 2, "get", get, 0},
    {CHOICE, 3, "range", range, 0},   {CHOICE, 4, "delete", delete, 0},
    {CHOICE, 5, "delete_range", delete_range, 0}, {CHOICE, 6, "txn", txn, 0},
    {CHOICE, 7, "increment", increment, 0}, {0}};
static const struct field txn[] = {{MESSAGES, 1, "compare", comparison, 0},
                                   {MESSAGES, 2, "then", txn_operation, 0},
                                   {MESSAGES, 3, "otherwise", txn_operation, 0},
                                   {0}};
static const struct field txn_answer[4];
// `+ 1` skips the header, as the transaction's header applies to all results.
static const struct field txn_result[] = {
    {CHOICE, 1, "put", put_answer + 1, 0},       {CHOICE, 2, "get", get_answer + 1, 0},
    {CHOICE, 3, "range", range_answer, 0},   {CHOICE, 4, "delete", delete_answer + 1, 0},
    {CHOICE, 5, "delete", delete_answer + 1, 0}, {CHOICE, 6, "txn", txn_answer + 1, 0},
    {CHOICE, 7, "increment", increment_answer + 1, 0}, {0}};
static const struct field txn_answer[] = {
    {INSIDE, 1, 0, header, 0}, {FLAG, 2, "succeeded", 0, 0}, {MESSAGES, 3, "results", txn_result, 0}, {0}};

static const struct field lease_grant[] = {{NUMBER, 1, "ttl_ms", 0, 0}, {NUMBER, 2, "lease", 0, 0}, {0}};
static const struct field of_lease[] = {{NUMBER, 1, "lease", 0, 0}, {FLAG, 2, "keys", 0, 0}, {0}};
static const struct field lease_answer[] = {{NUMBER, 2, "lease", 0, 0}, {NUMBER, 3, "ttl_ms", 0, 0}, {0}};
static const struct field lease_revoke_answer[] = {{INSIDE, 1, 0, header, 0}, {NUMBER, 2, "deleted", 0, 0}, {0}};
static const struct field lease_time_to_live_answer[] = {
    {NUMBER, 2, "lease", 0, 0},     {NUMBER, 3, "ttl_ms", 0, 0}, {NUMBER, 4, "remaining_ms", 0, 0},
    {NUMBER, 5, "key_count", 0, 0}, {TEXTS, 6, "keys", 0, 0},    {0}};

static const struct field watch[] = {{INSIDE, 1, 0, interval, 0}, {NUMBER, 2, "from_revision", 0, 0},
                                     {FLAG, 3, "previous", 0, 0}, {FLAG, 4, "no_puts", 0, 0},
                                     {FLAG, 5, "no_deletes", 0, 0}, {0}};
static const struct field of_handle[] = {{NUMBER, 1, "handle", 0, 0}, {BYTES, 2, "value", 0, 0}, {0}};
static const struct field claim[] = {
    {BYTES, 1, "name", 0, 0}, {BYTES, 2, "value", 0, 0}, {NUMBER, 3, "ttl_ms", 0, 0}, {FLAG, 5, "now", 0, 0},
    {NUMBER, 6, "permits", 0, 0}, {BYTES, 7, "label", 0, 0}, {0}};
static const struct field opened[] = {{NUMBER, 1, "handle", 0, 0}, {NUMBER, 2, "revision", 0, 0},
                                      {NUMBER, 3, "epoch", 0, 0},  {NUMBER, 4, "lease", 0, 0},
                                      {NUMBER, 5, "ttl_ms", 0, 0}, {0}};
static const struct field claim_run[] = {
    {BYTES, 1, "name", 0, 0},   {NUMBER, 2, "scheduled_ms", 0, 0}, {NUMBER, 3, "ttl_ms", 0, 0}, {BYTES, 4, "label", 0, 0},
    {FLAG, 5, "overlap", 0, 0}, {FLAG, 6, "takeover", 0, 0},       {0}};
static const struct field last_run[] = {
    {NUMBER, 1, "scheduled_ms", 0, 0}, {BYTES, 2, "holder", 0, 0},      {NUMBER, 4, "revision", 0, 0},
    {NUMBER, 5, "attempt", 0, 0},      {NUMBER, 6, "started_ms", 0, 0}, {NUMBER, 7, "ended_ms", 0, 0},
    {BYTES, 8, "status", 0, 0},        {BYTES, 9, "error", 0, 0},       {BYTES, 10, "skip_reason", 0, 0},
    {0}};
static const struct field claimed_run[] = {
    {NUMBER, 1, "handle", 0, 0}, {NUMBER, 4, "lease", 0, 0}, {MESSAGE, 9, "run", last_run, 0}, {0}};
static const struct field finish_run[] = {
    {NUMBER, 1, "handle", 0, 0}, {FLAG, 2, "failed", 0, 0}, {BYTES, 3, "error", 0, 0}, {0}};
static const struct field event[] = {
    {WORD, 1, "kind", 0, kinds}, {MESSAGE, 2, "kv", key_value, 0}, {MESSAGE, 3, "previous", key_value, 0}, {0}};
static const struct field update[] = {{NUMBER, 1, "revision", 0, 0}, {MESSAGES, 2, "events", event, 0}, {0}};
static const struct field leader[] = {{FLAG, 1, "present", 0, 0},
                                      {BYTES, 2, "value", 0, 0},
                                      {NUMBER, 3, "epoch", 0, 0},
                                      {NUMBER, 4, "revision", 0, 0},
                                      {0}};
static const struct field registration[] = {
    {BYTES, 1, "key", 0, 0}, {BYTES, 2, "value", 0, 0}, {NUMBER, 3, "ttl_ms", 0, 0}, {0}};
static const struct field claimant[] = {
    {BYTES, 1, "key", 0, 0},       {NUMBER, 2, "lease", 0, 0},   {NUMBER, 3, "epoch", 0, 0},
    {NUMBER, 4, "revision", 0, 0}, {NUMBER, 5, "permits", 0, 0}, {BYTES, 6, "description", 0, 0},
    {0}};
static const struct field lock_status[] = {{MESSAGES, 1, "holders", claimant, 0}, {MESSAGES, 2, "waiters", claimant, 0}, {0}};
static const struct field readiness[] = {{FLAG, 1, "ready", 0, 0}, {BYTES, 2, "reason", 0, 0}, {0}};
static const struct field list_jobs[] = {{BYTES, 1, "name", 0, 0}, {0}};
static const struct field missed_run[] = {{NUMBER, 1, "scheduled_ms", 0, 0}, {BYTES, 2, "reason", 0, 0}, {0}};
static const struct field job[] = {{BYTES, 1, "name", 0, 0},
                                   {MESSAGE, 2, "run", last_run, 0},
                                   {NUMBER, 3, "last_success_ms", 0, 0},
                                   {MESSAGES, 4, "missed", missed_run, 0},
                                   {0}};
static const struct field jobs[] = {{MESSAGES, 1, "jobs", job, 0}, {0}};
static const struct field nothing[] = {{0}};

static const struct field error_detail[] = {
    {NUMBER, 1, "code", 0, 0}, {NUMBER, 2, "outcome", 0, 0}, {NUMBER, 6, "revision", 0, 0},
    {FLAG, 7, "permission_denied", 0, 0}, {FLAG, 3, "retryable", 0, 0}, {NUMBER, 8, "cause", 0, 0}, {0}};
static const struct field failure[] = {{INSIDE, 1, 0, error_detail, 0}, {BYTES, 2, "message", 0, 0}, {0}};

// The operations of a queue: the field of the request, and that of the reply.
static const struct operation {
    const char *name;
    unsigned id;
    const struct field *request, *answer;
    // A flag that is always set.
    const char *with;
} operations[] = {
    {"put", 5, put, put_answer, 0},
    {"get", 6, get, get_answer, 0},
    {"get_many", 7, get_many, get_many_answer, 0},
    {"get_values", 117, get_many, get_values_answer, 0},
    {"range_page", 128, range_page, page, "limit_per_page"},
    {"count", 8, range, count_answer, "count_only"},
    {"delete", 9, delete, delete_answer, 0},
    {"delete_range", 10, delete_range, delete_answer, 0},
    {"compare_and_swap", 11, compare_and_swap, compare_and_swap_answer, 0},
    {"increment", 30, increment, increment_answer, 0},
    {"txn", 12, txn, txn_answer, 0},
    {"lease_grant", 13, lease_grant, lease_answer, 0},
    {"lease_revoke", 14, of_lease, lease_revoke_answer, 0},
    {"lease_renew", 15, of_lease, lease_answer, 0},
    {"lease_time_to_live", 16, of_lease, lease_time_to_live_answer, "keys"},
    {"watch", 100, watch, opened, 0},
    {"next", 101, of_handle, update, 0},
    {"keep_lease", 102, lease_grant, opened, 0},
    {"lock", 103, claim, opened, 0},
    {"campaign", 104, claim, opened, 0},
    {"lost", 105, of_handle, nothing, 0},
    {"proclaim", 106, of_handle, nothing, 0},
    {"release", 107, of_handle, nothing, 0},
    {"leader", 111, claim, leader, 0},
    {"once", 119, claim_run, claimed_run, 0},
    {"finish", 120, finish_run, nothing, 0},
    {"register", 121, registration, opened, 0},
    {"update", 106, of_handle, nothing, 0},
    {"wait_registered", 122, of_handle, nothing, 0},
    {"cache", 113, interval, opened, 0},
    {"lazy_cache", 124, interval, opened, 0},
    {"watch_cache", 118, of_handle, opened, 0},
    {"close", 130, nothing, nothing, 0},
    {"put_if", 133, write_if, compare_and_swap_answer, 0},
    {"delete_if", 133, write_if, compare_and_swap_answer, 0},
    {"readiness", 134, nothing, readiness, 0},
    {"lock_status", 135, claim, lock_status, 0},
    {"jobs", 136, list_jobs, jobs, 0},
};
enum { OPERATIONS = sizeof operations / sizeof *operations };

static void append(struct buffer *to, const void *data, size_t len) {
    if (to->len + len > to->room) {
        to->room = 2 * (to->len + len);
        to->data = realloc(to->data, to->room);
        assert(to->data);
    }
    if (len) memcpy(to->data + to->len, data, len);
    to->len += len;
}

static void append_number(struct buffer *to, uint64_t number) {
    for (; number >= 0x80; number >>= 7) append(to, &(uint8_t){(uint8_t)(number | 0x80)}, 1);
    append(to, &(uint8_t){(uint8_t)number}, 1);
}

static void append_field(struct buffer *to, unsigned id, struct buffer *inside) {
    append_number(to, id << 3 | 2);
    append_number(to, inside->len);
    append(to, inside->data, inside->len);
    free(inside->data);
}

// The text is UTF-8.
struct buffer bytes_of(const json_t *text) {
    struct buffer bytes = {0};
    const char *at = json_string_value(text), *end = at + json_string_length(text);
    for (; at < end; at++) {
        uint8_t byte = (uint8_t)*at;
        if (byte >= 0x80) byte = (uint8_t)(byte << 6 | (*++at & 0x3f));
        append(&bytes, &byte, 1);
    }
    return bytes;
}

json_t *text_of(const uint8_t *data, size_t len) {
    struct buffer text = {0};
    for (size_t i = 0; i < len; i++) {
        if (data[i] < 0x80) append(&text, data + i, 1);
        else append(&text, (uint8_t[]){0xc0 | data[i] >> 6, 0x80 | (data[i] & 0x3f)}, 2);
    }
    json_t *string = json_stringn(text.data ? (char *)text.data : "", text.len);
    free(text.data);
    return string;
}

// Writes the bounds of `all` and `prefix` as the guide says. The scenarios have no prefix that ends beyond ASCII.
static void set_bounds(json_t *deletion) {
    json_t *prefix = json_object_get(deletion, "prefix");
    if (json_is_true(json_object_get(deletion, "all"))) {
        json_object_set_new(deletion, "start", json_stringn("\0", 1));
        json_object_set_new(deletion, "end", json_stringn("\0open", 5));
    } else if (prefix) {
        struct buffer end = bytes_of(prefix);
        if (end.len) end.data[end.len - 1]++;
        json_object_set(deletion, "start", prefix);
        json_object_set_new(deletion, "end", text_of(end.data, end.len));
        free(end.data);
    }
}

static struct buffer encode(json_t *object, const struct field *fields) {
    struct buffer message = {0}, inside;
    if (fields == delete_range) set_bounds(object);
    for (const struct field *field = fields; field->kind != END; field++) {
        if (field->kind == INSIDE) {
            inside = encode(object, field->fields);
            append_field(&message, field->id, &inside);
            continue;
        }
        json_t *value = json_object_get(object, field->name), *element;
        size_t i;
        if (!value || json_is_null(value)) continue;
        switch (field->kind) {
        case NUMBER:
        case FLAG:
            append_number(&message, field->id << 3);
            append_number(&message, json_is_integer(value) ? (uint64_t)json_integer_value(value) : json_is_true(value));
            break;
        case WORD:
            for (i = 0; field->words[i] && strcmp(field->words[i], json_string_value(value)); i++) {}
            append_number(&message, field->id << 3);
            append_number(&message, i);
            break;
        case BYTES:
            inside = bytes_of(value);
            append_field(&message, field->id, &inside);
            break;
        case TEXTS:
        case MESSAGES:
            json_array_foreach(value, i, element) {
                inside = field->kind == TEXTS ? bytes_of(element) : encode(element, field->fields);
                append_field(&message, field->id, &inside);
            }
            break;
        default:
            inside = encode(value, field->fields);
            append_field(&message, field->id, &inside);
        }
    }
    return message;
}

static uint64_t take_number(const uint8_t **at) {
    uint64_t number = 0;
    for (int shift = 0;; shift += 7) {
        uint8_t byte = *(*at)++;
        number |= (uint64_t)(byte & 0x7f) << shift;
        if (byte < 0x80) return number;
    }
}

// Decodes a message into an object with all fields, also those that the message leaves out.
static void decode(json_t *into, const uint8_t *at, const uint8_t *end, const struct field *fields) {
    for (const struct field *field = fields; field->kind != END; field++) {
        switch (field->kind) {
        case NUMBER: json_object_set_new(into, field->name, json_integer(0)); break;
        case FLAG: json_object_set_new(into, field->name, json_false()); break;
        case BYTES: json_object_set_new(into, field->name, json_string("")); break;
        case WORD: json_object_set_new(into, field->name, json_string(field->words[0])); break;
        case MESSAGE: json_object_set_new(into, field->name, json_null()); break;
        case INSIDE: decode(into, NULL, NULL, field->fields); break;
        case TEXTS:
        case VALUES:
        case MESSAGES: json_object_set_new(into, field->name, json_array()); break;
        default: break;
        }
    }
    while (at < end) {
        uint64_t tag = take_number(&at);
        if ((tag & 7) == 1) {
            // A fixed64, which only cluster ids are.
            at += 8;
            continue;
        }
        uint64_t number = take_number(&at);
        const uint8_t *data = at;
        if ((tag & 7) == 2) at += number;
        const struct field *field = fields;
        while (field->kind != END && field->id != tag >> 3) field++;
        json_t *object = NULL;
        switch (field->kind) {
        case END: break;
        case NUMBER: json_object_set_new(into, field->name, json_integer((json_int_t)number)); break;
        case FLAG: json_object_set_new(into, field->name, json_boolean(number)); break;
        case WORD: json_object_set_new(into, field->name, json_string(field->words[number])); break;
        case BYTES: json_object_set_new(into, field->name, text_of(data, number)); break;
        case INSIDE: decode(into, data, at, field->fields); break;
        case TEXTS: json_array_append_new(json_object_get(into, field->name), text_of(data, number)); break;
        default:
            object = json_object();
            decode(object, data, at, field->fields);
            if (field->kind == VALUES) {
                json_t *value = json_object_get(json_object_get(object, "kv"), "value");
                json_array_append_new(json_object_get(into, field->name), value ? json_incref(value) : json_null());
                json_decref(object);
            } else if (field->kind == MESSAGES) json_array_append_new(json_object_get(into, field->name), object);
            else json_object_set_new(into, field->name, object);
        }
    }
}

void say(json_int_t id, const char *what, json_t *said) {
    json_t *line = json_pack("{s:I, s:o}", "id", id, what, said);
    char *text = json_dumps(line, JSON_COMPACT);
    assert(text);
    puts(text);
    free(text);
    json_decref(line);
}

void say_error(json_int_t id, const d_engine_answer *answer) {
    say(id, "error", json_pack("{s:i, s:i, s:I, s:s, s:b, s:b, s:i}", "code", d_engine_answer_code(answer), "outcome",
                               d_engine_answer_outcome(answer), "revision", (json_int_t)d_engine_answer_revision(answer),
                               "message", d_engine_answer_message(answer), "permission_denied",
                               d_engine_answer_permission_denied(answer), "retryable", d_engine_answer_retryable(answer),
                               "cause", d_engine_answer_cause(answer)));
}

// Answers with an error for which the library has no answer.
static void say_bare_error(json_int_t id, int32_t code, int32_t outcome, const char *message) {
    say(id, "error", json_pack("{s:i, s:i, s:i, s:s, s:b}", "code", code, "outcome", outcome, "revision", 0, "message", message,
                               "retryable", code == D_ENGINE_QUEUE_FULL));
}

// Answers with the code of a function that has no other result.
static void say_code(json_int_t id, int32_t code) {
    if (code == D_ENGINE_OK) say(id, "answer", json_object());
    else say_bare_error(id, code, D_ENGINE_NOT_APPLIED, "the library refuses it");
}

enum { CLIENTS = 8 };
static struct {
    char name[32];
    d_engine_client *client;
    d_engine_queue *queue;
    d_engine_answers answers;
} clients[CLIENTS];

// The index in `operations` and the client of each id.
static struct {
    size_t operation, client;
    bool block;
} *asked;
static size_t asked_room;

static size_t client_of(const char *name) {
    size_t i = 0;
    while (i < CLIENTS - 1 && clients[i].name[0] && strcmp(clients[i].name, name)) i++;
    return i;
}

static void open_client(json_int_t id, const char *name, json_t *with) {
    struct buffer endpoints = {0};
    size_t i;
    json_t *endpoint, *tls = json_object_get(with, "tls");
    json_array_foreach(json_object_get(with, "endpoints"), i, endpoint) {
        append(&endpoints, json_string_value(endpoint), json_string_length(endpoint));
        append(&endpoints, ",", 1);
    }
    append(&endpoints, "", 1);
    d_engine_client_options options = {
        .size = sizeof options,
        .endpoints = (char *)endpoints.data,
        .call_timeout_ms = (uint64_t)json_integer_value(json_object_get(with, "call_timeout_ms")),
        .tls_ca_file = json_string_value(json_object_get(tls, "ca_file")),
        .tls_cert_file = json_string_value(json_object_get(tls, "cert_file")),
        .tls_key_file = json_string_value(json_object_get(tls, "key_file")),
        .user = json_string_value(json_object_get(with, "user")),
        .password = json_string_value(json_object_get(with, "password")),
        .without_session = json_is_true(json_object_get(with, "without_session")),
        .only_endpoints = json_is_true(json_object_get(with, "only_endpoints")),
        .follow_restore = json_is_true(json_object_get(with, "follow_restore")),
    };
    d_engine_answer *answer = NULL;
    i = client_of(name);
    d_engine_queue_free(clients[i].queue);
    d_engine_client_free(clients[i].client);
    clients[i].queue = NULL;
    clients[i].client = NULL;
    bool connects = json_is_true(json_object_get(with, "connect"));
    int32_t code = (connects ? d_engine_client_connect : d_engine_client_new)(&options, &clients[i].client, &answer);
    free(endpoints.data);
    if (code != D_ENGINE_OK) {
        say_error(id, answer);
    } else {
        snprintf(clients[i].name, sizeof clients[i].name, "%s", name);
        say_code(id, d_engine_queue_new(clients[i].client, &clients[i].queue));
    }
    d_engine_answer_free(answer);
}

static int32_t submit(size_t client, json_int_t id, json_int_t timeout_ms, unsigned field, struct buffer request,
                      const json_t *traceparent) {
    struct buffer operation = {0}, batch = {0};
    append_number(&operation, 1 << 3);
    append_number(&operation, (uint64_t)id);
    append_number(&operation, 2 << 3);
    append_number(&operation, (uint64_t)timeout_ms * 1000);
    append_field(&operation, field, &request);
    if (traceparent) {
        struct buffer header = bytes_of(traceparent);
        append_field(&operation, 98, &header);
    }
    append_field(&batch, 1, &operation);
    int32_t code = d_engine_queue_submit(clients[client].queue, (d_engine_bytes){batch.data, batch.len});
    free(batch.data);
    return code;
}

static bool blocking;

static void call(json_int_t id, const char *name, size_t client, json_int_t timeout_ms, json_t *with) {
    if ((blocking || is_local(name)) && call_blocking(id, name, clients[client].client, timeout_ms, with)) return;
    if (json_is_true(json_object_get(with, "lazy"))) name = "lazy_cache";
    if (!strcmp(name, "compare_and_swap") && json_object_get(with, "ttl_ms")) {
        name = "put_if";
        json_object_set_new(with, "if_absent", json_boolean(json_is_null(json_object_get(with, "expected"))));
    }
    size_t i = 0;
    while (i < OPERATIONS && strcmp(operations[i].name, name)) i++;
    if (i == OPERATIONS) {
        say_code(id, D_ENGINE_UNSUPPORTED);
        return;
    }
    if ((size_t)id >= asked_room) {
        asked_room = 2 * (size_t)id + 64;
        asked = realloc(asked, asked_room * sizeof *asked);
        assert(asked);
    }
    asked[id].operation = i;
    asked[id].client = client;
    asked[id].block = json_is_true(json_object_get(with, "block"));
    if (operations[i].with) json_object_set_new(with, operations[i].with, json_true());
    int32_t code = submit(client, id, timeout_ms, operations[i].id, encode(with, operations[i].request),
                          json_object_get(with, "traceparent"));
    if (code != D_ENGINE_OK) say_code(id, code);
}

// Whether a range in the response of a transaction was cut short, which the guide tells applications to check.
static bool is_cut_short(const json_t *transaction) {
    bool found = false;
    json_t *result;
    size_t i;
    json_array_foreach(json_object_get(transaction, "results"), i, result) {
        json_t *read = json_object_get(result, "range");
        found |= json_is_true(json_object_get(read, "more")) && !json_array_size(json_object_get(read, "kvs"));
        found |= is_cut_short(json_object_get(result, "txn"));
        json_object_del(read, "more");
    }
    return found;
}

static void tell(size_t client) {
    if (d_engine_queue_drain(clients[client].queue, 0, &clients[client].answers) != D_ENGINE_OK) return;
    const uint8_t *at = clients[client].answers.data, *end = at + clients[client].answers.len;
    while (at && at < end) {
        // The batch has only answers, each with its id first and then its reply.
        take_number(&at);
        uint64_t len = take_number(&at);
        const uint8_t *next = at + len;
        take_number(&at);
        json_int_t id = (json_int_t)take_number(&at);
        bool failed = take_number(&at) >> 3 == 4;
        len = take_number(&at);
        json_t *answer = json_object();
        decode(answer, at, at + len, failed ? failure : operations[asked[id].operation].answer);
        if (asked[id].block) begin_block(clients[client].client, answer);
        if (is_cut_short(answer)) {
            json_decref(answer);
            say_bare_error(id, D_ENGINE_INVALID_ARGUMENT, D_ENGINE_APPLIED, "a range was cut short");
        } else {
            say(id, failed ? "error" : "answer", answer);
        }
        at = next;
    }
}

// Never freed, as that would end the handle.
static const d_engine_lock *lock_of(const d_engine_client *client, uint64_t handle) {
    return handle < ADDRESSES ? d_engine_lock_of(client, handle) : (const d_engine_lock *)(uintptr_t)handle;
}

void begin_block(const d_engine_client *client, const json_t *answer) {
    uint64_t handle = (uint64_t)json_integer_value(json_object_get(answer, "handle"));
    if (handle) d_engine_lock_begin_work(lock_of(client, handle), NULL);
}

static json_t *state(const d_engine_client *client, uint64_t handle) {
    static const char *const names[] = {
        [D_ENGINE_HELD] = "held",
        [D_ENGINE_RELEASED] = "released",
        [D_ENGINE_LOST_EXPIRED] = "expired",
        [D_ENGINE_LOST_REVOKED] = "revoked",
        [D_ENGINE_LOST_KEY_DELETED] = "key_deleted",
        [D_ENGINE_LOST_PERMISSION] = "permission_lost",
        [D_ENGINE_LOST_CLIENT_CLOSED] = "client_closed",
        [D_ENGINE_LOST_CLUSTER_RESTORED] = "cluster_restored",
    };
    const d_engine_lock *lock = lock_of(client, handle);
    bool held = handle < ADDRESSES ? d_engine_client_holds(client, handle) : !d_engine_lock_lost(lock, 0);
    return json_pack("{s:s, s:b}", "state", names[d_engine_lock_state(lock)], "held", held);
}

static json_t *token(const json_t *with) {
    d_engine_token one, other;
    char text[D_ENGINE_TOKEN_TEXT_SIZE] = "";
    bool valid = d_engine_token_parse(json_string_value(json_object_get(with, "text")), &one) &&
                 d_engine_token_parse(json_string_value(json_object_get(with, "other")), &other) &&
                 d_engine_token_format(one, text, sizeof text);
    return json_pack("{s:b, s:s, s:i}", "valid", valid, "text", text, "order", valid ? d_engine_token_compare(one, other) : 0);
}

static void obey(const char *text, size_t len) {
    json_error_t wrong;
    json_t *line = json_loadb(text, len, JSON_ALLOW_NUL, &wrong), *with;
    json_int_t id, timeout_ms;
    const char *verb, *name;
    if (!line || json_unpack_ex(line, &wrong, 0, "{s:I, s:s, s:s, s:I, s:o}", "id", &id, "do", &verb, "client", &name,
                                "timeout_ms", &timeout_ms, "with", &with)) {
        printf("%s: %.*s\n", wrong.text, (int)len, text);
        return;
    }
    size_t client = client_of(name);
    json_int_t of = json_integer_value(json_object_get(with, "id"));
    if (!strcmp(verb, "hello")) {
        json_t *can = blocking ? json_pack("[ss]", "fork", "without_session")
                               : json_pack("[sssssss]", "cancel", "fork", "jobs", "lease_id", "readiness", "without_session", "write_if");
        say(id, "answer", json_pack("{s:i, s:o}", "schema", 1, "can", can));
    } else if (!strcmp(verb, "open")) {
        open_client(id, name, with);
    } else if (!strcmp(verb, "close") && json_object_get(with, "within_ms")) {
        uint64_t inside = (uint64_t)json_integer_value(json_object_get(with, "inside"));
        if (inside) d_engine_lock_skip_wait(lock_of(clients[client].client, inside));
        call_blocking(id, verb, clients[client].client, 0, with);
    } else if (!strcmp(verb, "cancel")) {
        say_code(id, submit(asked[of].client, of, 0, 4, (struct buffer){0}, NULL));
    } else if (!strcmp(verb, "state")) {
        say(id, "answer", state(clients[client].client, (uint64_t)json_integer_value(json_object_get(with, "handle"))));
    } else if (!strcmp(verb, "token")) {
        say(id, "answer", token(with));
    } else if (!strcmp(verb, "idle")) {
        // This is the only thread, so nobody drains the queue.
        poll(NULL, 0, (int)json_integer_value(json_object_get(with, "ms")));
        say_code(id, D_ENGINE_OK);
    } else if (!strcmp(verb, "fork")) {
        pid_t child = fork();
        if (child != 0) {
            // The child executes the following commands until it ends.
            int status = 0;
            waitpid(child, &status, 0);
            say(0, "answer", json_pack("{s:i}", "status", status));
        } else {
            say_code(id, D_ENGINE_OK);
        }
    } else if (!strcmp(verb, "exit")) {
        exit(0);
    } else {
        call(id, verb, client, timeout_ms, with);
    }
    json_decref(line);
}

int main(int arguments, char **argument) {
    static struct buffer input;
    blocking = arguments > 1 && !strcmp(argument[1], "blocking");
    setvbuf(stdout, NULL, _IOLBF, 0);
    for (;;) {
        struct pollfd ready[CLIENTS + 1] = {{.fd = STDIN_FILENO, .events = POLLIN}};
        for (size_t i = 0; i < CLIENTS; i++) {
            int descriptor = clients[i].queue ? d_engine_queue_descriptor(clients[i].queue) : -1;
            ready[i + 1] = (struct pollfd){.fd = descriptor, .events = POLLIN};
        }
        poll(ready, CLIENTS + 1, -1);
        for (size_t i = 0; i < CLIENTS; i++)
            if (ready[i + 1].revents) tell(i);
        if (!ready[0].revents) continue;
        uint8_t chunk[1 << 16], *end;
        ssize_t len = read(STDIN_FILENO, chunk, sizeof chunk);
        if (len <= 0) return 0;
        append(&input, chunk, (size_t)len);
        while ((end = memchr(input.data, '\n', input.len))) {
            size_t line = (size_t)(end - input.data);
            // A child inherits what its parent has read, so a line is removed before it is executed.
            char *text = malloc(line + 1);
            assert(text);
            memcpy(text, input.data, line);
            input.len -= line + 1;
            memmove(input.data, end + 1, input.len);
            obey(text, line);
            free(text);
        }
    }
}
