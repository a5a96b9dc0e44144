package dengine.javaapi;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.Change;
import dengine.DEngineException;
import dengine.ErrorKind;
import dengine.KeyValue;
import dengine.Keys;
import dengine.Update;
import dengine.WriteCondition;
import dengine.testing.DEngineExtension;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** Updates, conditional writes, snapshots and holders, as Java spells them. The conformance suite uses no futures. */
@ExtendWith(DEngineExtension.class)
@Timeout(value = 3, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class UpdatesTest {
    private static final Duration HOUR = Duration.ofHours(1);

    private static Change append(Optional<KeyValue> current) {
        return Change.put(current.map(kv -> kv.getValue().getText()).orElse("") + "x");
    }

    @Test
    void concurrentUpdatesLoseNothing(DEngineClient client) {
        var async = client.withTimeout(HOUR).async();
        Stream.generate(() -> async.update("appended", UpdatesTest::append)).limit(50).toList().forEach(CompletableFuture::join);
        var caller = Thread.currentThread();
        var last = client.update("appended", current -> {
            assertSame(caller, Thread.currentThread());
            return append(current);
        });
        assertEquals("x".repeat(51), last.getKv().getValue().getText());
    }

    @Test
    void aFunctionThatReturnsNullChangesNothing(DEngineClient client) {
        var created = client.update("kept", HOUR, UpdatesTest::append).getKv();
        assertNotEquals(0, created.getLease());
        assertThrows(NullPointerException.class, () -> client.update("kept", current -> null));
        var failed = assertThrows(CompletionException.class, () -> client.async().update("kept", current -> null).join());
        assertInstanceOf(NullPointerException.class, failed.getCause());
        assertEquals(created, client.update("kept", current -> Change.keep()).getKv());
    }

    @Test
    void aRevisionServesAsAnETag(DEngineClient client) {
        var async = client.async();
        var tag = WriteCondition.ifRevision(async.put("tagged", "1", WriteCondition.ifAbsent()).join().getRevision());
        var options = PutOptions.builder().returnPrevious(true).build();
        var rejected = assertThrows(DEngineException.class, () -> client.put("tagged", "2", tag, options));
        assertEquals(ErrorKind.INVALID_ARGUMENT, rejected.getKind());
        assertTrue(async.delete("tagged", tag).join().getSucceeded());
        assertTrue(async.compareAndSwap("tagged", null, "3", HOUR).join().getSucceeded());
        assertFalse(client.put("tagged", "4", tag).getSucceeded());
    }

    @Test
    void aListenerGetsTheSnapshotBeforeTheChanges(DEngineClient client) throws InterruptedException {
        var seen = new LinkedBlockingQueue<String>();
        var listener = new SnapshotListener() {
            @Override
            public void onSnapshot(long revision, List<KeyValue> kvs) {
                kvs.forEach(kv -> seen.add("found " + kv.getKey()));
            }

            @Override
            public void onUpdate(Update update) {
                update.getEvents().forEach(event -> seen.add("changed " + event.getKey()));
            }
        };
        client.put("watched/old", "");
        client.watchFromSnapshot(Keys.prefix("watched/"), listener);
        client.put("watched/new", "");
        assertEquals(List.of("found watched/old", "changed watched/new"), List.of(seen.take(), seen.take()));
    }

    @Test
    void allHoldersOfASemaphoreAreListed(DEngineClient client) {
        var options = LockOptions.builder().ttl(HOUR).build();
        var first = client.semaphore("pool", 2, options);
        var tokens = List.of(first.getToken(), client.async().semaphore("pool", 2, options).join().getToken());
        assertEquals(tokens, client.async().lockStatus("pool").join().getHolders().stream().map(it -> it.getToken()).toList());
        var other = LockOptions.builder().permits(3).build();
        var rejected = assertThrows(DEngineException.class, () -> client.semaphore("pool", 2, other));
        assertEquals(ErrorKind.INVALID_ARGUMENT, rejected.getKind());
    }

    @Test
    void aMissedTimeIsReported(DEngineClient client) {
        var first = Instant.ofEpochSecond(1000);
        var options = OnceOptions.builder().ttl(HOUR).nextTime(first.plusSeconds(1)).build();
        client.once("job", first, options).getRun().orElseThrow().finish();
        assertTrue(client.once("job", first.plusSeconds(2)).getWarning().isPresent());
        assertEquals(1, client.async().jobs().join().get(0).getMissed().size());
    }
}
