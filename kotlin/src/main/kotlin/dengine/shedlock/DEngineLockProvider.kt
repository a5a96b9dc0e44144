package dengine.shedlock

import dengine.Condition
import dengine.DEngineException
import dengine.GetResponse
import dengine.Operation
import dengine.Outcome
import dengine.TxnResponse
import dengine.internal.Proxyable
import dengine.internal.defaultLogger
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
 * [DEngineException], and ShedLock then does not run the task. A lock that such a request may have left is released in the
 * background. An interrupt does not affect a request.
 *
 * ShedLock passes no scheduled time, and allows locking again right after an unlock, so this cannot use `once`. Its keys are:
 *
 * - `shedlock/NAME@holder` expires after `lockAtMostFor` (100 ms to a year), which the cluster measures.
 * - `shedlock/NAME@until` has the end of `lockAtLeastFor` by the winner's clock, and each replica compares it with its own
 *   clock. All replicas read about the same time when a cron trigger fires, so even one that is a minute late loses.
 * - `shedlock/NAME@started` is deleted by the unlock. If the next winner finds it, that replica logs a warning.
 */
@Proxyable
public class DEngineLockProvider(client: DEngineClient) : ExtensibleLockProvider {
    private val client: DEngineClient = client.namespace("shedlock/")

    /**
     * Acquires a lock without waiting for its holder. The result is empty if the lock is held, or if its `lockAtLeastFor` has not
     * passed. In an outage, it retries until `lockAtLeastFor` ends.
     */
    override fun lock(lockConfiguration: LockConfiguration): Optional<SimpleLock> =
        Claim(lockConfiguration, "${Utils.getHostname()} ${UUID.randomUUID()}").acquire()

    private inner class Claim(private val config: LockConfiguration, private val holder: String) : AbstractSimpleLock(config) {
        private val holderKey: String = "${config.name}@holder"
        private val untilKey: String = "${config.name}@until"
        private val startedKey: String = "${config.name}@started"

        fun acquire(): Optional<SimpleLock> = try {
            Optional.ofNullable(takeIf { contend() })
        } catch (failed: DEngineException) {
            if (failed.outcome != Outcome.NOT_APPLIED) deleteInBackground(holderKey, untilKey, startedKey)
            throw failed
        }

        /** Every attempt compares the time at which the trigger fired, so a late one cannot repeat another replica's run. */
        private fun contend(): Boolean {
            val firedAt = ClockProvider.now()
            val isTooEarly = Condition.value(untilKey) greaterThan sortable(firedAt).encodeToByteArray()
            val start = listOf(Operation.get(startedKey), Operation.put(startedKey, "$firedAt on ${Utils.getHostname()}"))
            val take = Operation.txn(listOf(Condition.missing(holderKey)), start + writes())
            val isOwn = Condition.value(holderKey) equalTo holder
            val attempt = Txn.builder().`when`(isOwn).otherwise(Operation.txn(listOf(isTooEarly), listOf(), listOf(take))).build()
            var hasWarned = false
            var mayHaveWon: DEngineException? = null
            while (true) {
                try {
                    val response = client.txnUninterruptibly(attempt)
                    if (response.succeeded) return true
                    val early = response.results.single() as TxnResponse
                    return !early.succeeded && (early.results.single() as TxnResponse).also(::warn).succeeded
                } catch (failed: DEngineException) {
                    if (failed.outcome != Outcome.NOT_APPLIED) mayHaveWon = failed
                    val hasTime = ClockProvider.now() < config.lockAtLeastUntil && !Thread.currentThread().isInterrupted
                    if (!failed.kind.isOutage || !hasTime) throw mayHaveWon ?: failed
                    if (!hasWarned) log("delayed, because the claim is still waiting for the cluster: ${failed.message}")
                    hasWarned = true
                }
            }
        }

        private fun warn(taken: TxnResponse) {
            val unfinished = (taken.results.firstOrNull() as? GetResponse)?.value
            val warning = when {
                unfinished != null -> "the run of $unfinished was abandoned, or has outlasted lockAtMostFor"

                // Without lockAtLeastFor, the holder may be running this very time.
                !taken.succeeded && config.lockAtLeastFor > Duration.ZERO -> "skipped, because an earlier run is in progress"

                else -> return
            }
            log(warning)
        }

        private fun log(warning: String) {
            defaultLogger.log(System.Logger.Level.WARNING, "d-engine: ${config.name}: $warning")
        }

        override fun doUnlock() {
            try {
                client.txnUninterruptibly(ifHeld(listOf(Operation.delete(holderKey), Operation.delete(startedKey))))
            } catch (failed: DEngineException) {
                deleteInBackground(holderKey, startedKey)
                throw failed
            }
        }

        override fun doExtend(newConfiguration: LockConfiguration): Optional<SimpleLock> {
            if (ClockProvider.now() >= config.lockAtMostUntil) return Optional.empty()
            val extended = Claim(newConfiguration, holder)
            return Optional.ofNullable(extended.takeIf { client.txnUninterruptibly(ifHeld(it.writes())).succeeded })
        }

        /** Retries through an outage. If that fails too, the keys expire. */
        private fun deleteInBackground(vararg keys: String) {
            client.withTimeout(config.lockAtMostFor).async().txn(ifHeld(keys.map { Operation.delete(it) }))
        }

        private fun ifHeld(writes: List<Operation>): Txn =
            Txn.builder().`when`(Condition.value(holderKey) equalTo holder).then(*writes.toTypedArray()).build()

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
