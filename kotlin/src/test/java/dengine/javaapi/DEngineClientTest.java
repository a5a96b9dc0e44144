package dengine.javaapi;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.DEngineException;
import dengine.ErrorKind;
import dengine.HoldState;
import dengine.Keys;
import dengine.LossReason;
import dengine.Operation;
import dengine.RunStatus;
import dengine.testing.DEngineExtension;
import java.io.File;
import java.io.IOException;
import java.lang.reflect.Executable;
import java.lang.reflect.Modifier;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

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
    void pagesAndStreamsHaveEveryKey(DEngineClient root) {
        var client = root.namespace("pages/");
        for (int i = 0; i < 15; i++) client.put("key" + i, new byte[100_000]);
        assertEquals(15, client.stream(Keys.all()).count());
        var eight = RangeOptions.builder().limit(8).build();
        assertEquals(8, client.stream(Keys.all(), eight).count());
        var first = client.rangePage(Keys.all(), null, eight);
        var last = client.async().rangePage(Keys.all(), first.getCursor(), eight).join();
        assertEquals(client.range(Keys.all()), Stream.concat(first.getKvs().stream(), last.getKvs().stream()).toList());
        assertNull(last.getCursor());
    }

    @Test
    void closingAViewClosesNothing(DEngineClient client) {
        try (var lock = client.lock("viewed", LONG)) {
            client.namespace("view/").close();
            client.withTimeout(Duration.ofMinutes(1)).close();
            assertFalse(client.withTimeout(Duration.ofMinutes(1)).shutdown(Duration.ZERO));
            assertTrue(client.txn(Txn.builder().when(lock.stillHeld()).build()).getSucceeded());
        }
    }

    @Test
    void lossInterruptsWithLockAndFailsIt(DEngineClient client) {
        var caller = Thread.currentThread();
        var lost = assertThrows(DEngineException.class, () -> client.withLock("interrupting", LONG, lock -> {
            assertSame(caller, Thread.currentThread());
            client.async().revokeLease(lock.getLease());
            new CountDownLatch(1).await();
        }));
        assertEquals(ErrorKind.LEASE_NOT_FOUND, lost.getKind());
        assertInstanceOf(InterruptedException.class, lost.getCause());
        assertFalse(Thread.interrupted());
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void innerBlockKeepsTheInterruptOfTheOuterBlock(boolean innerIsLostFirst, DEngineClient client, DEngineClient other) {
        var isOuterInterrupted = new AtomicBoolean();
        assertThrows(DEngineException.class, () -> client.withLock("outer", LONG, outer -> {
            assertThrows(DEngineException.class, () -> client.withLock("inner", LONG, inner -> {
                for (var lock : innerIsLostFirst ? List.of(inner, outer) : List.of(outer, inner)) {
                    other.async().revokeLease(lock.getLease());
                    assertThrows(InterruptedException.class, new CountDownLatch(1)::await);
                }
            }));
            isOuterInterrupted.set(Thread.currentThread().isInterrupted());
        }));
        assertTrue(isOuterInterrupted.get());
        assertFalse(Thread.interrupted());
    }

    @Test
    void withLockPassesOnAnExceptionAndReleases(DEngineClient client) {
        assertThrows(IOException.class, () -> client.withLock("throwing", LONG, lock -> {
            throw new IOException("planned failure");
        }));
        assertThrows(InterruptedException.class, () -> client.withLock("throwing", LONG, lock -> {
            Thread.currentThread().interrupt();
            new CountDownLatch(1).await();
        }));
        client.lockNow("throwing").close();
    }

    @Test
    void stoppedWorkKeepsAnEarlierInterruptOfTheApplication() {
        var interrupter = new Interrupter(Thread.currentThread());
        interrupter.covering(() -> {
            Thread.currentThread().interrupt();
            interrupter.stop();
        });
        assertTrue(Thread.interrupted());
        interrupter.stop();
        assertFalse(Thread.interrupted());
    }

    @Test
    void lossInterruptsARunAndFailsIt(DEngineClient client) {
        var run = client.once("interrupted-job", Instant.now()).getRun().orElseThrow();
        var lost = assertThrows(DEngineException.class, () -> run.execute(() -> {
            client.async().revokeLease(run.getLease());
            while (!Thread.currentThread().isInterrupted()) LockSupport.park();
        }));
        assertEquals(ErrorKind.LEASE_NOT_FOUND, lost.getKind());
        assertFalse(Thread.interrupted());
    }

    @Test
    void closingInterruptsARunAndAbandonsIt(DEngineClient client, DEngineClient other) {
        var scheduled = Instant.now();
        var run = client.once("closing-job", scheduled).getRun().orElseThrow();
        var failure = assertThrows(DEngineException.class, () -> run.execute(() -> {
            new Thread(() -> client.shutdown(Duration.ofHours(1))).start();
            while (!Thread.currentThread().isInterrupted()) Thread.yield();
        }));
        assertEquals(ErrorKind.LEASE_NOT_FOUND, failure.getKind());
        assertEquals(RunStatus.ABANDONED, other.once("closing-job", scheduled).getRecord().getStatus());
    }

    @Test
    void tryBlockFailsIfItsClientWasClosed(DEngineClient client) {
        var lock = client.lock("closed-client");
        client.close();
        assertEquals(ErrorKind.LEASE_NOT_FOUND, assertThrows(DEngineException.class, lock::close).getKind());
        assertTrue(lock.lost().isDone());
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
