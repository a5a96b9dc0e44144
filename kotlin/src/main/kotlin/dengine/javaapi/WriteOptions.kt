package dengine.javaapi

import dengine.Client
import dengine.DEngineException
import dengine.DeleteResponse
import dengine.ErrorKind
import dengine.IncrementResponse
import dengine.Keys
import dengine.Operation
import dengine.Outcome
import dengine.PutResponse
import dengine.SwapResponse
import dengine.WriteCondition
import java.time.Duration

/** The options of a put. */
public data class PutOptions private constructor(
    private val lease: Long,
    private val ttl: Duration?,
    private val returnPrevious: Boolean,
) {
    /** Builds immutable [PutOptions]. */
    public class Builder internal constructor() {
        private var lease: Long = 0
        private var ttl: Duration? = null
        private var returnPrevious: Boolean = false

        /** Attaches the key to the lease with this ID. The key is deleted when the lease ends. */
        public fun lease(lease: Long): Builder = apply { this.lease = lease }

        /** Deletes the key after this time (100 ms to one year), unless it is overwritten first. It excludes a lease. */
        public fun ttl(ttl: Duration): Builder = apply { this.ttl = ttl }

        /** Whether the response has the previous value. This needs read permission, too. Default: false. */
        public fun returnPrevious(returnPrevious: Boolean): Builder = apply { this.returnPrevious = returnPrevious }

        /** Returns the options. */
        public fun build(): PutOptions = PutOptions(lease, ttl, returnPrevious)
    }

    @JvmSynthetic
    internal suspend fun put(client: Client, key: ByteArray, value: ByteArray, timeout: Duration?): PutResponse =
        client.put(key, value, lease, ttl.kotlin, returnPrevious, timeout.kotlin)

    @JvmSynthetic
    internal suspend fun put(
        client: Client,
        key: ByteArray,
        value: ByteArray,
        condition: WriteCondition,
        timeout: Duration?,
    ): SwapResponse {
        if (returnPrevious) {
            val text = "a put with a condition cannot return the previous value: remove returnPrevious, or use a transaction"
            throw DEngineException(ErrorKind.INVALID_ARGUMENT, Outcome.NOT_APPLIED, text)
        }
        return client.put(key, value, condition, lease, ttl.kotlin, timeout.kotlin)
    }

    @JvmSynthetic
    internal fun operation(key: ByteArray, value: ByteArray): Operation =
        Operation.put(key, value, lease, ttl.kotlin, returnPrevious)

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}

/** The options of a deletion. */
public data class DeleteOptions private constructor(private val returnPrevious: Boolean) {
    /** Builds immutable [DeleteOptions]. */
    public class Builder internal constructor() {
        private var returnPrevious: Boolean = false

        /** Whether the response has the previous value. This needs read permission, too. Default: false. */
        public fun returnPrevious(returnPrevious: Boolean): Builder = apply { this.returnPrevious = returnPrevious }

        /** Returns the options. */
        public fun build(): DeleteOptions = DeleteOptions(returnPrevious)
    }

    @JvmSynthetic
    internal suspend fun delete(client: Client, key: ByteArray, timeout: Duration?): DeleteResponse =
        client.delete(key, returnPrevious, timeout.kotlin)

    @JvmSynthetic
    internal suspend fun delete(client: Client, keys: Keys, timeout: Duration?): DeleteResponse =
        client.deleteRange(keys, returnPrevious, timeout.kotlin)

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}

/** The options of an increment. */
public data class IncrementOptions private constructor(
    private val min: Long?,
    private val max: Long?,
    private val ttl: Duration?,
) {
    /** Builds immutable [IncrementOptions]. */
    public class Builder internal constructor() {
        private var min: Long? = null
        private var max: Long? = null
        private var ttl: Duration? = null

        /** The lowest new value that is allowed. */
        public fun min(min: Long): Builder = apply { this.min = min }

        /** The highest new value that is allowed. */
        public fun max(max: Long): Builder = apply { this.max = max }

        /** The TTL of the key (100 ms to one year) if this increment creates it. Later increments do not extend it. */
        public fun ttl(ttl: Duration): Builder = apply { this.ttl = ttl }

        /** Returns the options. */
        public fun build(): IncrementOptions = IncrementOptions(min, max, ttl)
    }

    @JvmSynthetic
    internal suspend fun increment(client: Client, key: ByteArray, delta: Long, timeout: Duration?): IncrementResponse =
        client.increment(key, delta, min, max, ttl.kotlin, timeout.kotlin)

    @JvmSynthetic
    internal fun operation(key: ByteArray, delta: Long): Operation = Operation.increment(key, delta, min, max, ttl.kotlin)

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}
