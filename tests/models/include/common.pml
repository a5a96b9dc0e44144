/* What every model uses. */

/* `spin -DREMOVED=name` takes one guard out of a model. */
#ifndef REMOVED
#define REMOVED 0
#endif
#define WITHOUT(guard) (REMOVED == guard)

/* Promela's `if` blocks unless one of its branches can run. This one does not. */
#define WHEN(condition) if :: else -> skip :: (condition) ->
#define END fi; skip

/* Runs the block that follows for i = 0 .. count - 1. Use it only inside `d_step`, because `i` is no part of the state. */
hidden byte i;
#define FOR_EACH(count) for (i : 0 .. (count) - 1)

#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define MIN(a, b) ((a) < (b) -> (a) : (b))

/* A set of up to five nodes is a bit mask. */
#define ONLY(n) (1 << (n))
#define SIZE(set) (((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1) + ((set) >> 3 & 1) + ((set) >> 4 & 1))
