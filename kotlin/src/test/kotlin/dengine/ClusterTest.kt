package dengine

import dengine.testing.DEngineCluster
import java.util.concurrent.TimeUnit
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertNotEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.assertThrows

/** The cluster of `dengine.testing`. */
@Timeout(value = 5, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ClusterTest {
    private fun DEngineCluster.processes(): Int = ProcessHandle.current().descendants().toList().count { process ->
        val arguments = process.info().arguments().orElse(emptyArray())
        arguments.firstOrNull() == "server" && arguments.any(endpoints::contains)
    }

    @Test
    fun `a test can cause a failover`() {
        val cluster = DEngineCluster(3)
        cluster.use {
            val first = cluster.leader()
            cluster.pause(first)
            val second = cluster.leader()
            assertNotEquals(first, second)

            cluster.resume(first)
            repeat(2) { cluster.stop(second) }
            assertEquals(2, cluster.processes())
            val third = cluster.leader()
            assertNotEquals(second, third)

            repeat(2) { cluster.kill(third) }
            assertFalse(cluster.javaClient().readiness().isReady)
            repeat(2) { cluster.restart(second) }
            assertNotEquals(third, cluster.leader())
            assertEquals(2, cluster.processes())

            cluster.pause(second)
            cluster.stop(second)
            cluster.pause(3 - second - third)
            assertThrows<IllegalStateException> { cluster.leader() }
        }
        assertEquals(0, cluster.processes())
    }

    @Test
    fun `nodes take settings, and clients take options`() = DEngineCluster(1, mapOf("raft.watch.enabled" to "false")).use {
        runBlocking<Unit> {
            val rejected = assertThrows<DEngineException> { it.client().watch(Keys.all()) }
            assertEquals(ErrorKind.FAILED_PRECONDITION, rejected.kind)
        }
        assertThrows<DEngineException> { it.client { tlsCaPem = "" } }
        assertThrows<DEngineException> { it.javaClient { builder -> builder.tlsCaPem("") } }
        for (node in listOf(-1, 1)) assertThrows<IllegalArgumentException> { it.pause(node) }
    }

    @Test
    fun `a rejected setting fails the start with the log`() {
        val message = assertThrows<IllegalStateException> { DEngineCluster(1, mapOf("raft.misspelt" to "1")) }.message.orEmpty()
        assertTrue("a node has exited" in message && "misspelt" in message.lowercase(), message)
    }
}
