package dengine

import dengine.internal.Request
import dengine.internal.generated.OperationField
import dengine.internal.stallMillis
import dengine.javaapi.DEngineClient
import dengine.testing.DEngineExtension
import java.time.Duration
import java.util.concurrent.CompletableFuture
import java.util.concurrent.CountDownLatch
import java.util.concurrent.Executors
import java.util.concurrent.TimeUnit
import java.util.concurrent.atomic.AtomicInteger
import kotlin.concurrent.thread
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.asCoroutineDispatcher
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.extension.ExtendWith

/** Callbacks take a bounded number of threads, and nothing waits for a thread that another caller occupies. */
@ExtendWith(DEngineExtension::class)
@Timeout(value = 2, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ThreadsTest {
    /** More than the threads of a pool of callbacks. */
    private val many = 70

    /** As a virtual thread does that gets no carrier. */
    @Test
    fun `a caller that stops while it sends holds up no other`(client: Client) {
        val (stopped, proceed) = CountDownLatch(1) to CountDownLatch(1)
        val stopping: Request = {
            stopped.countDown()
            proceed.await()
        }
        val caller = thread(isDaemon = true) { wait { client.ask(OperationField.MEMBERS, null, stopping, {}) } }
        stopped.await()
        wait { client.get("key") }
        proceed.countDown()
        caller.join()
    }

    @Test
    fun `listeners that block share their threads`(client: DEngineClient) {
        val listeners = 1000
        val (running, peak) = AtomicInteger() to AtomicInteger()
        val done = CountDownLatch(listeners)
        val watches = List(listeners) {
            client.async().watch(Keys.key("shared")) {
                peak.accumulateAndGet(running.incrementAndGet(), ::maxOf)
                Thread.sleep(50)
                client.get("shared")
                running.decrementAndGet()
                done.countDown()
            }
        }
        watches.forEach { it.join() }
        client.put("shared", "")
        done.await()
        // The pool would have to stall for 20 seconds in all to grow this far.
        assertTrue(peak.get() <= 264, "$peak listeners ran at once")
    }

    @Test
    fun `callbacks that block for good take hundreds of threads, not thousands`() {
        fun timeToReach(threads: Int) = Duration.ofMillis((64 until threads).sumOf(::stallMillis))
        assertTrue(timeToReach(128) < Duration.ofSeconds(10))
        assertTrue(timeToReach(400) > Duration.ofHours(1))
        assertTrue(timeToReach(1000) > Duration.ofDays(3650))
    }

    @Test
    fun `callbacks of futures can wait for each other`(client: DEngineClient) {
        val arrived = CountDownLatch(many)
        val cache = client.cache(Keys.key("awaited"))
        val revision = client.put("awaited", "").header.revision + 1
        val futures = List(many) {
            cache.waitForAsync(revision).thenRun {
                arrived.countDown()
                arrived.await()
            }
        }
        client.put("awaited", "")
        // A thread that joins a future may run its callbacks itself, so this waits on the latch first.
        arrived.await()
        futures.forEach { it.join() }
    }

    @Test
    fun `requests end while the application blocks the shared dispatchers`(client: Client, java: DEngineClient) {
        val proceed = CountDownLatch(1)
        try {
            for (shared in listOf(Dispatchers.Default, Dispatchers.IO)) {
                repeat(many + Runtime.getRuntime().availableProcessors()) { CoroutineScope(shared).launch { proceed.await() } }
            }
            repeat(10) {
                java.async().get("key").join()
                Executors.newSingleThreadExecutor().asCoroutineDispatcher().use { runBlocking(it) { client.get("key") } }
            }
            assertTrue(java.shutdown(Duration.ofHours(1)))
        } finally {
            proceed.countDown()
        }
    }

    @Test
    fun `a callback that blocks does not hide a loss from others`(client: DEngineClient) {
        val lock = client.lock("lost")
        val told = CountDownLatch(2)
        val callbacks: List<CompletableFuture<*>> = List(2) {
            lock.lost().thenRun {
                told.countDown()
                told.await()
            }
        }
        client.revokeLease(lock.lease)
        told.await()
        callbacks.forEach { it.join() }
    }
}
