package dengine

import dengine.internal.changed
import dengine.internal.generated.OperationField
import dengine.internal.patiently
import dengine.javaapi.DEngineClient
import dengine.javaapi.LockOptions
import dengine.testing.DEngineCluster
import java.net.InetAddress
import java.net.ServerSocket
import java.time.Duration
import java.util.concurrent.CompletableFuture
import java.util.concurrent.ConcurrentHashMap
import java.util.concurrent.atomic.AtomicInteger
import java.util.concurrent.locks.LockSupport
import kotlin.concurrent.thread
import kotlin.time.Duration.Companion.hours
import kotlin.time.Duration.Companion.milliseconds
import kotlin.time.Duration.Companion.minutes
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.TimeoutCancellationException
import kotlinx.coroutines.async
import kotlinx.coroutines.awaitAll
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import kotlinx.coroutines.supervisorScope
import kotlinx.coroutines.withTimeout
import kotlinx.coroutines.withTimeoutOrNull
import kotlinx.coroutines.yield
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.assertThrows

/** Calls that fail, time out or are cancelled. */
class EndsTest {
    /** Runs a test with a client of a node that accepts connections and never answers. */
    private fun silently(configure: ClientOptions.() -> Unit = {}, test: suspend (Client) -> Unit) {
        ServerSocket(0, 50, InetAddress.getLoopbackAddress()).use { listener ->
            val options: ClientOptions.() -> Unit = {
                callTimeout = 1.hours
                configure()
            }
            Client("127.0.0.1:${listener.localPort}", configure = options).use { client ->
                runBlocking { test(client) }
            }
        }
    }

    @Test
    fun `every operation has an outcome when it is cancelled too late`() {
        val operations = OperationField::class.java.fields.filter { it.type == Int::class.java }
        assertTrue(operations.any { it.name == "PUT" })
        val missing = operations.filter { changed(it.getInt(null), null) == null }.map { it.name }
        assertEquals(emptyList<String>(), missing, "add them to `changed` in Queue.kt")
    }

    @Test
    fun `an interrupted call says what became of it`() = ServerSocket(0, 50, InetAddress.getLoopbackAddress()).use { listener ->
        DEngineClient.create("127.0.0.1:${listener.localPort}").use { client ->
            Thread.currentThread().interrupt()
            val interrupted = assertThrows<DEngineException> { client.withTimeout(Duration.ofHours(1)).put("key", "value") }
            assertTrue(Thread.interrupted())
            assertEquals(ErrorKind.CANCELLED to Outcome.NOT_APPLIED, interrupted.kind to interrupted.outcome)
        }
    }

    @Test
    fun `work begins at whatever moment its thread is interrupted`() {
        val begun = AtomicInteger()
        val waiting = thread { repeat(10_000) { wait { begun.incrementAndGet() } } }
        while (waiting.isAlive) {
            waiting.interrupt()
            LockSupport.parkNanos(1)
        }
        assertEquals(10_000, begun.get())
    }

    @Test
    fun `a timeout of the coroutine is one`() = silently { client ->
        assertNull(withTimeoutOrNull(10.milliseconds) { client.get("key") })
        val late = assertThrows<TimeoutCancellationException> { withTimeout(10.milliseconds) { client.put("key", "value") } }
        assertEquals(Outcome.NOT_APPLIED, late.outcome)
    }

    @Test
    fun `each call below a timeout has its own outcome`() = DEngineCluster().use { cluster ->
        val client = cluster.client()
        runBlocking<Unit> {
            val outcomes = ConcurrentHashMap<String, Outcome>()
            suspend fun noting(name: String, call: suspend () -> Unit) = try {
                call()
            } catch (cancelled: CancellationException) {
                outcomes[name] = checkNotNull(cancelled.outcome)
                throw cancelled
            }
            // Repeated with more time until both calls have begun, and the put was sent.
            var time = 100.milliseconds
            do {
                // Each round needs a fresh response: the client drops a connection that has been silent for a second.
                cluster.resume(0)
                client.put("key", "1")
                // From now on the server receives requests, and answers none.
                cluster.pause(0)
                withTimeoutOrNull(time) {
                    launch { noting("put") { client.put("key", "2") } }
                    launch { noting("get") { client.get("key", Consistency.LINEARIZABLE) } }
                }
                time *= 2
            } while ((outcomes["put"] != Outcome.UNKNOWN || !outcomes.containsKey("get")) && time < 1.minutes)
            assertEquals(mapOf("put" to Outcome.UNKNOWN, "get" to Outcome.NOT_APPLIED), outcomes.toMap())
        }
    }

