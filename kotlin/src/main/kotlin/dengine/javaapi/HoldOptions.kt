package dengine.javaapi

import dengine.Client
import dengine.DEngineException
import dengine.ErrorKind
import dengine.Outcome
import java.time.Duration

/** The options of a lock or a semaphore. */
public data class LockOptions private constructor(
    private val ttl: Duration?,
    @get:JvmSynthetic internal val permits: Int,
    private val label: String,
) {
    /** Builds immutable [LockOptions]. */
    public class Builder internal constructor() {
        private var ttl: Duration? = null
        private var permits: Int = 1
        private var label: String = ""

        /** The time after which the lock is freed if this process dies. Default: 10 seconds. */
        public fun ttl(ttl: Duration): Builder = apply { this.ttl = ttl }

        /** The maximum number of holders (1 to 1000), on which all holders must agree. Default: 1. More make a semaphore. */
        public fun permits(permits: Int): Builder = apply { this.permits = permits }

        /** Text of up to 256 bytes that other clients see beside the holder's host and process ID. */
        public fun label(label: String): Builder = apply { this.label = label }

        /** Returns the options. */
        public fun build(): LockOptions = LockOptions(ttl, permits, label)
    }

    @JvmSynthetic
    internal fun ofSemaphore(name: String, permits: Int): LockOptions {
        if (this.permits == 1 || this.permits == permits) return copy(permits = permits)
        val text = "the semaphore \"$name\" has $permits permits, but its options have ${this.permits}: remove them there"
        throw DEngineException(ErrorKind.INVALID_ARGUMENT, Outcome.NOT_APPLIED, text)
    }

    @JvmSynthetic
    internal suspend fun lock(client: Client, name: String, timeout: Duration?): HeldLock =
        HeldLock(client.lock(name, ttl.kotlin, timeout.kotlin, permits, label))

    @JvmSynthetic
    internal suspend fun lockNow(client: Client, name: String, timeout: Duration?): HeldLock =
        HeldLock(client.lockNow(name, ttl.kotlin, timeout.kotlin, permits, label))

    @JvmSynthetic
    internal suspend fun tryLock(client: Client, name: String, waitTime: Duration, timeout: Duration?): HeldLock? {
        val waits = waitTime > Duration.ZERO
        return try {
            if (waits) lock(client, name, waitTime) else lockNow(client, name, timeout)
        } catch (error: DEngineException) {
            if (error.kind == ErrorKind.LOCKED || (waits && error.kind.isOutage)) null else throw error
        }
    }

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}

/** The options of a candidate in an election. */
public data class CampaignOptions private constructor(@get:JvmSynthetic internal val ttl: Duration?) {
    /** Builds immutable [CampaignOptions]. */
    public class Builder internal constructor() {
        private var ttl: Duration? = null

        /** The time after which the next candidate is elected if this process dies. Default: 10 seconds. */
        public fun ttl(ttl: Duration): Builder = apply { this.ttl = ttl }

        /** Returns the options. */
        public fun build(): CampaignOptions = CampaignOptions(ttl)
    }

    @JvmSynthetic
    internal suspend fun campaign(client: Client, election: String, value: ByteArray, timeout: Duration?): HeldLeadership =
        HeldLeadership(client.election(election).campaign(value, ttl.kotlin, timeout.kotlin))

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}
