/*
 * The interface of the d-engine library for its own Go client. Applications must not use it: any release may change it.
 *
 * Generated from bindings/c/src/private.rs by `make generate`.
 */

#ifndef D_ENGINE_PRIVATE_H
#define D_ENGINE_PRIVATE_H

#include "d_engine.h"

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
