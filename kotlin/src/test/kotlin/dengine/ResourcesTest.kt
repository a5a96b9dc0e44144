package dengine

import dengine.javaapi.DEngineClient
import dengine.javaapi.LockOptions
import dengine.testing.DEngineCluster
import dengine.testing.DEngineExtension
import java.lang.ref.WeakReference
import java.util.concurrent.CountDownLatch
import java.util.concurrent.Executors
import java.util.concurrent.LinkedBlockingQueue
import java.util.logging.Logger
import kotlin.concurrent.thread
import kotlin.time.Duration.Companion.milliseconds
import kotlin.time.Duration.Companion.minutes
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.CompletableDeferred
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.async
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.cancel
import kotlinx.coroutines.cancelAndJoin
import kotlinx.coroutines.channels.Channel
import kotlinx.coroutines.flow.emptyFlow
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.toList
import kotlinx.coroutines.flow.zip
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import kotlinx.coroutines.runInterruptible
import kotlinx.coroutines.withTimeout
import kotlinx.coroutines.withTimeoutOrNull
import kotlinx.coroutines.yield
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.extension.ExtendWith

private val PATIENCE = 1.minutes

private suspend fun Client.isLocked(name: String): Boolean =
    (runCatching { lockNow(name) }.exceptionOrNull() as? DEngineException)?.kind == ErrorKind.LOCKED

@ExtendWith(DEngineExtension::class)
class ResourcesTest {
    @Test
    fun `a watch returns only changes, and its cursor follows all of them`(client: Client) = runBlocking<Unit> {
        client.watch(Keys.key("settings")).use { watch ->
            val next = async(start = CoroutineStart.UNDISPATCHED) { watch.next(PATIENCE) }
            val elsewhere = client.put("something else", "").revision
            withTimeout(PATIENCE) { while (watch.cursor < elsewhere) client.put("something else", "") }
            assertTrue(next.isActive)
            client.put("settings", "new")
            assertEquals(listOf("settings"), next.await().events.map { it.key.text })
        }
    }

    @Test
    fun `a reader that gives up loses no change`(client: Client) = runBlocking<Unit> {
        client.watch(Keys.prefix("patience/")).use { watch ->
            val seen = mutableListOf<String>()
            val writer = launch { repeat(200) { client.put("patience/$it", "") } }
            withTimeout(PATIENCE) {
                while (seen.size < 200) {
                    withTimeoutOrNull(1.milliseconds) {
                        // Used here, as the timeout may drop a result that is returned too late.
                        seen += watch.next().events.map { it.key.text }
                    }
                }
            }
            writer.join()
            assertEquals(List(200) { "patience/$it" }, seen)
        }
    }

    @Test
    fun `a reader that takes over misses nothing`(client: Client) = runBlocking<Unit> {
        client.watch(Keys.key("taken-over")).use { watch ->
            // The first change has arrived, but its reader was not resumed yet.
            val cancelled = cancelledTooLate({ watch.next() }) { client.put("taken-over", "1") }
            val reader = async(start = CoroutineStart.UNDISPATCHED) {
                val seen = mutableListOf<String>()
                while (seen.size < 2) seen += watch.next(PATIENCE).events.map { (it as Event.Put).kv.value.text }
                seen
            }
            client.put("taken-over", "2")
            cancelled.run()
            assertEquals(listOf("1", "2"), reader.await())
        }
    }

    @Test
    fun `a cancelled collector takes no update along`(client: Client) = runBlocking<Unit> {
        client.watch(Keys.key("collected")).use { watch ->
            cancelledTooLate({ watch.next() }) { client.put("collected", "1") }.run()
            // The update that came for that reader is returned at once, even to a cancelled reader.
            launch(start = CoroutineStart.UNDISPATCHED) {
                cancel()
                watch.updates.collect {}
            }.join()
            val next = withTimeout(PATIENCE) { watch.updates.first { it.events.isNotEmpty() } }
            assertEquals("collected", next.events.single().key.text)
        }
    }

    @Test
    fun `a reader waits for another one as long as it wants to`(client: Client) = runBlocking<Unit> {
        client.watch(Keys.key("shared")).use { watch ->
            val first = launch(start = CoroutineStart.UNDISPATCHED) { watch.updates.collect {} }
            val late = assertThrows<DEngineException> { repeat(1000) { watch.next(10.milliseconds) } }
            assertEquals(ErrorKind.DEADLINE_EXCEEDED, late.kind)
            first.cancelAndJoin()
        }
    }

    @Test
    fun `the updates end with the watch`(client: Client) = runBlocking<Unit> {
        val watch = client.watch(Keys.key("closed"))
        val reader = async { watch.updates.toList() }
        client.put("closed", "")
        watch.close()
        withTimeout(PATIENCE) { reader.await() }
    }

    @Test
    fun `the updates end with a flow that they are zipped with`(client: Client) = runBlocking<Unit> {
        client.watch(Keys.key("zipped")).use { watch ->
            val zipped = withTimeout(PATIENCE) { watch.updates.zip(emptyFlow<Unit>()) { update, _ -> update }.toList() }
            assertEquals(emptyList<Update>(), zipped)
        }
    }

