/*
 * The interface of the d-engine library for its own Go client. Applications must not use it: any release may change it.
 *
 * Generated from bindings/c/src/private.rs by `make generate`.
 */

#ifndef D_ENGINE_PRIVATE_H
#define D_ENGINE_PRIVATE_H

#include "d_engine.h"

// The generations of a cache, by which the host validates the results that it keeps.
typedef struct d_engine_generations d_engine_generations;

// Says whether the host keeps the result of a read of a cache, and for how long.
typedef struct {
  // The slot of the result in the cache's generations.
  uint32_t slot;
  // The result is current while its slot has this generation. 0: the host must not keep it.
  uint64_t generation;
  // When this changes, the host drops the results that it has kept. Keys and ranges have separate rounds.
  uint64_t round;
} d_engine_stamp;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// The same as d_engine_client_new, with the encoded ClientOptions of bindings/bridge/messages.proto. The client's log comes
// only through a queue.
int32_t d_engine_client_open(d_engine_bytes options,
                             d_engine_client **client,
                             d_engine_answer **answer);

// Whether a lease, a lock or a leadership is still held.
bool d_engine_client_holds(const d_engine_client *client, uint64_t handle);

// The revision up to which a watch has nothing left to deliver, apart from the last update, which may still be on its
// way, or 0 if there is no such watch.
uint64_t d_engine_client_cursor(const d_engine_client *client, uint64_t handle);

// Ends a resource, without waiting for the servers. An unknown handle does nothing.
void d_engine_client_forget(const d_engine_client *client, uint64_t handle);

// The same as d_engine_registration_state.
int32_t d_engine_client_registration_state(const d_engine_client *client, uint64_t handle, d_engine_answer **error);

// Gives access to a cache, or returns null if the handle has none. Freeing it ends the handle.
d_engine_cache *d_engine_cache_of(const d_engine_client *client, uint64_t handle);

// Returns the generations of a cache, never null. They outlive the cache and its client: free them with
// d_engine_generations_free.
d_engine_generations *d_engine_generations_of(const d_engine_cache *cache);

// Returns the generation of each slot, and their number in count. Load them atomically, until the generations are freed.
// Returns null if an argument is null.
const uint64_t *d_engine_generations_slots(const d_engine_generations *generations,
                                           size_t *count);

// Frees generations that no thread loads any more. Passing null has no effect.
void d_engine_generations_free(d_engine_generations *generations);

// Like d_engine_cache_get, for a host that keeps results. On success it sets the stamp. The answer has no revision.
int32_t d_engine_cache_read_key(const d_engine_cache *cache,
                                d_engine_bytes key,
                                d_engine_stamp *stamp,
                                d_engine_answer **answer);

// Like d_engine_cache_range, for a host that keeps results. On success it sets the stamp.
int32_t d_engine_cache_read_range(const d_engine_cache *cache,
                                  d_engine_keys keys,
                                  d_engine_stamp *stamp,
                                  d_engine_answer **answer);

// Gives access to a lock, a leadership or a kept lease, also after the client was freed. Its token is all zero. Freeing
// it ends the handle. Returns null if the client is null or was inherited by a fork.
d_engine_lock *d_engine_lock_of(const d_engine_client *client, uint64_t handle);

// Ends a block without a request, and releases in the background. The arguments are those of EndBlock in
// bindings/bridge/messages.proto. Returns whether the candidate must campaign again. The answer has the error of the
// block, if there is one. It may be null; otherwise free it.
bool d_engine_lock_end_block(const d_engine_lock *lock,
                             int32_t end,
                             d_engine_bytes error,
                             uint64_t candidate,
                             d_engine_answer **answer);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* D_ENGINE_PRIVATE_H */
