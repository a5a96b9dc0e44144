package dengine.javaapi;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.DEngineException;
import dengine.ErrorKind;
import dengine.HoldState;
import dengine.Keys;
import dengine.LossReason;
import dengine.Operation;
import dengine.testing.DEngineExtension;
import java.io.File;
import java.lang.reflect.Executable;
import java.lang.reflect.Modifier;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** What only the client for Java has. The conformance suite covers its blocking requests. */
@ExtendWith(DEngineExtension.class)
@Timeout(value = 2, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class DEngineClientTest {
    /** Longer than the test, so that a leaked lock does not expire in time. */
    private static final LockOptions LONG = LockOptions.builder().ttl(Duration.ofHours(1)).build();

    @Test
    void noSignatureHasAKotlinType() throws Exception {
        var directory = new File(DEngineClient.class.getResource("DEngineClient.class").toURI()).getParentFile();
        for (String file : directory.list()) {
            Class<?> type = Class.forName("dengine.javaapi." + file.replace(".class", ""));
            if (!Modifier.isPublic(type.getModifiers()) || type.isAnonymousClass() || type.isSynthetic()) {
                continue;
            }
            List<String> leaks = Stream.<Executable>concat(Stream.of(type.getMethods()), Stream.of(type.getConstructors()))
                    .filter(member -> !member.isSynthetic())
                    .map(Executable::toGenericString)
                    .filter(signature -> signature.contains("kotlin") || signature.contains("-"))
                    .toList();
            assertEquals(List.of(), leaks);
        }
    }

    @Test
    void futuresComposeAndFailWithTheError(DEngineClient root) {
        var client = root.namespace("futures/");
        var async = client.async();
        var read = async.put("a", "1").thenCompose(put -> async.increment("a", 2)).thenApply(sum -> client.get("a"));
        assertEquals("3", read.join().getValue().getText());
        var bounded = async.increment("a", 1, IncrementOptions.builder().max(3).build());
        var failed = assertThrows(CompletionException.class, bounded::join);
        assertEquals(ErrorKind.OUT_OF_BOUNDS, ((DEngineException) failed.getCause()).getKind());

        var brief = PutOptions.builder().ttl(Duration.ofHours(1)).build();
        async.txn(Txn.builder().then(Operation.put("b", "", brief)).build()).join();
        var last = async.range(Keys.all(), RangeOptions.builder().descending(true).limit(1).build()).join();
        assertEquals(client.getMany(List.of("b")).getKvs(), last);
        assertNotEquals(0, last.get(0).getLease());
    }

    @Test
    void aCancelledFutureLeavesNoLockBehind(DEngineClient client) {
        for (int micros = 0; micros < 20_000; micros += 500) {
            var lock = client.async().lock("cancelled", LONG).orTimeout(micros, TimeUnit.MICROSECONDS);
            lock.thenCompose(Hold::releaseAsync).exceptionally(timedOut -> null).join();
        }
        try (var held = client.lock("cancelled", LONG)) {
            assertTrue(client.async().lock("cancelled", LONG).cancel(true));
        }
        client.lock("cancelled").close();
    }

    @Test
    void tryLockIsEmptyWhileTheLockIsHeld(DEngineClient client) {
        var lock = client.tryLock("tried", LONG).orElseThrow();
        try (lock) {
            assertEquals(Optional.empty(), client.tryLock("tried"));
            assertEquals(Optional.empty(), client.async().tryLock("tried", Duration.ofMillis(50)).join());
        }
        assertEquals(HoldState.RELEASED, lock.getState());
        client.tryLock("tried", Duration.ofMinutes(1)).orElseThrow().close();
    }

    @Test
    void aThreadThatWouldWaitForItselfFails(DEngineClient client) {
        CompletableFuture<Void> otherThread;
        try (var outer = client.lock("nested/lock", LONG)) {
            assertThrows(IllegalStateException.class, () -> client.lock("nested/lock"));
            assertThrows(IllegalStateException.class, () -> client.namespace("nested/").lock("lock"));
            otherThread = CompletableFuture.runAsync(() -> client.lock("nested/lock").close());
        }
        otherThread.join();
        client.lock("nested/lock").close();

        var two = LockOptions.builder().permits(2).build();
        try (var first = client.lock("nested/pool", two); var second = client.lock("nested/pool", two)) {
            assertThrows(IllegalStateException.class, () -> client.lock("nested/pool", two));
        }
    }

    @Test
    void anInterruptDoesNotHideALoss(DEngineClient root) {
        var client = root.namespace("interrupted/");
        var lock = client.lock("lock", LONG);
        client.deleteRange(Keys.all());
        lock.lost().join();
        Thread.currentThread().interrupt();
        assertEquals(ErrorKind.LEASE_NOT_FOUND, assertThrows(DEngineException.class, lock::close).getKind());
        assertTrue(Thread.interrupted());
    }

    @Test
    void aBlockFailsOnceIfItsKeyWasDeleted(DEngineClient root) {
        var client = root.namespace("deleted/");
        var lock = client.lock("lock", LONG);
        var lost = assertThrows(DEngineException.class, () -> {
            try (lock) {
                client.deleteRange(Keys.all());
            }
        });
        assertEquals(ErrorKind.LEASE_NOT_FOUND, lost.getKind());
        assertEquals(Optional.of(LossReason.KEY_DELETED), lock.getLossReason());
        assertFalse(lock.isHeld());
        lock.close();
    }
}
