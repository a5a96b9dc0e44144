package dengine.javaapi;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.DEngineException;
import dengine.ErrorKind;
import dengine.Keys;
import dengine.shedlock.DEngineLockProvider;
import dengine.spring.DEngineLockRegistry;
import dengine.testing.DEngineExtension;
import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import kotlinx.coroutines.Dispatchers;
import kotlinx.coroutines.ExecutorsKt;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** The contract of {@link java.util.concurrent.locks.Lock}. */
@ExtendWith(DEngineExtension.class)
@Timeout(value = 2, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class DEngineLockTest {
    /** Longer than the test, so that a leaked lock does not expire in time. */
    private static final LockOptions LONG = LockOptions.builder().ttl(Duration.ofHours(1)).build();

    @Test
    void onlyTheHoldingThreadReenters(DEngineClient client) throws Exception {
        var registry = new DEngineLockRegistry(client, LONG);
        var lock = registry.obtain("reentered");
        // On a busy machine, the second for a free lock may not be enough.
        while (!lock.tryLock(1, TimeUnit.NANOSECONDS)) {
            Thread.yield();
        }
        registry.obtain("reentered").lock();
        lock.unlock();
        var other = new FutureTask<>(() -> {
            assertThrows(IllegalMonitorStateException.class, lock::unlock);
            return lock.tryLock() || lock.tryLock(50, TimeUnit.MILLISECONDS);
        });
        new Thread(other).start();
        assertFalse(other.get());
        lock.unlock();
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
        CompletableFuture.runAsync(lock::lock).get();
    }

    @Test
    void interruptedThreadLocksAndUnlocks(DEngineClient client) {
        var lock = client.reentrantLock("uninterruptible", LONG);
        Thread.currentThread().interrupt();
        lock.lock();
        lock.unlock();
        assertThrows(InterruptedException.class, lock::lockInterruptibly);
        assertTrue(lock.tryLock());
    }

    @Test
    void anInterruptSpoilsNoReleaseAndNoShedLockAttempt(DEngineClient shared) {
        var client = shared.namespace("interrupted/");
        var lock = client.lock("lock", LONG);
        var registration = client.register("instance", "");
        var job = new LockConfiguration(Instant.now(), "job", Duration.ofHours(1), Duration.ZERO);
        Thread.currentThread().interrupt();
        lock.release(Duration.ofMinutes(1));
        registration.deregister(Duration.ofMinutes(1));
        new DEngineLockProvider(client).lock(job).orElseThrow().unlock();
        assertTrue(Thread.interrupted());
        assertEquals(0, client.count(Keys.all()));
    }

    @Test
    void blockingCallsWorkWhileThePoolOfFuturesIsBlocked(DEngineClient client) throws Exception {
        var pool = ExecutorsKt.asExecutor(Dispatchers.getIO());
        var proceed = new CompletableFuture<Void>();
        try {
            for (int i = 0; i < Math.max(64, Runtime.getRuntime().availableProcessors()); i++) {
                pool.execute(proceed::join);
            }
            var lock = client.reentrantLock("pool", LONG);
            lock.lock();
            lock.unlock();
            assertTrue(lock.tryLock(1, TimeUnit.HOURS));
            lock.unlock();
            assertTrue(client.shutdown(Duration.ofMinutes(1)));
        } finally {
            proceed.complete(null);
        }
    }

    @Test
    void interruptedWaiterLeavesTheQueue(DEngineClient shared) throws Exception {
        var client = shared.namespace("queue/");
        var lock = client.reentrantLock("lock", LONG);
        lock.lock();
        var waiting = new FutureTask<>(() -> assertThrows(InterruptedException.class, () -> lock.tryLock(Long.MAX_VALUE, TimeUnit.DAYS)));
        var waiter = new Thread(waiting);
        waiter.start();
        while (client.count(Keys.prefix("")) < 2 && !waiting.isDone()) {
            Thread.yield();
        }
        waiter.interrupt();
        waiting.get();
        lock.unlock();
        lock.lock();
    }

    @Test
    void lossIsReportedAndTheLockStaysUsable(DEngineClient client) throws Exception {
        var lock = client.reentrantLock("lost", LONG);
        lock.lock();
        client.revokeLease(lock.held().getLease());
        lock.held().lost().get();
        assertEquals(ErrorKind.LEASE_NOT_FOUND, assertThrows(DEngineException.class, lock::tryLock).getKind());
        assertEquals(ErrorKind.LEASE_NOT_FOUND, assertThrows(DEngineException.class, lock::unlock).getKind());
        assertTrue(lock.tryLock());
    }

    @Test
    void unsupportedUsesAreRejected(DEngineClient client) {
        assertThrows(UnsupportedOperationException.class, client.reentrantLock("lock")::newCondition);
        assertThrows(IllegalArgumentException.class, () -> client.reentrantLock("lock", LockOptions.builder().permits(2).build()));
        assertThrows(IllegalArgumentException.class, () -> new DEngineLockRegistry(client).obtain(new Object()));
    }
}
