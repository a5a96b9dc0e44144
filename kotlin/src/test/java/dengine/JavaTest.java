package dengine;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.testing.DEngineCluster;
import dengine.testing.DEngineExtension;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** The client, used from Java. */
@ExtendWith(DEngineExtension.class)
class JavaTest {
    @Test
    void keysAndTransactions(DEngineBlocking client) {
        client.put("java/a", "1");
        client.put("java/b", new byte[] {0, -1});
        assertEquals("1", client.get("java/a").getValue().getText());
        var values = client.getMany("java/missing", "java/a").getValues();
        assertNull(values.get(0));
        assertEquals("1", values.get(1).getText());
        var keys = new ArrayList<String>();
        for (KeyValue kv : client.range(Keys.prefix("java/"))) {
            keys.add(kv.getKey().getText());
        }
        assertEquals(List.of("java/a", "java/b"), keys);
        var done = client.txn(
                List.of(Condition.exists("java/a")),
                List.of(Operation.delete("java/a"), Operation.put("java/c".getBytes(), new byte[] {-1})),
                List.of());
        assertTrue(done.getSucceeded());
        assertEquals(1, client.get("java/c").getValue().getSize());
        var swapped = client.compareAndSwap("java/a", "1", "2");
        assertTrue(swapped instanceof SwapResponse.Different different && different.getCurrent() == null);
    }

    @Test
    void watches(DEngineBlocking client) {
        try (var watch = client.watch(Keys.key("java/watched"))) {
            assertNull(watch.next(Duration.ofMillis(1)));
            client.put("java/watched", "1");
            for (Update update : watch) {
                assertEquals("java/watched", update.getEvents().get(0).getKey().getText());
                break;
            }
        }
        try (var progress = client.watch(Keys.key("java/watched"), 0, true)) {
            client.put("java/other", "1");
            assertEquals(List.of(), progress.next(Duration.ofMinutes(1)).getEvents());
        }
    }

    @Test
    void theLoopOverAWatchEndsWithIt(DEngineBlocking client) throws Exception {
        var watch = client.watch(Keys.key("java/closed"));
        var reader = CompletableFuture.runAsync(() -> watch.forEach(update -> {}));
        client.put("java/closed", "1");
        watch.close();
        reader.get(1, TimeUnit.MINUTES);
    }

    @Test
    void locks(DEngineBlocking client) throws Exception {
        try (var lock = client.lock("java")) {
            assertNull(client.tryLock("java"));
            var locked = assertThrows(DEngineException.class, () -> client.lockNow("java"));
            assertEquals(ErrorKind.LOCKED, locked.getKind());
            client.revokeLease(lock.getHeld().getLease());
            lock.lost().get(1, TimeUnit.MINUTES);
            var lost = assertThrows(DEngineException.class, lock::close);
            assertEquals(ErrorKind.LEASE_NOT_FOUND, lost.getKind());
        }
        var again = client.lockNow("java");
        // Last, because a request that times out leaves the queue in the background.
        assertThrows(DEngineException.class, () -> client.within(Duration.ofMillis(50)).lock("java"));
        again.close();
        try (var leads = client.campaign("java/election", "me", Duration.ofMinutes(1))) {
            assertEquals(60_000, client.renewLease(leads.getHeld().getLease()).getTtlMillis());
            client.proclaim(leads, "still me");
            assertEquals("still me", client.leader("java/election").getValue().getText());
        }
    }

    @Test
    void aBlockFailsIfItsClientWasClosed(DEngineCluster cluster) {
        var client = cluster.blockingClient();
        var lock = client.lock("java/closed-client");
        client.close();
        assertEquals(ErrorKind.LEASE_NOT_FOUND, assertThrows(DEngineException.class, lock::close).getKind());
        assertTrue(lock.lost().isDone());
    }

    @Test
    void aNestedLockWarnsAndWaitsForAnotherThread(DEngineBlocking client) {
        var warning = new CompletableFuture<String>().orTimeout(1, TimeUnit.MINUTES);
        var logger = Logger.getLogger("dengine");
        logger.setFilter(logged -> logged.getThrown() == null || !warning.complete(logged.getThrown().getMessage()));
        try {
            var outer = client.lock("java/nested");
            warning.whenCompleteAsync((text, error) -> outer.close());
            client.lock("java/nested").close();
            assertTrue(warning.join().contains("not reentrant"));
        } finally {
            logger.setFilter(null);
        }
    }

    @Test
    void aCacheHasWhatOneWrote(DEngineBlocking client) {
        try (var cache = client.cache(Keys.prefix("cached/"))) {
            var put = client.put("cached/a", "1");
            client.within(Duration.ofMinutes(1)).waitFor(cache, put.getRevision());
            assertEquals("1", cache.get("cached/a").getValue().getText());
        }
    }

    @Test
    void anInterruptedThreadGivesItsLockBack(DEngineBlocking client) {
        var held = client.lock("java/given-up");
        Thread.currentThread().interrupt();
        held.close();
        assertTrue(Thread.interrupted());
        client.within(Duration.ofMinutes(1)).lock("java/given-up").close();
    }
}
