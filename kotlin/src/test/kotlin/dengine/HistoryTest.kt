package dengine

import dengine.testing.DEngineCluster
import dengine.testing.DEngineExtension
import kotlinx.coroutines.flow.count
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.map
import kotlinx.coroutines.flow.onEach
import kotlinx.coroutines.flow.toList
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.extension.ExtendWith

/** The conformance suite checks the changes themselves. */
@ExtendWith(DEngineExtension::class)
class HistoryTest {
    /** A page holds only a few of these changes. */
    private suspend fun Client.putLarge(key: String): List<Long> = List(6) { put(key, ByteArray(200_000)).revision }

    @Test
    fun `each collection has all pages, and no change made during it`(shared: Client) = runBlocking<Unit> {
        val client = shared.namespace("whole/")
        val revisions = client.putLarge("a")
        val history = client.history("a")
        assertEquals(revisions.reversed(), history.onEach { client.delete("a") }.map { it.revision }.toList())
        assertEquals(revisions.size + 1, history.count())
        val deletion = history.first()
        assertEquals("a" to revisions.last(), deletion.key.text to deletion.previous?.modRevision)
        assertEquals(listOf(null, null, null), listOf(deletion.value, deletion.time, deletion.author))
    }

    @Test
    fun `a failed page fails the collection`(cluster: DEngineCluster) = runBlocking<Unit> {
        val client = cluster.client()
        client.putLarge("failed")
        val failure = assertThrows<DEngineException> { client.history("failed").collect { client.shutdown() } }
        assertEquals(ErrorKind.CLOSED, failure.kind)
    }

    @Test
    fun `the begin is that of the last page, or is requested`(cluster: DEngineCluster, client: Client) = runBlocking<Unit> {
        val last = client.putLarge("begin").last()
        val history = client.history("begin")
        assertEquals(HistoryBegin(0, null), history.begin())
        history.collect { if (it.revision == last) cluster.compact(last) }
        assertEquals(client.history("missing").begin(), history.begin())
        assertEquals(true, history.begin().revision >= last - 1)
        assertNull(history.begin().time)
    }

    @Test
    fun `a negative bound is rejected`(client: Client) {
        assertThrows<IllegalArgumentException> { client.history("a", afterRevision = -1) }
        assertThrows<IllegalArgumentException> { client.history("a", limit = -1) }
    }
}