    @Test
    fun `closed watches and caches say that they are closed`(client: Client) = runBlocking<Unit> {
        val watch = client.watch(Keys.key("ended"))
        val cache = client.cache(Keys.key("ended"))
        val reader = async { assertThrows<DEngineException> { repeat(1000) { watch.next() } } }
        // After this change, the reader waits.
        client.put("ended", "")
        watch.close()
        cache.close()
        val errors = listOf(
            withTimeout(PATIENCE) { reader.await() },
            assertThrows<DEngineException> { watch.next() },
            assertThrows<DEngineException> { cache.waitFor(1) },
        )
        assertEquals(setOf(ErrorKind.CLOSED), errors.map { it.kind }.toSet())
    }

    @Test
    fun `a cache follows`(client: Client) = runBlocking<Unit> {
        client.put("cache/a", "1")
        client.cache(Keys.prefix("cache/")).use { cache ->
            assertEquals("1", cache["cache/a"]?.value?.text)
            cache.waitFor(client.put("cache/b", "2").revision, PATIENCE)
            assertEquals(listOf("1", "2"), cache.range().map { it.value.text })
            assertNull(cache["cache/c"])
            assertEquals(ErrorKind.INVALID_ARGUMENT, assertThrows<DEngineException> { cache["elsewhere"] }.kind)
            assertEquals(CacheState.FRESH, cache.state)
        }
    }

    @Test
    fun `a watch from a snapshot continues right after it`(client: Client) = runBlocking<Unit> {
        client.put("snapshot/a", "1")
        client.watchFromSnapshot(Keys.prefix("snapshot/")).use { snapshot ->
            val put = client.put("snapshot/a", "2")
            assertEquals(listOf("1"), snapshot.kvs.map { it.value.text })
            val next = withTimeout(PATIENCE) { snapshot.watch.updates.first { it.events.isNotEmpty() } }
            assertEquals(put.revision, next.events.single().revision)
        }
    }

    @Test
    fun `a closed lock is no longer held, and the next holder has a greater token`(client: Client) = runBlocking<Unit> {
        val lock = client.lock("closing")
        lock.close()
        assertFalse(lock.isHeld)
        client.lock("closing", timeout = PATIENCE).use { next -> assertTrue(next.token > lock.token) }
    }

    @Test
    fun `only who still holds a lock or leads can write`(client: Client) = runBlocking<Unit> {
        val lock = client.lock("writing")
        val leadership = client.election("writing-election").campaign()
        suspend fun written() = listOf(lock.stillHeld, leadership.stillLeads).map { held ->
            client.txn(listOf(held), listOf(Operation.put("written", ""))).succeeded
        }
        assertEquals(listOf(true, true), written())
        lock.release()
        assertEquals(listOf(false, true), written())
        leadership.resign()
        assertEquals(listOf(false, false), written())
    }

    @Test
    fun `work ends when its lock is lost`(client: Client) = runBlocking<Unit> {
        val began = CompletableDeferred<Long>()
        val work = async {
            runCatching {
                client.withLock("lost") { lock ->
                    began.complete(lock.lease)
                    awaitCancellation()
                }
            }
        }
        client.revokeLease(began.await())
        val lost = withTimeout(PATIENCE) { work.await() }.exceptionOrNull()
        assertEquals(ErrorKind.LEASE_NOT_FOUND, (lost as DEngineException).kind)
    }

    @Test
    fun `closing a lost lock keeps the reason and revokes its lease`(shared: Client) = runBlocking<Unit> {
        val client = shared.namespace("deleted/")
        val lock = client.lock("lock", ttl = 10.minutes)
        client.deleteRange(Keys.all())
        withTimeout(PATIENCE) {
            lock.awaitLost()
            lock.close()
            while (client.leases().toList().any { it.id == lock.lease }) yield()
        }
        assertEquals(HoldState.LOST to LossReason.KEY_DELETED, lock.state to lock.lossReason)
    }

    @Test
    fun `an election has one leader, and others learn who it is`(client: Client) = runBlocking<Unit> {
        val election = client.election("election")
        val seen = Channel<String?>(Channel.UNLIMITED)
        val observer = launch { election.observe().collect { seen.send(it?.value?.text) } }
        withTimeout(PATIENCE) {
            assertNull(seen.receive())
            election.withLeadership("one", ttl = 30.seconds) { leadership ->
                assertEquals("one", seen.receive())
                leadership.proclaim("still one")
                assertEquals("still one", election.leader()?.value?.text)
            }
            while (seen.receive() != null) Unit
        }
        observer.cancel()
        assertNull(election.leader())
        val given = election.withLeadership { leadership ->
            leadership.resign()
            // The release is not reported as a loss, which would cancel this block.
            yield()
            "done"
        }
        assertEquals("done", given)
    }

