package dengine

import dengine.testing.DEngineExtension
import java.io.File
import java.util.concurrent.Executor
import java.util.concurrent.TimeUnit
import kotlin.time.Duration.Companion.minutes
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.asCoroutineDispatcher
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.delay
import kotlinx.coroutines.flow.map
import kotlinx.coroutines.flow.toList
import kotlinx.coroutines.joinAll
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import kotlinx.coroutines.withTimeout
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.extension.ExtendWith

@ExtendWith(DEngineExtension::class)
class KeysTest {
    @Test
    fun `the version is that of the workspace`() {
        val workspace = File("../Cargo.toml").readText().substringAfter("[workspace.package]\nversion = \"").substringBefore('"')
        assertEquals(workspace, File("pom.xml").readText().substringAfter("<version>").substringBefore("</version>"))
        assertEquals(workspace, Client.version)
        // The projects and pages that use the client.
        val poms = listOf("../examples", "../bench/languages").flatMap { File(it).walk().filter { file -> file.name == "pom.xml" } }
        val users = (poms + File("../docs/guides/kotlin.md")).associateWith { file ->
            val dependency = file.readText().substringAfter("<artifactId>d-engine</artifactId>")
            dependency.substringAfter("<version>").substringBefore("</version>")
        }
        assertEquals(users.mapValues { workspace }, users)
        assertTrue(users.size >= 4, "${users.keys}")
    }

    @Test
    fun `the jar has the licences of what is linked into its library`() {
        val linked = checkNotNull(Client::class.java.getResource("/META-INF/LICENSES-linked")).readText()
        assertTrue("\ntokio " in linked && "Permission is hereby granted" in linked)
    }

    @Test
    fun `a range goes on through all pages, as of one revision`(client: Client) = runBlocking<Unit> {
        // More keys than fit into a page.
        val keys = (10..39).map { "pages/$it" }
        for (key in keys) client.put(key, ByteArray(100_000))
        suspend fun read(limit: Long = 0, descending: Boolean = false) =
            client.range(Keys.prefix("pages/"), limit, descending).map { it.key.text }.toList()
        assertEquals(keys, read())
        assertEquals(keys.reversed(), read(descending = true))
        assertEquals(keys.take(25), read(limit = 25))
        val first = client.rangePage(Keys.prefix("pages/"), limit = 8)
        client.delete("pages/39")
        val pages = mutableListOf(first)
        while (true) pages += client.rangePage(Keys.prefix("pages/"), pages.last().cursor ?: break, limit = 8)
        assertEquals(keys.chunked(8), pages.map { page -> page.kvs.map { it.key.text } })
        client.put("pages/39", "")
        assertEquals(30, client.count(Keys.prefix("pages/")))
        assertEquals(30, client.deleteRange(Keys.prefix("pages/")).deleted)
        assertEquals(emptyList<String>(), read())
    }

    @Test
    fun `a range that does not fit into a transaction fails when it is read`(client: Client) = runBlocking<Unit> {
        repeat(15) { client.put("jobs/$it", ByteArray(100_000)) }
        val jobs = Keys.prefix("jobs/")
        val (some, all) = client.txn(then = listOf(Operation.range(jobs, limit = 2), Operation.range(jobs))).results
        val cut = assertThrows<DEngineException> { (all as RangeResponse).kvs }
        assertEquals(ErrorKind.INVALID_ARGUMENT to Outcome.APPLIED, cut.kind to cut.outcome)
        assertEquals(2, (some as RangeResponse).kvs.size)
        assertThrows<DEngineException> { client.txn(then = listOf(Operation.range(jobs), Operation.deleteRange(jobs))) }
        assertEquals(15, client.count(jobs))
    }

    @Test
    fun `a deletion has no bound only on request`(shared: Client) = runBlocking<Unit> {
        val client = shared.namespace("unbounded/")
        val last = byteArrayOf(-1)
        for (key in listOf("a", "b", "c")) client.put(key, "")
        client.put(last, last)
        for (unset in listOf(Keys.prefix(""), Keys.from(""), Keys.between("a", ""), Keys.between("", "c"))) {
            assertEquals(ErrorKind.INVALID_ARGUMENT, assertThrows<DEngineException> { client.deleteRange(unset) }.kind)
            val nested = Operation.txn(then = listOf(Operation.deleteRange(Keys.from("c")), Operation.deleteRange(unset)))
            assertEquals(ErrorKind.INVALID_ARGUMENT, assertThrows<DEngineException> { client.txn(then = listOf(nested)) }.kind)
        }
        assertEquals(ErrorKind.INVALID_ARGUMENT, assertThrows<DEngineException> { shared.namespace("").deleteRange(Keys.all()) }.kind)
        assertEquals(listOf(1L, 2L, 1L), listOf(Keys.prefix(last), Keys.from("b"), Keys.all()).map { client.deleteRange(it).deleted })
    }

