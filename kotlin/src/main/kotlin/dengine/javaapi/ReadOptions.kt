package dengine.javaapi

import dengine.Client
import dengine.Consistency
import dengine.GetManyResponse
import dengine.GetResponse
import dengine.Keys
import dengine.RangeRequest
import dengine.ReadOptions
import dengine.Watch
import java.time.Duration

/** The options of a get or a count. */
public data class GetOptions private constructor(
    private val consistency: Consistency?,
    private val minRevision: Long,
    private val revision: Long,
) {
    /** Builds immutable [GetOptions]. */
    public class Builder internal constructor() {
        private var consistency: Consistency? = null
        private var minRevision: Long = 0
        private var revision: Long = 0

        /** How fresh the result must be. Default: the client's consistency, or else the server's. */
        public fun consistency(consistency: Consistency): Builder = apply { this.consistency = consistency }

        /** Reads only from a node that has applied this revision. */
        public fun minRevision(minRevision: Long): Builder = apply { this.minRevision = minRevision }

        /** Reads as of this past revision. Default: 0, the current revision. */
        public fun revision(revision: Long): Builder = apply { this.revision = revision }

        /** Returns the options. */
        public fun build(): GetOptions = GetOptions(consistency, minRevision, revision)
    }

    @JvmSynthetic
    internal suspend fun get(client: Client, key: ByteArray, timeout: Duration?): GetResponse =
        client.get(key, consistency, minRevision, revision, timeout.kotlin)

    @JvmSynthetic
    internal suspend fun getMany(client: Client, keys: Array<ByteArray>, timeout: Duration?): GetManyResponse =
        client.getMany(keys = keys, consistency, minRevision, revision, timeout.kotlin)

    @JvmSynthetic
    internal suspend fun count(client: Client, keys: Keys, timeout: Duration?): Long =
        client.count(keys, consistency, minRevision, revision, timeout.kotlin)

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}

/** The options of a range read. */
public data class RangeOptions private constructor(
    private val consistency: Consistency?,
    private val minRevision: Long,
    private val revision: Long,
    private val limit: Long,
    private val descending: Boolean,
    private val keysOnly: Boolean,
    private val throughCompaction: Boolean,
) {
    /** Builds immutable [RangeOptions]. */
    public class Builder internal constructor() {
        private var consistency: Consistency? = null
        private var minRevision: Long = 0
        private var revision: Long = 0
        private var limit: Long = 0
        private var descending: Boolean = false
        private var keysOnly: Boolean = false
        private var throughCompaction: Boolean = false

        /** How fresh the result must be. Default: the client's consistency, or else the server's. */
        public fun consistency(consistency: Consistency): Builder = apply { this.consistency = consistency }

        /** Reads only from a node that has applied this revision. */
        public fun minRevision(minRevision: Long): Builder = apply { this.minRevision = minRevision }

        /** Reads as of this past revision. Default: 0, the current revision. */
        public fun revision(revision: Long): Builder = apply { this.revision = revision }

        /** The maximum number of keys, in [DEngineClient.rangePage] for each page. Default: 0, no limit. */
        public fun limit(limit: Long): Builder = apply { this.limit = limit }

        /** Whether to return the keys in descending order. Default: false. */
        public fun descending(descending: Boolean): Builder = apply { this.descending = descending }

        /** Whether to omit the values. Default: false. */
        public fun keysOnly(keysOnly: Boolean): Builder = apply { this.keysOnly = keysOnly }

        /** Whether to continue at the current revision if that of the first page is compacted, instead of failing. Default: false. */
        public fun throughCompaction(throughCompaction: Boolean): Builder = apply { this.throughCompaction = throughCompaction }

        /** Returns the options. */
        public fun build(): RangeOptions =
            RangeOptions(consistency, minRevision, revision, limit, descending, keysOnly, throughCompaction)
    }

    @JvmSynthetic
    internal fun request(keys: Keys): RangeRequest {
        val read = ReadOptions(consistency, minRevision, revision)
        return RangeRequest(keys, read, limit, descending, keysOnly, throughCompaction = throughCompaction)
    }

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}

/** The options of a cache. */
public data class CacheOptions private constructor(private val lazy: Boolean) {
    /** Builds immutable [CacheOptions]. */
    public class Builder internal constructor() {
        private var lazy: Boolean = false

        /** Whether to return at once, and load in the background: see [LocalCache.isLoaded]. Default: false. */
        public fun lazy(lazy: Boolean): Builder = apply { this.lazy = lazy }

        /** Returns the options. */
        public fun build(): CacheOptions = CacheOptions(lazy)
    }

    @JvmSynthetic
    internal suspend fun cache(client: Client, keys: Keys, timeout: Duration?): LocalCache =
        LocalCache(client.cache(keys, lazy, timeout.kotlin))

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}

/** The options of a watch. */
public data class WatchOptions private constructor(
    private val fromRevision: Long,
    private val previous: Boolean,
    private val puts: Boolean,
    private val deletes: Boolean,
    private val keysOnly: Boolean,
    private val progress: Boolean,
) {
    /** Builds immutable [WatchOptions]. */
    public class Builder internal constructor() {
        private var fromRevision: Long = 0
        private var previous: Boolean = false
        private var puts: Boolean = true
        private var deletes: Boolean = true
        private var keysOnly: Boolean = false
        private var progress: Boolean = false

        /** The first revision to deliver, past or future. After a read, pass its revision plus one. Default: the next one. */
        public fun fromRevision(fromRevision: Long): Builder = apply { this.fromRevision = fromRevision }

        /** Whether events have the previous value. Default: false. */
        public fun previous(previous: Boolean): Builder = apply { this.previous = previous }

        /** Whether to deliver puts. Default: true. */
        public fun puts(puts: Boolean): Builder = apply { this.puts = puts }

        /** Whether to deliver deletions. Default: true. */
        public fun deletes(deletes: Boolean): Builder = apply { this.deletes = deletes }

        /** Whether to omit the values. Default: false. */
        public fun keysOnly(keysOnly: Boolean): Builder = apply { this.keysOnly = keysOnly }

        /** Whether to periodically deliver an update without events when only other keys have changed. Default: false. */
        public fun progress(progress: Boolean): Builder = apply { this.progress = progress }

        /** Returns the options. */
        public fun build(): WatchOptions = WatchOptions(fromRevision, previous, puts, deletes, keysOnly, progress)
    }

    @JvmSynthetic
    internal suspend fun watch(client: Client, keys: Keys, timeout: Duration?): Watch =
        client.watch(keys, fromRevision, previous, puts, deletes, keysOnly, timeout.kotlin, progress)

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}
