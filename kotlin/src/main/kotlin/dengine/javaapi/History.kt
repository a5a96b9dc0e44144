package dengine.javaapi

import dengine.Consistency
import dengine.History
import dengine.HistoryBegin
import dengine.HistoryRequest
import dengine.KeyChange
import dengine.Keys
import dengine.ReadOptions
import dengine.wait
import java.util.stream.Stream
import kotlin.streams.asStream

/**
 * The changes of keys, by descending revision and then by descending key: see [DEngineClient.history].
 *
 * Each iteration reads them anew, one page at a time, and has no change that was made after its first page was read. It blocks
 * while it waits for a page, and throws a [dengine.DEngineException] if that request fails.
 */
public class HistoryIterable internal constructor(private val history: History) : Iterable<KeyChange> {
    override fun iterator(): Iterator<KeyChange> = changes().iterator()

    /** Returns the changes as a stream, which reads pages as it is consumed. */
    public fun stream(): Stream<KeyChange> = changes().asStream()

    /**
     * Returns where the history begins, as of the last page that was read. If none was read yet, it sends a request. Ask after
     * the iteration, because the oldest changes may be dropped during it.
     */
    public fun begin(): HistoryBegin = wait { history.begin() }

    private fun changes(): Sequence<KeyChange> {
        fun read(cursor: String?) = wait { history.page(cursor) }
        return generateSequence({ read(null) }) { it.cursor?.let(::read) }.flatMap { it.changes }
    }
}

/** A whole history, from [DEngineAsyncClient.history]. */
public data class HistoryResponse internal constructor(
    /** The changes, by descending revision and then by descending key. */
    val changes: List<KeyChange>,
    /** Where the history begins. */
    val begin: HistoryBegin,
)

/** The options of a read of a history. */
public data class HistoryOptions private constructor(
    private val consistency: Consistency?,
    private val minRevision: Long,
    private val revision: Long,
    private val afterRevision: Long,
    private val limit: Long,
) {
    /** Builds immutable [HistoryOptions]. */
    public class Builder internal constructor() {
        private var consistency: Consistency? = null
        private var minRevision: Long = 0
        private var revision: Long = 0
        private var afterRevision: Long = 0
        private var limit: Long = 0

        /** How fresh the result must be. Default: the client's consistency, or else the server's. */
        public fun consistency(consistency: Consistency): Builder = apply { this.consistency = consistency }

        /** Reads only from a node that has applied this revision. */
        public fun minRevision(minRevision: Long): Builder = apply { this.minRevision = minRevision }

        /** Returns only the changes up to this revision, which may have been compacted. Default: 0, the current revision. */
        public fun revision(revision: Long): Builder = apply { this.revision = revision }

        /** Returns only the changes after this revision. Default: 0, all changes. */
        public fun afterRevision(afterRevision: Long): Builder = apply { this.afterRevision = afterRevision }

        /** The maximum number of changes, in [DEngineClient.historyPage] for each page. Default: 0, no limit. */
        public fun limit(limit: Long): Builder = apply { this.limit = limit }

        /** Returns the options. */
        public fun build(): HistoryOptions = HistoryOptions(consistency, minRevision, revision, afterRevision, limit)
    }

    @JvmSynthetic
    internal fun request(keys: Keys): HistoryRequest =
        HistoryRequest(keys, ReadOptions(consistency, minRevision, revision), afterRevision, limit)

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}
