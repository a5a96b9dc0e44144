package dengine

import dengine.javaapi.HeldRun
import dengine.testing.DEngineCluster
import dengine.testing.DEngineExtension
import java.io.IOException
import java.time.Instant
import java.util.concurrent.TimeUnit
import kotlin.time.Duration.Companion.hours
import kotlin.time.Duration.Companion.minutes
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CompletableDeferred
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.async
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.extension.ExtendWith

/** How blocks end when their client closes or their lock is lost. */
@ExtendWith(DEngineExtension::class)
@Timeout(value = 2, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ShutdownTest {
    @Test
    fun `a block that closing cancels halfway fails with the true reason`(client: Client, other: Client) = runBlocking<Unit> {
        val begun = CompletableDeferred<Unit>()
        val block = async(Dispatchers.Default) {
            assertThrows<DEngineException> {
                client.withLock("halfway", ttl = 1.hours) {
                    begun.complete(Unit)
                    awaitCancellation()
                }
            }
        }
        begun.await()
        assertTrue(client.shutdown(1.hours))
        val message = block.await().message.orEmpty()
        assertTrue("the client was closed" in message && "another client" !in message, message)
        other.lockNow("halfway")
    }

    @Test
    fun `a block that returns after closing its client succeeds and releases`(client: Client, other: Client) = runBlocking<Unit> {
        val result = client.withLock("inside", ttl = 1.hours) {
            client.close()
            "done"
        }
        assertEquals("done", result)
        other.lock("inside")
    }

    @Test
    fun `close lets a block on its own thread end, and releases`(client: Client, other: Client) = runBlocking<Unit> {
        val begun = CompletableDeferred<Unit>()
        launch {
            assertThrows<DEngineException> {
                client.withLock("same thread", ttl = 1.hours) {
                    begun.complete(Unit)
                    awaitCancellation()
                }
            }
        }
        begun.await()
        client.close()
        // This blocks the thread, so the block has no later chance to end.
        wait { other.lock("same thread", timeout = 1.minutes) }
    }

    @Test
    fun `work that a close has cut short has not finished`(client: Client) = runBlocking<Unit> {
        val begun = CompletableDeferred<Unit>()
        val result = async {
            client.election("cut short").keepLeading {
                begun.complete(Unit)
                runCatching { awaitCancellation() }
                "half done"
            }
        }
        begun.await()
        client.shutdown(1.hours)
        assertNull(result.await())
    }

    @Test
    fun `a loss stops the block of use, and fails it`(client: Client) = runBlocking<Unit> {
        suspend fun lose(lease: Long) {
            client.revokeLease(lease)
            awaitCancellation()
        }
        val errors = listOf(
            assertThrows<DEngineException> { client.lockNow("used").use { lose(it.lease) } },
            assertThrows<DEngineException> { client.election("used").campaign().use { lose(it.lease) } },
        )
        assertEquals(setOf(ErrorKind.LEASE_NOT_FOUND), errors.map { it.kind }.toSet())
    }

    @Test
    fun `a second block cannot release the lock of the first`(client: Client) = runBlocking<Unit> {
        client.lock("shared").use { lock ->
            assertThrows<IllegalStateException> { lock.use {} }
            assertTrue(lock.isHeld)
        }
    }

    @Test
    fun `a released lock runs no block`(client: Client) = runBlocking<Unit> {
        for (release in listOf<suspend (Lock) -> Unit>({ it.release() }, { it.close() })) {
            val lock = client.lock("released").also { release(it) }
            assertThrows<DEngineException> { lock.use { throw AssertionError("the block ran without its lock") } }
        }
    }

    @Test
    fun `a failed child coroutine fails the block and its run`(client: Client) = runBlocking<Unit> {
        val scheduled = Instant.now()
        assertThrows<IOException> {
            (client.once("with a child", scheduled) as JobRun).execute {
                CoroutineScope(currentCoroutineContext()).launch { throw IOException("planned failure") }
            }
        }
        assertEquals(RunStatus.FAILED, client.once("with a child", scheduled).record.status)
    }

    @Test
    fun `the standard use, which ignores a loss and a result, does not compile`() {
        for (type in listOf(Held::class, JobRun::class, KeptLease::class, Lock::class, Leadership::class, HeldRun::class)) {
            assertFalse(AutoCloseable::class.java.isAssignableFrom(type.java), "$type")
        }
    }

    @Test
    fun `a loss does not hide behind a cancellation`(cluster: DEngineCluster, client: Client) = runBlocking<Unit> {
        val lost = assertThrows<DEngineException> {
            // Nothing suspends, so the work notices the loss before the block does.
            client.withLock("hidden") { lock ->
                cluster.javaClient().revokeLease(lock.lease)
                while (lock.isHeld) Thread.yield()
                throw CancellationException()
            }
        }
        assertEquals(ErrorKind.LEASE_NOT_FOUND, lost.kind)
    }

    @Test
    fun `a release reports a known loss without waiting for the cluster`() = DEngineCluster().use { cluster ->
        runBlocking {
            val lock = cluster.client().lock("known", ttl = 2.seconds)
            cluster.kill(0)
            lock.awaitLost()
            assertEquals(ErrorKind.LEASE_NOT_FOUND, assertThrows<DEngineException> { lock.release(1.hours) }.kind)
        }
    }

    @Test
    fun `a closed cache passes no key off as absent`(client: Client) = runBlocking<Unit> {
        val cache = client.cache(Keys.all()).also(Cache::close)
        assertEquals(ErrorKind.CLOSED, assertThrows<DEngineException> { cache["key"] }.kind)
        assertFalse(cache.isLoaded)
        val orphan = client.cache(Keys.all())
        client.close()
        assertEquals(ErrorKind.CLOSED, assertThrows<DEngineException> { orphan["key"] }.kind)
    }

    @Test
    fun `a closed client does not lead`(client: Client) = runBlocking<Unit> {
        client.close()
        assertNull(client.election("closed").keepLeading { "led" })
    }
}
