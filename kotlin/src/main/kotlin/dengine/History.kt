package dengine

import dengine.internal.Reader
import dengine.internal.Request
import dengine.internal.generated.HistoryBeginMessage
import dengine.internal.generated.HistoryPageMessage
import dengine.internal.generated.KeyChangeMessage
import dengine.internal.generated.OperationField.HISTORY_PAGE
import dengine.internal.generated.readHistory
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.FlowCollector
import kotlinx.coroutines.flow.flow
import java.time.Instant
import kotlin.time.Duration

/**
 * The changes of keys, by descending revision and then by descending key: see [Client.history].
 *
 * Each collection reads them anew, one page at a time, and has no change that was made after its first page was read.
 */
public class History internal constructor(
    private val client: Client,
    private val request: HistoryRequest,
    private val timeout: Duration?,
) : Flow<KeyChange> {
    @Volatile
    private var lastBegin: HistoryBegin? = null

    /** The builder adds the checks for cancellation and for the collector's context. */
    private val changes: Flow<KeyChange> = flow {
        var cursor: String? = null
        do {
            val page = page(cursor)
            page.changes.forEach { emit(it) }
            cursor = page.cursor
        } while (cursor != null)
    }

    override suspend fun collect(collector: FlowCollector<KeyChange>): Unit = changes.collect(collector)

    /**
     * Returns where the history begins, as of the last page that was read. If none was read yet, it sends a request. Ask after
     * the collection, because the oldest changes may be dropped during it.
     */
    public suspend fun begin(): HistoryBegin = lastBegin ?: request.copy(limit = 1).page(client, null, timeout).begin

    internal suspend fun page(cursor: String?): HistoryPage =
        request.page(client, cursor, timeout, limitPerPage = false).also { lastBegin = it.begin }
}

/** One put or deletion in the history of a key. Only a change that a history rule has kept has a time and an author. */
public data class KeyChange internal constructor(
    /** The key. */
    val key: Bytes,
    /** The revision of the change, shared by all changes of a transaction. */
    val revision: Long,
    /** The version that a put wrote, or `null` for a deletion. It has a lease if it had a lease or a TTL. */
    val kv: KeyValue?,
    /** The version before the change, or `null` if the key did not exist. */
    val previous: KeyValue?,
    /** The leader's wall clock, or `null` if no rule kept the change. It never decreases from one revision to the next. */
    val time: Instant?,
    /** The user, or else the name in the client's certificate. It is `null` if there was neither, as for an expiry. */
    val author: String?,
    /** Whether a rule has kept the change, and it is a deletion by the expiry of a lease or a TTL. */
    val isExpired: Boolean,
) {
    /** The value that a put wrote, or `null` for a deletion. */
    val value: Bytes? get() = kv?.value
}

/** Where the history of some keys begins. Older changes may be missing. */
public data class HistoryBegin internal constructor(
    /** No change after this revision is missing. It is 0 if none is missing at all. */
    val revision: Long,
    /** No change after this time is missing. It is `null` unless history rules cover all of the keys. */
    val time: Instant?,
)

/** One page of a history: see [Client.historyPage]. Only the last page can be empty. */
public data class HistoryPage internal constructor(
    /** The responding node, and the revision up to which all pages are read. */
    val header: Header,
    /** The changes of this page, newest first. The changes of one revision may span pages. */
    val changes: List<KeyChange>,
    /** Where the history begins. The oldest changes may be dropped between pages, so the last page's holds for all of them. */
    val begin: HistoryBegin,
    /** Where the next page begins, as opaque text that is safe in a URL. It is `null` on the last page. */
    val cursor: String?,
)

internal data class HistoryRequest(val keys: Keys, val read: ReadOptions, val afterRevision: Long, val limit: Long) {
    init {
        require(limit >= 0) { "the limit is $limit changes: it must be 0, for no limit, or more" }
        // The protocol would take it for a huge revision, after which there are no changes.
        require(afterRevision >= 0) { "afterRevision is $afterRevision: it must be 0, for all changes, or more" }
    }

    /** Reads the page at [cursor]. Without [limitPerPage], the [limit] applies to all pages together. */
    suspend fun page(client: Client, cursor: String?, timeout: Duration?, limitPerPage: Boolean = true): HistoryPage {
        val position = cursor.orEmpty().encodeToByteArray()
        val request: Request = { readHistory(keys::write, read::write, afterRevision, limit, position, limitPerPage) }
        return client.ask(HISTORY_PAGE, timeout, request, Reader::historyPage)
    }
}

private fun Reader.historyPage(): HistoryPage = HistoryPageMessage(this).run {
    HistoryPage(headerOf(header), changes.map(Reader::keyChange), checkNotNull(begin).historyBegin(), cursor.ifEmpty { null })
}

private fun Reader.historyBegin(): HistoryBegin = HistoryBeginMessage(this).run { HistoryBegin(revision, timeOf(timeUnixMs)) }

private fun Reader.keyChange(): KeyChange = KeyChangeMessage(this).run {
    KeyChange(key, revision, kv?.keyValue(), previous?.keyValue(), timeOf(timeUnixMs), author.ifEmpty { null }, expired)
}

private fun timeOf(unixMs: Long): Instant? = unixMs.takeIf { it != 0L }?.let(Instant::ofEpochMilli)
