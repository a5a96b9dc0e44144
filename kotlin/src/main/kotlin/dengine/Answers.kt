package dengine

import dengine.internal.Reader
import dengine.internal.generated.CompareAndSwapResponseMessage
import dengine.internal.generated.DeleteRangeResponseMessage
import dengine.internal.generated.FoundMessage
import dengine.internal.generated.GetResponseMessage
import dengine.internal.generated.KeyValueMessage
import dengine.internal.generated.PageMessage
import dengine.internal.generated.PutResponseMessage
import dengine.internal.generated.RangeResponseMessage
import dengine.internal.generated.ResponseHeaderMessage
import dengine.internal.generated.TxnResponseMessage
import dengine.internal.generated.TxnResultField
import dengine.internal.generated.ValuesMessage

/** The response header: the responding node and the revision of the store. */
public data class Header internal constructor(
    /** The cluster ID. */
    val clusterId: Long,
    /** The restore epoch: 0 at first, raised by each restore from a snapshot. */
    val epoch: Long,
    /** The revision of a write, or the revision that a read reflects. */
    val revision: Long,
    /** The responding node. */
    val nodeId: Int,
    /** The term of the node. */
    val term: Long,
) {
    internal companion object {
        /** The header of results within a transaction, whose own header applies to all of them. */
        val NONE = Header(0, 0, 0, 0, 0)
    }
}

/** A key and its value, as of one revision. */
public data class KeyValue internal constructor(
    /** The key. */
    val key: Bytes,
    /** The value; empty for a deletion that a watch has delivered. */
    val value: Bytes,
    /** The revision that created the key. */
    val createRevision: Long,
    /** The revision that last changed it. */
    val modRevision: Long,
    /** The number of changes since the key was created; 1 for a new key. */
    val version: Long,
    /** The lease that the key is attached to, or 0 if there is none. */
    val lease: Long,
)

/** The result of an operation, alone or within a transaction. Later versions may add cases. */
public sealed interface Response {
    /** Empty within a transaction, whose own header applies to all results. */
    public val header: Header

    /** The revision of the header. */
    public val revision: Long get() = header.revision
}

/** The result of a put. */
public data class PutResponse internal constructor(
    override val header: Header,
    /** The key with its previous value, if it existed and `returnPrevious` was set. */
    val previous: KeyValue?,
    /** The lease that the key is now attached to, including a lease created for `ttl`, or 0 if there is none. */
    val lease: Long,
) : Response

/** The result of a get. */
public data class GetResponse internal constructor(
    override val header: Header,
    /** `null` if the key does not exist. */
    val kv: KeyValue?,
) : Response {
    /** The value of the key, or `null` if it does not exist. */
    val value: Bytes? get() = kv?.value
}

/** The result of a get of several keys. */
public data class GetManyResponse internal constructor(
    /** The responding node, and the revision of the store. */
    val header: Header,
    /** The keys that exist, in the order of the request. Missing keys are omitted. */
    val kvs: List<KeyValue>,
    /** One value for each key of the request, in the same order, or `null` if the key does not exist. */
    val values: List<Bytes?>,
)

/** The result of a range read within a transaction. */
public data class RangeResponse internal constructor(
    override val header: Header,
    private val found: List<KeyValue>,
    /** Whether the range has further keys. */
    val more: Boolean,
) : Response {
    /**
     * All keys of the range, up to its limit.
     *
     * @throws DEngineException with [ErrorKind.INVALID_ARGUMENT] if they did not fit into the response. Its outcome is
     *   [Outcome.APPLIED], because the transaction has taken effect.
     */
    val kvs: List<KeyValue>
        get() {
            if (!more || found.isNotEmpty()) return found
            val text = "the range does not fit into the response of the transaction, whose other results are valid: " +
                "set a smaller limit, or read the range outside the transaction, at its revision"
            throw DEngineException(ErrorKind.INVALID_ARGUMENT, Outcome.APPLIED, text)
        }
}

