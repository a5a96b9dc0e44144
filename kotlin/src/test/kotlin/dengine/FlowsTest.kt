package dengine

import dengine.testing.DEngineExtension
import java.io.IOException
import java.time.Instant
import java.util.concurrent.TimeUnit
import kotlin.time.Duration.Companion.hours
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.asContextElement
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.flow.emitAll
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.flow
import kotlinx.coroutines.flow.flowOn
import kotlinx.coroutines.flow.onStart
import kotlinx.coroutines.flow.take
import kotlinx.coroutines.flow.toList
import kotlinx.coroutines.runBlocking
import kotlinx.coroutines.withContext
import kotlinx.coroutines.yield
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.extension.ExtendWith

/** A block is transparent to its caller, as that of `Mutex.withLock` is. */
@ExtendWith(DEngineExtension::class)
@Timeout(value = 2, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class FlowsTest {
    @Test
    fun `a flow emits inside every kind of block`(client: Client) = runBlocking<Unit> {
        val steps = flow {
            client.withLock("emits") {
                emit(1)
                client.withLease(1.hours) { coroutineScope { emit(2) } }
                emitAll(flow { client.lock("inner").use { emit(3) } }.flowOn(Dispatchers.Default))
            }
            client.election("emits once").withLeadership { emit(4) }
            client.election("emits").keepLeading { emit(5) }
            (client.once("emitting job", Instant.now()) as JobRun).execute { emit(6) }
        }
        assertEquals((0..6).toList(), steps.onStart { client.withLock("emits first") { emit(0) } }.toList())
    }

    @Test
    fun `only what a flow really uses belongs to flows`() = runBlocking<Unit> {
        var end: Throwable? = null
        flow<Int> { runCatching { emit(1) }.onFailure { end = it }.getOrThrow() }.first()
        assertTrue(checkNotNull(end).belongsToFlows)
        // An obfuscator moves unrelated classes into the same package.
        assertFalse(flow<Int> {}.belongsToFlows)
    }

    @Test
    fun `a flow still rejects an emission from another context`(client: Client) = runBlocking<Unit> {
        val wrong = flow { client.withLock("elsewhere") { withContext(Dispatchers.IO) { emit(1) } } }
        assertThrows<IllegalStateException> { wrong.toList() }
    }

    @Test
    fun `a collector that has enough ends the block`(client: Client) = runBlocking<Unit> {
        assertEquals(1, flow { client.withLock("enough") { while (true) emit(1) } }.first())
        client.lockNow("enough")
        assertEquals(1, flow { client.election("led enough").keepLeading { while (true) emit(1) } }.first())
        assertNull(client.election("led enough").leader())
    }

    @Test
    fun `a collector that has failed ends the candidate`(client: Client) = runBlocking<Unit> {
        val terms = flow { client.election("failed collector").keepLeading { emit(1) } }
        val failure = assertThrows<Exception> { terms.collect { throw IOException("planned failure") } }
        assertTrue("planned failure" in failure.message.orEmpty(), "$failure")
    }

    @Test
    fun `a flow emits in the term after a loss`(client: Client) = runBlocking<Unit> {
        val tokens = flow {
            client.election("terms").keepLeading {
                emit(it.token)
                client.revokeLease(it.lease)
                awaitCancellation()
            }
        }
        assertEquals(2, tokens.take(2).toList().distinct().size)
    }

    @Test
    fun `a block in a flow can close its client`(blocking: Client, suspending: Client) = runBlocking<Unit> {
        val results = flow {
            emit(blocking.withLock("closes") { yield().also { blocking.close() } })
            suspending.withLock("shuts down") { withContext<Unit>(NonCancellable) { suspending.shutdown(1.hours) } }
            emit(Unit)
        }
        // A close that waited for its own block would fail that block.
        assertEquals(2, results.toList().size)
    }

    @Test
    fun `a block has the thread-locals of its caller`(client: Client) = runBlocking<Unit> {
        val user = ThreadLocal<String?>()
        withContext(user.asContextElement("ada")) {
            assertEquals("ada", client.withLock("locals") { yield().let { user.get() } })
        }
        assertNull(user.get())
    }
}
