package dengine

import dengine.javaapi.DEngineClient
import dengine.javaapi.LocalCache
import dengine.testing.DEngineCluster
import dengine.testing.DEngineExtension
import java.lang.ref.Reference
import java.lang.ref.WeakReference
import java.time.Duration
import java.util.concurrent.CountDownLatch
import java.util.concurrent.TimeUnit
import kotlin.concurrent.thread
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Assertions.assertSame
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.extension.ExtendWith

/** After this many equal reads, a cache has answered with a result that it decoded earlier. */
internal const val READS_UNTIL_REUSED: Int = 3

private fun <T> reused(read: () -> T): T = List(READS_UNTIL_REUSED) { read() }.last()

private fun Cache.texts(keys: Keys = Keys.all()): List<String> = range(keys).map { it.value.text }

private fun awaitCollection(garbage: Reference<*>) {
    while (!garbage.refersTo(null) && !Thread.currentThread().isInterrupted) System.gc()
}

/** A cache reuses the results that it has decoded, and an application notices only the speed. */
@ExtendWith(DEngineExtension::class)
@Timeout(value = 3, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class CacheTest {
    /** A view under [prefix] with the keys `a` and `b`, and a cache of it. */
    private suspend fun Client.filled(prefix: String): Pair<Client, Cache> {
        val view = namespace(prefix)
        view.put("a", "1")
        view.put("b", "2")
        return view to view.cache(Keys.all())
    }

    @Test
    fun `an unchanged cache decodes nothing again`(client: Client) = runBlocking<Unit> {
        val (_, cache) = client.filled("unchanged/")
        assertSame(reused { cache["a"] }, cache["a"])
        assertSame(cache["a"], LocalCache(cache).get("a").get())
        assertSame(reused { cache["b".toByteArray()] }, cache["b".toByteArray()])
        assertSame(reused { cache.range() }.first(), LocalCache(cache).range().first())
        assertEquals(listOf("2"), reused { cache.texts(Keys.from("b")) })
        assertEquals(listOf("1", "2"), cache.texts())
    }

    @Test
    fun `reads include every write that was waited for`(client: Client) = runBlocking<Unit> {
        val (view, cache) = client.filled("waited/")
        fun check(value: String?) = repeat(READS_UNTIL_REUSED) {
            assertEquals(value, cache["c"]?.value?.text)
            assertEquals(value, cache["c".toByteArray()]?.value?.text)
            assertEquals(listOfNotNull("1", "2", value), cache.texts())
            assertEquals(listOfNotNull(value), cache.texts(Keys.key("c")))
        }
        check(null)
        // The last value exceeds the first buffer of a read.
        for (value in listOf("created", "changed", "x".repeat(100_000))) {
            cache.waitFor(view.put("c", value).revision)
            check(value)
        }
        cache.waitFor(view.delete("c").revision)
        check(null)
    }

    @Test
    fun `reads during transactions see one revision and never go back`(client: Client) = runBlocking<Unit> {
        val view = client.namespace("atomic/")
        suspend fun write(value: Int) = view.txn(then = listOf("a", "b").map { Operation.put(it, "$value") })
        write(0)
        val cache = view.cache(Keys.all())
        val last = 50
        repeat(2) {
            launch(Dispatchers.IO) {
                var seen = 0
                while (seen < last) {
                    val (a, b) = cache.texts().map(String::toInt)
                    assertEquals(a, b)
                    val later = listOf("a", "b").map { key -> cache[key]!!.value.text.toInt() }
                    val order = listOf(seen, a) + later
                    assertEquals(order.sorted(), order)
                    seen = order.last()
                }
            }
        }
        for (value in 1..last) write(value)
    }

    @Test
    fun `an optimized loop sees a change`(cluster: DEngineCluster) {
        val command = javaCommand("-XX:-TieredCompilation", "-Xbatch", SpinningReader::class.java.name, cluster.endpoints[0])
        outputOf(command - "-XX:TieredStopAtLevel=1")
    }

    @Test
    fun `a caller cannot spoil later reads`(client: Client) = runBlocking<Unit> {
        val (_, cache) = client.filled("spoilt/")
        repeat(READS_UNTIL_REUSED + 1) {
            val kvs = cache.range() as MutableList<KeyValue>
            assertEquals(listOf("1", "2"), kvs.map { it.value.text })
            kvs.first().value.toByteArray().fill(0)
            kvs.clear()
        }

        // Both keys have the same hash code.
        val (present, absent) = byteArrayOf(1, 31) to byteArrayOf(2, 0)
        cache.waitFor(client.namespace("spoilt/").put(present, "3".toByteArray()).revision)
        reused { cache[present] }
        absent.copyInto(present)
        assertNull(cache[absent])
    }

    @Test
    fun `a key outside the range always throws`(client: Client) = runBlocking<Unit> {
        val cache = client.cache(Keys.prefix("inside/"))
        repeat(READS_UNTIL_REUSED) {
            assertThrows<DEngineException> { cache["outside"] }
            assertThrows<DEngineException> { cache[""] }
            assertThrows<DEngineException> { cache.range(Keys.prefix("outside")) }
        }
    }

    @Test
    fun `reads throw once the cache or its client is closed`(cluster: DEngineCluster) = runBlocking<Unit> {
        for (closesClient in listOf(false, true)) {
            val client = cluster.client()
            val (_, cache) = client.filled("closed/")
            val reads = listOf({ cache["a"] }, { cache["absent"] }, { cache["b".toByteArray()] }, { cache.range() })
            reads.forEach { reused(it) }
            if (closesClient) client.close() else cache.close()
            // Frees whatever the close has let go of.
            awaitCollection(WeakReference(Any()))
            for (read in reads) assertEquals(ErrorKind.CLOSED, assertThrows<DEngineException> { read() }.kind)
        }
    }

    @Test
    fun `a closed cache frees its results`(client: Client) = runBlocking<Unit> {
        val (_, cache) = client.filled("freed/")
        val results = listOf(WeakReference(reused { cache["a"] }), WeakReference(reused { cache.range() }.first()))
        cache.close()
        results.forEach(::awaitCollection)
        Reference.reachabilityFence(cache)
    }

    @Test
    fun `reads of ever new keys and ranges do not fill the heap`(client: Client) = runBlocking<Unit> {
        val (_, cache) = client.filled("bounded/")
        val results = listOf(WeakReference(reused { cache["a"] }), WeakReference(reused { cache.range() }.first()))
        repeat(3000) {
            val key = "$it".padEnd(1000)
            reused { cache[key] to cache.range(Keys.key(key)) }
        }
        results.forEach(::awaitCollection)
        assertEquals("1", cache["a"]?.value?.text)
    }

    @Test
    fun `a cache that changes between all reads keeps no result`(client: Client) = runBlocking<Unit> {
        val (view, cache) = client.filled("changing/")
        repeat(READS_UNTIL_REUSED) {
            cache.waitFor(view.put("a", "$it").revision)
            listOf(WeakReference(cache["a"]), WeakReference(cache.range().first())).forEach(::awaitCollection)
        }
    }
}

/** Changes a key once a thread has read it often enough for the optimizing compiler, and waits until the thread has seen it. */
internal object SpinningReader {
    @JvmStatic
    fun main(arguments: Array<String>) {
        DEngineClient.builder().endpoints(arguments.single()).callTimeout(Duration.ofMinutes(1)).build().use { client ->
            val cache = client.cache(Keys.key("spinning"))
            val optimized = CountDownLatch(1)
            val reader = thread {
                var reads = 0L
                while (cache.get("spinning").isEmpty) if (++reads == 1_000_000L) optimized.countDown()
            }
            optimized.await()
            client.put("spinning", "changed")
            reader.join()
        }
    }
}
