package dengine

import dengine.internal.OpenTelemetry
import dengine.testing.DEngineExtension
import kotlin.time.Duration.Companion.minutes
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.extension.ExtendWith

/** What is specific to the JVM about counters, semaphores and traces. The conformance suite tests the rest. */
@ExtendWith(DEngineExtension::class)
class CountersTest {
    @Test
    fun `a block holds one permit of a semaphore`(client: Client) = runBlocking<Unit> {
        client.withLock("pool", 10.minutes, permits = 2) {
            client.withLock("pool", 10.minutes, permits = 2, label = "second") {
                assertEquals(ErrorKind.LOCKED, assertThrows<DEngineException> { client.lockNow("pool", permits = 2) }.kind)
            }
        }
        for (permits in listOf(0, -1)) {
            assertEquals(ErrorKind.INVALID_ARGUMENT, assertThrows<DEngineException> { client.semaphore("pool", permits) }.kind)
        }
    }

    @Test
    fun `an increment in a transaction has a result of its own`(client: Client) = runBlocking<Unit> {
        val (sum, put) = client.txn(then = listOf(Operation.increment("counter", -3), Operation.put("key", ""))).results
        assertEquals(-3L, (sum as IncrementResponse).value)
        assertTrue(put is PutResponse)
    }

    @Test
    fun `OpenTelemetry is optional`() {
        assertNull(OpenTelemetry.find(ClassLoader.getPlatformClassLoader()))
    }
}
