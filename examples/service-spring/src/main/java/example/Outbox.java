package example;

import dengine.FencingToken;
import org.springframework.stereotype.Component;

/** Stands for a table in a database that all replicas share. */
@Component
class Outbox implements AutoCloseable {
    /** A real outbox would reject a token that is smaller than the greatest one that it has seen. */
    void relayBatch(FencingToken token) {
        System.out.println("relayed a batch with token " + token);
    }

    @Override
    public void close() {
        System.out.println("closed the database");
    }
}
