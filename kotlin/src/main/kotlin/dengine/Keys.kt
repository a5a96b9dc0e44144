package dengine

import dengine.internal.Writer
import dengine.internal.generated.keyRange

/**
 * A range of keys, in byte order: `Keys.prefix("services/")`.
 *
 * An empty prefix, start or end means no bound in a read. In a deletion, it fails with [ErrorKind.INVALID_ARGUMENT], because it
 * usually comes from a variable that is not set. To delete without a bound, use [all] or [from].
 */
public class Keys private constructor(
    /** The first key; empty: no bound. */
    private val start: ByteArray,
    /** The end, exclusive; empty: no bound. */
    private val end: ByteArray,
    /** Whether the application has asked for a range without an end. */
    private val isUnbounded: Boolean = false,
) {
    /** A human-readable form of the range. */
    override fun toString(): String = "[${start.decodeToString()}, ${end.decodeToString()})"

    override fun equals(other: Any?): Boolean =
        other is Keys && start.contentEquals(other.start) && end.contentEquals(other.end) && isUnbounded == other.isUnbounded

    override fun hashCode(): Int = 31 * start.contentHashCode() + end.contentHashCode()

    internal fun write(to: Writer) {
        to.keyRange(start, end)
    }

    /** The library rejects a deletion with an empty bound, and has another spelling for a range that is meant to have none. */
    internal fun writeForDeletion(to: Writer) {
        if (isUnbounded) to.keyRange(if (start.isEmpty()) FIRST_KEY else start, OPEN_END) else write(to)
    }

    /** Factory functions for ranges. */
    public companion object {
        /** Every key. */
        @JvmStatic
        public fun all(): Keys = Keys(ByteArray(0), ByteArray(0), isUnbounded = true)

        /** One key. */
        @JvmStatic
        public fun key(key: String): Keys = key(key.encodeToByteArray())

        /** One key. */
        @JvmStatic
        public fun key(key: ByteArray): Keys = Keys(key.copyOf(), key + 0)

        /** The keys that begin with [prefix]. */
        @JvmStatic
        public fun prefix(prefix: String): Keys = prefix(prefix.encodeToByteArray())

        /** The keys that begin with [prefix]. */
        @JvmStatic
        public fun prefix(prefix: ByteArray): Keys {
            // The end is the prefix up to its last byte below 0xff, which is incremented. Without such a byte there is
            // no end.
            val last = prefix.indexOfLast { it != 0xff.toByte() }
            val end = prefix.copyOf(last + 1)
            if (last >= 0) end[last]++
            return Keys(prefix.copyOf(), end, isUnbounded = prefix.isNotEmpty() && end.isEmpty())
        }

        /** The keys from [start] (inclusive), with no upper bound. */
        @JvmStatic
        public fun from(start: String): Keys = from(start.encodeToByteArray())

        /** The keys from [start] (inclusive), with no upper bound. */
        @JvmStatic
        public fun from(start: ByteArray): Keys = Keys(start.copyOf(), ByteArray(0), isUnbounded = start.isNotEmpty())

        /** The keys from [start] (inclusive) to [end] (exclusive). */
        @JvmStatic
        public fun between(start: String, end: String): Keys = between(start.encodeToByteArray(), end.encodeToByteArray())

        /** The keys from [start] (inclusive) to [end] (exclusive). */
        @JvmStatic
        public fun between(start: ByteArray, end: ByteArray): Keys = Keys(start.copyOf(), end.copyOf())
    }
}

private val FIRST_KEY = ByteArray(1)
private val OPEN_END = "\u0000open".encodeToByteArray()