    @Test
    fun `a cancelled coroutine leaves no lock behind`(client: Client) = runBlocking<Unit> {
        // Cancelled at many different moments.
        repeat(30) { moment ->
            val taking = launch(Dispatchers.Default) { client.lock("cancelled").release() }
            repeat(moment * 10) { yield() }
            taking.cancelAndJoin()
        }
        for (hold in listOf<suspend (suspend () -> Unit) -> Unit>(
            { work -> client.withLock("cancelled") { work() } },
            { work ->
                val lock = client.lock("cancelled")
                try {
                    work()
                } finally {
                    lock.release()
                }
            },
        )) {
            val began = CompletableDeferred<Unit>()
            val working = launch {
                hold {
                    began.complete(Unit)
                    awaitCancellation()
                }
            }
            withTimeout(PATIENCE) { began.await() }
            working.cancelAndJoin()
        }
        client.lock("cancelled", timeout = PATIENCE).release()
    }

    @Test
    fun `a cancelled coroutine revokes its lease before it closes its client`(cluster: DEngineCluster) = runBlocking<Unit> {
        launch {
            cluster.client().use { client ->
                val lease = client.keepLease(10.minutes)
                client.put("revoked", "", lease = lease.id)
                cancel()
                lease.revoke()
            }
        }.join()
        assertNull(cluster.client().get("revoked").kv)
    }

    @Test
    fun `a lease that was revoked in vain is revoked by the next call`(cluster: DEngineCluster) = runBlocking<Unit> {
        val options = ClientOptions().apply {
            endpoints = cluster.endpoints
            callTimeout = PATIENCE
            callsInFlightMax = 1
        }
        Client(options).use { client ->
            val lease = client.keepLease(10.minutes)
            // This call waits for a revision that is never reached, and leaves no room for another call.
            val waiting = launch(start = CoroutineStart.UNDISPATCHED) { client.get("revoked", minRevision = Long.MAX_VALUE) }
            assertThrows<DEngineException> { lease.revoke(1.milliseconds) }
            waiting.cancelAndJoin()
            lease.revoke(PATIENCE)
            val gone = assertThrows<DEngineException> { client.renewLease(lease.id) }
            assertEquals(ErrorKind.LEASE_NOT_FOUND, gone.kind)
        }
    }

    @Test
    fun `a lock that nobody looks at is held all the same`(client: Client) = runBlocking<Unit> {
        client.lock("forgotten")
        val garbage = WeakReference(Any())
        while (garbage.get() != null) System.gc()
        repeat(20) { assertTrue(client.isLocked("forgotten")) }
    }

    @Test
    fun `a collected client keeps its lock and its registration, and still warns`(cluster: DEngineCluster) {
        val lines = LinkedBlockingQueue<String>()
        val log = Logger.getLogger("collected").apply { setFilter { !lines.add(it.message) } }
        val library = runBlocking {
            val client = Client(*cluster.endpoints.toTypedArray()) { logger = System.getLogger(log.name) }
            client.lock("collected", timeout = PATIENCE)
            client.register("collected-instance", "up")
            WeakReference(client.queue.library)
        }
        runBlocking {
            withTimeout(PATIENCE) {
                while (library.get() != null) System.gc().also { yield() }
                assertTrue(cluster.client().isLocked("collected"))
                cluster.client().put("collected-instance", "successor")
                runInterruptible(Dispatchers.IO) { generateSequence(lines::take).first { "collected-instance" in it } }
            }
        }
        log.filter = null
    }

    @Test
    fun `closing releases the locks of its own, ended and idle threads, and of working ones when they end`(cluster: DEngineCluster) {
        val (client, hour) = cluster.javaClient() to LockOptions.builder().ttl(java.time.Duration.ofHours(1)).build()
        val (worker, idle) = Executors.newSingleThreadExecutor() to Executors.newSingleThreadExecutor()
        client.lock("own", hour)
        thread { client.lock("of-ended", hour) }.join()
        val idleThread = idle.submit<Thread> { Thread.currentThread().also { client.lock("of-idle", hour) } }.get()
        while (idleThread.state != Thread.State.WAITING) Thread.yield()
        val (entered, never) = CountDownLatch(1) to CountDownLatch(1)
        worker.submit {
            client.lock("of-working", hour).use {
                entered.countDown()
                never.await()
            }
        }
        entered.await()
        client.shutdown(java.time.Duration.ofSeconds(1))
        val other = cluster.javaClient()
        assertEquals(listOf("of-working"), listOf("own", "of-ended", "of-idle", "of-working").filter { other.tryLock(it).isEmpty })
        listOf(worker, idle).forEach { it.shutdownNow() }
        other.withTimeout(java.time.Duration.ofMinutes(1)).lock("of-working")
    }

    @Test
    fun `asking often whether a lock is lost leaves room for other calls`(client: DEngineClient) {
        client.lock("asked").use { lock ->
            // More than the calls that a client may have in flight.
            repeat(140_000) { lock.lost() }
            // Runs after everything that this has started.
            runBlocking(Dispatchers.Default) { yield() }
            client.get("asked")
        }
    }

    @Test
    fun `keys go with the lease that was kept`(client: Client) = runBlocking<Unit> {
        client.withLease(30.seconds) { lease ->
            client.put("leased", "", lease = lease.id)
            assertTrue(client.leases().toList().any { it.id == lease.id })
        }
        assertNull(client.get("leased").kv)
    }
}
