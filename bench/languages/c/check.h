#include <d_engine.h>
#include <stdio.h>
#include <stdlib.h>

// Ends the program unless the condition holds.
#define EXPECT(condition) \
    ((condition) ? (void)0 : (fprintf(stderr, "%s:%d: failed: %s\n", __FILE__, __LINE__, #condition), exit(1)))
#define OK(call) EXPECT((call) == D_ENGINE_OK)
