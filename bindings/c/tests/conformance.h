// What the two ways to call the library share: the queue in conformance.c, and the blocking functions in
// conformance_blocking.c.
#include <d_engine_private.h>
#include <jansson.h>

// The handle of a resource is its address; those of a queue count from 1.
enum { ADDRESSES = 1 << 16 };

struct buffer {
    uint8_t *data;
    size_t len, room;
};

// The bytes of a string in which each character is one byte. The caller frees the data.
struct buffer bytes_of(const json_t *text);
json_t *text_of(const uint8_t *data, size_t len);

// Answers a line: `what` is "answer" or "error". Threads may call it.
void say(json_int_t id, const char *what, json_t *said);

// Answers a line with the error of a function.
void say_error(json_int_t id, const d_engine_answer *answer);

// Marks work as running under the handle of an answer, if it has one.
void begin_block(const d_engine_client *client, const json_t *answer);

// Whether an operation takes a function even in the driver of the queue: it reads the client's memory, or several pages.
bool is_local(const char *name);

// Runs an operation by its blocking function, in a thread of its own. Returns false, and does nothing, if there is
// none.
bool call_blocking(json_int_t id, const char *name, const d_engine_client *client, json_int_t timeout_ms, json_t *with);