/** One page of a range: see [Client.rangePage]. */
public data class RangePage internal constructor(
    /** The responding node, and the revision that all pages reflect. */
    val header: Header,
    /** The keys of this page. */
    val kvs: List<KeyValue>,
    /** Where the next page begins, as opaque text that is safe in a URL. It is `null` on the last page. */
    val cursor: String?,
)

/** The result of a deletion. */
public data class DeleteResponse internal constructor(
    override val header: Header,
    /** The number of deleted keys. */
    val deleted: Long,
    /** The deleted keys with their values, if `returnPrevious` was set. */
    val previous: List<KeyValue>,
) : Response

/** The result of a compare-and-swap, or of a put or a deletion with a [WriteCondition]. */
public sealed interface SwapResponse {
    /** The responding node, and the revision of the write or, on a mismatch, of the comparison. */
    public val header: Header

    /** The revision of the header. */
    public val revision: Long get() = header.revision

    /** Whether this is [Swapped]. */
    public val succeeded: Boolean get() = this is Swapped

    /** The key was as expected, and the write was applied. */
    public data class Swapped internal constructor(override val header: Header) : SwapResponse

    /** The key was not as expected, and was not changed. */
    public data class Different internal constructor(
        override val header: Header,
        /** The key with its current value, or `null` if it does not exist. */
        val current: KeyValue?,
    ) : SwapResponse
}

/** The result of a transaction. */
public data class TxnResponse internal constructor(
    override val header: Header,
    /** Whether all conditions held. */
    val succeeded: Boolean,
    /** One result for each applied operation, in order. */
    val results: List<Response>,
) : Response

internal fun Reader.header(): Header = ResponseHeaderMessage(this).run {
    Header(clusterId, epoch, revision, nodeId.toInt(), term)
}

internal fun headerOf(message: Reader?): Header = message?.header() ?: Header.NONE

internal fun Reader.keyValue(): KeyValue =
    KeyValueMessage(this).run { KeyValue(key, value, createRevision, modRevision, version, lease) }

internal fun List<Reader>.keyValues(): List<KeyValue> = map { it.keyValue() }

internal fun Reader.put(): PutResponse =
    PutResponseMessage(this).run { PutResponse(headerOf(header), previous?.keyValue(), lease) }

internal fun Reader.get(): GetResponse = GetResponseMessage(this).run { GetResponse(headerOf(header), kv?.keyValue()) }

internal fun Reader.values(): GetManyResponse = ValuesMessage(this).run {
    val found = entries.map { FoundMessage(it).kv?.keyValue() }
    GetManyResponse(headerOf(header), found.filterNotNull(), found.map { it?.value })
}

internal fun Reader.range(): RangeResponse =
    RangeResponseMessage(this).run { RangeResponse(headerOf(header), kvs.keyValues(), more) }

internal fun Reader.page(): RangePage =
    PageMessage(this).run { RangePage(headerOf(header), kvs.keyValues(), cursor.ifEmpty { null }) }

/** The replies for a key, an interval and a lease have the same fields: `deleted` of one key is 0 or 1. */
internal fun Reader.delete(): DeleteResponse =
    DeleteRangeResponseMessage(this).run { DeleteResponse(headerOf(header), deleted, previous.keyValues()) }

internal fun Reader.swap(): SwapResponse = CompareAndSwapResponseMessage(this).run {
    if (succeeded) SwapResponse.Swapped(headerOf(header)) else SwapResponse.Different(headerOf(header), current?.keyValue())
}

internal fun Reader.txn(): TxnResponse =
    TxnResponseMessage(this).run { TxnResponse(headerOf(header), succeeded, results.mapNotNull { it.result() }) }

private fun Reader.result(): Response? {
    if (!next()) return null
    return when (field) {
        TxnResultField.PUT -> message().put()
        TxnResultField.GET -> message().get()
        TxnResultField.RANGE -> message().range()
        TxnResultField.DELETE, TxnResultField.DELETE_RANGE -> message().delete()
        TxnResultField.INCREMENT -> message().increment()
        TxnResultField.TXN -> message().txn()
        else -> null
    }
}
