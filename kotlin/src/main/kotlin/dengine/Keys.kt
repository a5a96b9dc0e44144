package dengine

import dengine.internal.Writer
import dengine.internal.generated.keyRange

/** A range of keys, in byte order: `Keys.prefix("services/")`. */
public class Keys private constructor(
    /** The first key; empty: no bound. */
    internal val start: ByteArray,
    /** The end, exclusive; empty: no bound. */
    internal val end: ByteArray,
) {
    /** A human-readable form of the range. */
    override fun toString(): String = "[${start.decodeToString()}, ${end.decodeToString()})"

    override fun equals(other: Any?): Boolean = other is Keys && start.contentEquals(other.start) && end.contentEquals(other.end)

    override fun hashCode(): Int = 31 * start.contentHashCode() + end.contentHashCode()

    internal fun write(to: Writer) {
        to.keyRange(start, end)
    }

    /** Factory functions for ranges. */
    public companion object {
        /** Every key. */
        @JvmStatic
        public fun all(): Keys = Keys(ByteArray(0), ByteArray(0))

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
            return Keys(prefix.copyOf(), end)
        }

        /** The keys from [start] (inclusive), with no upper bound. */
        @JvmStatic
        public fun from(start: String): Keys = from(start.encodeToByteArray())

        /** The keys from [start] (inclusive), with no upper bound. */
        @JvmStatic
        public fun from(start: ByteArray): Keys = Keys(start.copyOf(), ByteArray(0))

        /** The keys from [start] (inclusive) to [end] (exclusive). An empty [end] means no upper bound. */
        @JvmStatic
        public fun between(start: String, end: String): Keys = between(start.encodeToByteArray(), end.encodeToByteArray())

        /** The keys from [start] (inclusive) to [end] (exclusive). An empty [end] means no upper bound. */
        @JvmStatic
        public fun between(start: ByteArray, end: ByteArray): Keys = Keys(start.copyOf(), end.copyOf())
    }
}
