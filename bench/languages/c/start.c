// The start program of the C client: see ../README.md.
#include "check.h"

int main(int count, char **arguments) {
    d_engine_client_options options = {.size = sizeof options, .endpoints = arguments[1]};
    if (count > 3) {
        options.tls_ca_file = arguments[3];
        options.user = arguments[4];
        options.password = arguments[5];
    }
    d_engine_client *client;
    OK(d_engine_client_new(&options, &client, NULL));
    OK(d_engine_get(client, d_engine_text(arguments[2]), NULL, NULL));
    puts("ready");
    fflush(stdout);
    getchar();
    d_engine_client_free(client);
    return 0;
}
