package dengine.shedlock

import dengine.Condition
import dengine.Operation
import dengine.TxnResponse
import dengine.javaapi.DEngineClient
import dengine.javaapi.PutOptions
import dengine.javaapi.Txn
import net.javacrumbs.shedlock.core.AbstractSimpleLock
import net.javacrumbs.shedlock.core.ClockProvider
import net.javacrumbs.shedlock.core.ExtensibleLockProvider
import net.javacrumbs.shedlock.core.LockConfiguration
import net.javacrumbs.shedlock.core.SimpleLock
import net.javacrumbs.shedlock.support.Utils
import java.time.Duration
import java.time.Instant
import java.util.Optional
import java.util.UUID

/**
 * ShedLock's lock provider. The application has to depend on `shedlock-core`. A failed request throws a
 * [dengine.DEngineException], and ShedLock then does not run the task.
 *
 * ShedLock passes no scheduled time, and allows locking again right after an unlock, so this cannot use `once`. It has two keys:
 *
 * - `shedlock/NAME@holder` expires after `lockAtMostFor` (100 ms to a year), which the cluster measures.
 * - `shedlock/NAME@until` has the end of `lockAtLeastFor` by the winner's clock, and each replica compares it with its own
 *   clock. All replicas read about the same time when a cron trigger fires, so even one that is a minute late loses.
 */
public class DEngineLockProvider(client: DEngineClient) : ExtensibleLockProvider {
    private val client: DEngineClient = client.namespace("shedlock/")

    /** Acquires a lock without waiting. The result is empty if the lock is held, or if its `lockAtLeastFor` has not passed. */
    override fun lock(lockConfiguration: LockConfiguration): Optional<SimpleLock> =
        Claim(lockConfiguration, "${Utils.getHostname()} ${UUID.randomUUID()}").acquire()

    private inner class Claim(private val config: LockConfiguration, private val holder: String) : AbstractSimpleLock(config) {
        private val holderKey: String = "${config.name}@holder"
        private val untilKey: String = "${config.name}@until"

        fun acquire(): Optional<SimpleLock> {
            val isTooEarly = Condition.value(untilKey) greaterThan sortable(ClockProvider.now()).encodeToByteArray()
            val take = Operation.txn(listOf(Condition.missing(holderKey)), writes())
            val response = client.txn(Txn.builder().`when`(isTooEarly).otherwise(take).build())
            return Optional.ofNullable(takeIf { !response.succeeded && (response.results.single() as TxnResponse).succeeded })
        }

        override fun doUnlock() {
            // A task that ends with its thread interrupted must still release the lock.
            val wasInterrupted = Thread.interrupted()
            try {
                ifHeld(listOf(Operation.delete(holderKey)))
            } finally {
                if (wasInterrupted) Thread.currentThread().interrupt()
            }
        }

        override fun doExtend(newConfiguration: LockConfiguration): Optional<SimpleLock> {
            val extended = Claim(newConfiguration, holder)
            return Optional.ofNullable(extended.takeIf { ClockProvider.now() < config.lockAtMostUntil && ifHeld(it.writes()) })
        }

        private fun ifHeld(writes: List<Operation>): Boolean =
            client.txn(Txn.builder().`when`(Condition.value(holderKey) equalTo holder).then(*writes.toTypedArray()).build())
                .succeeded

        private fun writes(): List<Operation> = listOfNotNull(
            put(holderKey, holder, maxOf(config.lockAtMostFor, TTL_MIN)),
            put(untilKey, sortable(config.lockAtLeastUntil), config.lockAtLeastFor + CLOCK_SKEW_MAX)
                .takeIf { config.lockAtLeastFor > Duration.ZERO },
        )
    }
}

/** The shortest TTL that the cluster accepts. */
private val TTL_MIN: Duration = Duration.ofMillis(100)

/** How long a replica with a late clock is kept out, and how long one with a clock far ahead can keep the others out. */
private val CLOCK_SKEW_MAX: Duration = Duration.ofMinutes(1)

/** Conditions compare bytes. */
private fun sortable(time: Instant): String = time.toEpochMilli().toString().padStart(19, '0')

private fun put(key: String, value: String, ttl: Duration): Operation =
    Operation.put(key, value, PutOptions.builder().ttl(ttl).build())