    @Test
    fun `a call that is cancelled too late was applied only if it changed something`(client: Client) = runBlocking<Unit> {
        client.put("late", "1")
        suspend fun outcome(call: suspend () -> Unit): Outcome? {
            var outcome: Outcome? = null
            val answered = cancelledTooLate({
                try {
                    call()
                } catch (cancelled: CancellationException) {
                    outcome = cancelled.outcome
                }
            })
            answered.run()
            return outcome
        }
        val (put, get) = Operation.put("late", "1") to Operation.get("late")
        val changes = listOf<suspend () -> Unit>(
            { client.put("late", "1") },
            { client.compareAndSwap("late", "1", "1") },
            { client.txn(then = listOf(Operation.increment("late", 0))) },
            { client.txn(then = listOf(get, Operation.txn(then = listOf(put)))) },
        )
        val others = listOf<suspend () -> Unit>(
            { client.get("late") },
            { client.compareAndSwap("late", "0", "2") },
            { client.txn(listOf(Condition.missing("late")), then = listOf(put), otherwise = listOf(get)) },
        )
        assertEquals(changes.map { Outcome.APPLIED }, changes.map { outcome(it) })
        assertEquals(others.map { Outcome.NOT_APPLIED }, others.map { outcome(it) })
    }

    @Test
    fun `a call that the library cannot read ends alone`(client: Client) = runBlocking<Unit> {
        val deep = (1..100).fold(Operation.get("deep")) { inner, _ -> Operation.txn(then = listOf(inner)) }
        val others = List(100) { launch(Dispatchers.Default) { client.put("beside/$it", "") } }
        val refused = assertThrows<DEngineException> { client.txn(then = listOf(deep)) }
        assertEquals(ErrorKind.INVALID_ARGUMENT to Outcome.NOT_APPLIED, refused.kind to refused.outcome)
        others.joinAll()
        assertEquals(100, client.count(Keys.prefix("beside/")))
    }

    @Test
    fun `a namespace sees its keys without their prefix, and closes nothing`(client: Client) = runBlocking<Unit> {
        val inside = client.namespace("tenants/7/")
        // Only the client that was created closes.
        inside.close()
        assertEquals(false, client.namespace("").shutdown())
        inside.put("a", "1")
        assertEquals("1", client.get("tenants/7/a").value?.text)
        assertEquals(listOf("a"), inside.range(Keys.all()).map { it.key.text }.toList())
    }

    @Test
    fun `an operation keeps what it was made of`(client: Client) = runBlocking<Unit> {
        val buffer = ByteArray(1)
        val puts = List(3) {
            buffer[0] = ('a' + it).code.toByte()
            Operation.put(buffer, buffer)
        }
        client.namespace("kept/").txn(then = puts)
        assertEquals(listOf("a", "b", "c"), client.range(Keys.prefix("kept/")).map { it.value.text }.toList())
    }

    @Test
    @Timeout(value = 1, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
    fun `a program that goes on in any thread holds up nobody`(client: Client) {
        // Like a full thread pool whose tasks are run by their callers.
        val inPlace = Executor { it.run() }.asCoroutineDispatcher()
        for (dispatcher in listOf(Dispatchers.Unconfined, inPlace)) {
            runBlocking(dispatcher) {
                client.get("first")
                // Blocks the thread that resumes the coroutine.
                runBlocking { client.get("second") }
            }
        }
    }

    @Test
    fun `many coroutines share a client`(client: Client) = runBlocking<Unit> {
        coroutineScope {
            repeat(200) { caller ->
                launch {
                    repeat(20) {
                        client.put("shared/$caller", "$it")
                        assertEquals("$it", client.get("shared/$caller", Consistency.LINEARIZABLE).value?.text)
                    }
                }
            }
        }
        assertEquals(0, client.stats.failures)
        assertTrue(client.shutdown())
    }

    @Test
    fun `the cluster tells who belongs to it`(client: Client) = runBlocking<Unit> {
        val address = client.members().members.single().clientAddress
        // On a busy machine, a node reports now and then that it has no leader.
        withTimeout(1.minutes) {
            while (client.members().leader?.clientAddress != address) delay(10)
            while (!client.status(address).let { it.role == Role.LEADER && it.ready }) delay(10)
        }
    }
}
