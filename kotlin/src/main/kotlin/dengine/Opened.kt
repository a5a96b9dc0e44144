package dengine

import dengine.internal.Reader
import dengine.internal.generated.LastRunMessage
import dengine.internal.generated.OpenedMessage

/** A resource that the library has opened. */
internal class Opened(
    /** Its handle; 0: another client has won the scheduled time of a job. */
    val handle: Long = 0,
    val revision: Long = 0,
    val epoch: Long = 0,
    val lease: Long = 0,
    val ttlMillis: Long = 0,
    val kvs: List<KeyValue> = emptyList(),
    /** The key of the holder of a lock or a leadership, which [revision] has created. */
    val key: ByteArray = ByteArray(0),
    /** Of a claim of a scheduled time. */
    val lastRun: LastRunMessage? = null,
) {
    val token get() = FencingToken(epoch, revision)

    /** The condition that the lock or the leadership is still held. */
    val stillHeld get() = Condition.createRevision(key) equalTo revision
}

internal fun Reader.opened(): Opened = OpenedMessage(this).run {
    val last = lastRun?.let(::LastRunMessage)
    Opened(handle, revision, epoch, lease, ttlMs, kvs.keyValues(), key.toByteArray(), last)
}