    @Test
    fun `work that was done counts when no node answers, unless its lock was lost`(): Unit = DEngineCluster().use { cluster ->
        val other = cluster.javaClient()
        val kept = other.lock("kept", LockOptions.builder().ttl(Duration.ofHours(1)).build())
        // Both clients wait for a node until their releases time out, so they do that at the same time.
        val killed = CompletableFuture<Unit>()
        val closed = killed.thenRunAsync { other.use { kept.close() } }
        val client = cluster.client()
        val lost = assertThrows<DEngineException> {
            runBlocking {
                client.withLock("lost", ttl = 1.seconds) { lock ->
                    killed.complete(cluster.kill(0))
                    // A coroutine that waits for the loss would need this thread to resume.
                    while (lock.isHeld) Thread.sleep(10)
                }
            }
        }
        assertEquals(ErrorKind.LEASE_NOT_FOUND, lost.kind)
        // On a busy machine, the lock may be lost before its block begins.
        killed.complete(cluster.kill(0))
        client.close()
        closed.join()
    }

    @Test
    fun `thousands of calls are cancelled together`() = silently { client ->
        repeat(5) {
            supervisorScope {
                val calls = List(1000) { async(Dispatchers.Default) { client.get("key") } }
                calls.forEach { it.cancel() }
                assertTrue(calls.all { runCatching { it.await() }.exceptionOrNull() is CancellationException })
            }
        }
    }

    @Test
    fun `closing ends calls in flight, and says so`() = silently { client ->
        supervisorScope {
            val calls = List(100) { async { runCatching { client.get("key") }.exceptionOrNull() } }
            yield()
            assertFalse(client.shutdown(1.milliseconds))
            assertEquals(setOf(ErrorKind.CLOSED), calls.awaitAll().map { (it as DEngineException).kind }.toSet())
        }
    }

    @Test
    fun `a client that waits for its last calls can be hurried`() = silently { client ->
        runBlocking {
            val call = async { runCatching { client.get("key") }.exceptionOrNull() }
            yield()
            assertNull(withTimeoutOrNull(10.milliseconds) { client.shutdown(1.hours) })
            assertEquals(ErrorKind.CLOSED, (call.await() as DEngineException).kind)
        }
    }

    @Test
    fun `calls beyond the limit wait for others`() = silently({ callsInFlightMax = 1 }) { client ->
        runBlocking {
            val first = launch { client.get("first") }
            yield()
            val second = assertThrows<DEngineException> { client.get("second", timeout = 50.milliseconds) }
            assertEquals(ErrorKind.RESOURCE_EXHAUSTED, second.kind, second.message)
            first.cancel()
        }
    }

    @Test
    fun `a wait for events tries again while the queue is full`() = runBlocking {
        var tries = 0
        val event = patiently {
            if (++tries == 1) throw DEngineException(ErrorKind.QUEUE_FULL, Outcome.NOT_APPLIED, "full")
            "event $tries"
        }
        assertEquals("event 2", event)
        val other = assertThrows<DEngineException> {
            patiently { throw DEngineException(ErrorKind.CLOSED, Outcome.NOT_APPLIED, "closed") }
        }
        assertEquals(ErrorKind.CLOSED, other.kind)
    }

    @Test
    fun `connect fails if no node responds`() = ServerSocket(0, 50, InetAddress.getLoopbackAddress()).use { listener ->
        val address = "127.0.0.1:${listener.localPort}"
        val errors = listOf(
            assertThrows<DEngineException> { runBlocking { Client.connect(address) { callTimeout = 50.milliseconds } } },
            assertThrows<DEngineException> { DEngineClient.builder().endpoints(address).callTimeout(Duration.ofMillis(50)).connect() },
        )
        assertTrue(errors.all { it.kind.isOutage }, "$errors")
    }

    @Test
    fun `invalid addresses and oversized values are refused`() = runBlocking<Unit> {
        for (wrong in listOf("no port", "")) {
            val address = assertThrows<DEngineException> { Client("127.0.0.1:1", wrong) }
            assertEquals(ErrorKind.INVALID_ARGUMENT to Outcome.NOT_APPLIED, address.kind to address.outcome)
        }
        Client("127.0.0.1:1").use { client ->
            val long = assertThrows<DEngineException> { client.put("key", ByteArray(1 shl 28)) }
            assertEquals(ErrorKind.INVALID_ARGUMENT, long.kind)
        }
    }
}
