package dengine

import dengine.testing.DEngineExtension
import java.io.IOException
import java.time.Instant
import java.util.concurrent.TimeUnit
import kotlin.time.Duration.Companion.hours
import kotlinx.coroutines.CompletableDeferred
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.cancelAndJoin
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertNotNull
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Assertions.assertSame
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.extension.ExtendWith

/** What is specific to Kotlin about updates, readiness, secrets and jobs. The conformance suite tests the rest. */
@ExtendWith(DEngineExtension::class)
@Timeout(value = 3, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class UpdatesTest {
    @Test
    fun `an update that fails or is cancelled passes the turn on`(client: Client) = runBlocking<Unit> {
        val view = client.namespace("turns/")
        val failure = IOException("planned failure")
        assertSame(failure, assertThrows<IOException> { view.update("key") { throw failure } })

        val entered = CompletableDeferred<Unit>()
        val working = launch {
            view.update("key") {
                entered.complete(Unit)
                awaitCancellation()
            }
        }
        entered.await()
        working.cancelAndJoin()
        cancelledTooLate({ view.update("key") { Change.keep() } }).run()

        val updated = view.update("key") { Change.put("${it?.value}") }
        assertEquals("key" to "null", updated.kv?.run { key.text to value.text })
    }

    @Test
    fun `a closed client is not ready`(client: Client) = runBlocking<Unit> {
        assertEquals(Readiness(true, ""), client.readiness(1.hours))
        client.shutdown()
        assertEquals(Readiness(false, "the client was closed"), client.readiness())
        assertFalse(assertThrows<DEngineException> { client.get("key") }.isRetryable)
    }

    @Test
    fun `an empty secret is rejected`() {
        val secrets = listOf(ClientOptions::tlsCaPem, ClientOptions::tlsCertPem, ClientOptions::tlsKeyPem)
        for (secret in secrets + ClientOptions::passwordFile) {
            val rejected = assertThrows<DEngineException> { Client(ClientOptions().also { secret.set(it, "") }) }
            assertEquals(ErrorKind.INVALID_ARGUMENT, rejected.kind, secret.name)
        }
    }

    @Test
    fun `a job has a next time, manual runs and a retention`(client: Client) = runBlocking<Unit> {
        val (first, second, third) = List(3) { Instant.ofEpochSecond(1000L + it) }
        assertNull((client.once("job", first, 1.hours, nextTime = second) as JobRun).apply { finish() }.warning)
        assertNotNull((client.once("job", third, 1.hours) as JobRun).apply { finish() }.warning)
        assertEquals(listOf(MissedRun(second, MissReason.UNCLAIMED)), client.jobs("job").single().missed)
        assertNotNull((client.once("job", first) as Skipped).warning)
        assertTrue(client.once("job", first, manual = true) is JobRun)

        val view = client.namespace("retained/")
        (view.once("job", first, 1.hours, retention = 1.hours) as JobRun).finish()
        assertEquals(setOf(true), view.rangePage(Keys.all()).kvs.map { it.lease != 0L }.toSet())
    }
}
