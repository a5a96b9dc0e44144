package dengine

import dengine.javaapi.CacheOptions
import dengine.javaapi.CandidateListener
import dengine.javaapi.DEngineClient
import dengine.javaapi.HeldLeadership
import dengine.shedlock.DEngineLockProvider
import dengine.testing.DEngineCluster
import dengine.testing.DEngineExtension
import java.time.Duration
import java.time.Instant
import java.util.concurrent.CompletableFuture
import java.util.concurrent.FutureTask
import java.util.concurrent.TimeUnit
import net.javacrumbs.shedlock.core.LockConfiguration
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.extension.ExtendWith

/** The Java client in an outage that began before the call, and lasts longer than the client's call timeout. */
@ExtendWith(DEngineExtension::class)
@Timeout(value = 3, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class OutageTest {
    @Test
    fun `candidates, lazy caches, timed locks and releases outlast an outage`(cluster: DEngineCluster) {
        DEngineClient.builder().endpoints(cluster.endpoints).callTimeout(Duration.ofSeconds(1)).build().use { client ->
            val patient = cluster.javaClient()
            patient.put("setting", "")
            val job = LockConfiguration(Instant.now(), "job", Duration.ofHours(1), Duration.ZERO)
            val provider = DEngineLockProvider(client)
            // On a busy machine, a request may take longer than a second.
            val running = generateSequence { runCatching { provider.lock(job).get() } }.firstNotNullOf { it.getOrNull() }
            cluster.kill(0)

            val cache = client.cache(Keys.key("setting"), CacheOptions.builder().lazy(true).build())
            val changed = CompletableFuture<Event>().also { changed -> cache.addListener { changed.complete(it) } }
            assertFalse(cache.isLoaded)

            val elected = CompletableFuture<HeldLeadership>()
            val listener = object : CandidateListener {
                override fun onElected(leadership: HeldLeadership) {
                    elected.complete(leadership)
                }

                override fun onDeposed(leadership: HeldLeadership) {}

                override fun onError(error: Throwable) {
                    elected.completeExceptionally(error)
                }
            }
            client.joinElection("election", "", listener = listener)
            val locked = FutureTask { client.reentrantLock("long").tryLock(1, TimeUnit.HOURS) }.also { Thread(it).start() }
            assertThrows<DEngineException> { running.unlock() }
            assertFalse(patient.reentrantLock("short").tryLock(1, TimeUnit.MILLISECONDS))
            assertFalse(client.reentrantLock("short").tryLock(1200, TimeUnit.MILLISECONDS))

            cluster.restart(0)
            elected.get()
            changed.get()
            assertTrue(locked.get())
            while (patient.count(Keys.prefix("shedlock/")) > 0) Thread.yield()
        }
    }
}
