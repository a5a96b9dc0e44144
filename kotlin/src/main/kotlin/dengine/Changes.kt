package dengine

import dengine.internal.Request
import dengine.internal.generated.OperationField.BEGIN_UPDATE
import dengine.internal.generated.OperationField.COMMIT_UPDATE
import dengine.internal.generated.UpdatedMessage
import dengine.internal.generated.beginUpdate
import dengine.internal.generated.commitUpdate
import dengine.internal.generated.writeIf
import kotlin.time.Duration
import dengine.internal.generated.UpdateActionValue as Action

// Writes that depend on the current state of their key.

/** The condition of a put or a deletion: `client.put(key, value, WriteCondition.ifRevision(etag))`. */
public data class WriteCondition private constructor(private val revision: Long?) {
    /** A [value] of null deletes the key. */
    internal fun request(key: ByteArray, value: ByteArray?, lease: Long = 0, ttl: Duration? = null): Request = {
        writeIf(key, revision, ifAbsent = revision == null, ifValue = null, value, lease, ttl.asTtlMillis)
    }

    /** Creates conditions. */
    public companion object {
        /** Holds if [KeyValue.modRevision] is [revision]. With 0, it holds if the key does not exist. */
        @JvmStatic
        public fun ifRevision(revision: Long): WriteCondition = WriteCondition(revision)

        /** Holds if the key does not exist. A deletion rejects it. */
        @JvmStatic
        public fun ifAbsent(): WriteCondition = WriteCondition(null)
    }
}

/** What the function of [Client.update] does with its key. */
public data class Change private constructor(private val action: Action, private val value: Bytes) {
    internal fun request(handle: Long): Request = { commitUpdate(handle, action.number, value.toByteArray()) }

    /** Creates changes. */
    public companion object {
        /** Writes [value]. */
        @JvmStatic
        public fun put(value: String): Change = Change(Action.PUT, Bytes(value.encodeToByteArray()))

        /** Writes [value]. */
        @JvmStatic
        public fun put(value: ByteArray): Change = Change(Action.PUT, Bytes(value.copyOf()))

        /** Deletes the key, if it exists. */
        @JvmStatic
        public fun delete(): Change = Change(Action.DELETE, Bytes.EMPTY)

        /** Leaves the key as it is. */
        @JvmStatic
        public fun keep(): Change = Change(Action.KEEP, Bytes.EMPTY)
    }
}

/** The result of [Client.update]. */
public data class UpdateResponse internal constructor(
    /** The responding node, and the revision of the write, or else of the read. */
    val header: Header,
    /** Whether the key was written or deleted. */
    val changed: Boolean,
    /** The key after the update, or `null` if it does not exist. */
    val kv: KeyValue?,
) {
    /** The revision of the header. */
    val revision: Long get() = header.revision
}

/** Calls [function] as often as the library asks. Closing the handle passes the key's turn to the client's next update. */
internal suspend fun Client.runUpdate(
    key: ByteArray,
    ttl: Duration?,
    timeout: Duration?,
    function: suspend (KeyValue?) -> Change,
): UpdateResponse {
    val (update, opened) = open(BEGIN_UPDATE, timeout, { beginUpdate(key, ttl.asTtlMillis) }, ::Pair)
    return update.use {
        var current = opened.kvs.firstOrNull()
        var attempt: UpdatedMessage
        do {
            attempt = ask(COMMIT_UPDATE, null, function(current).request(update.handle), ::UpdatedMessage)
            current = attempt.kv?.keyValue()
        } while (attempt.again)
        UpdateResponse(headerOf(attempt.header), attempt.changed, current)
    }
}
