package dengine

import dengine.internal.Reader
import dengine.internal.Request
import dengine.internal.generated.IncrementResponseMessage
import dengine.internal.generated.incrementRequest
import kotlin.time.Duration

/** The result of an increment. */
public data class IncrementResponse internal constructor(
    override val header: Header,
    /** The new value of the counter. */
    val value: Long,
) : Response

internal fun incrementing(key: ByteArray, delta: Long, min: Long?, max: Long?, ttl: Duration?): Request = {
    // 0 would stand for none.
    incrementRequest(key, delta, min, max, ttl?.inWholeMilliseconds?.coerceAtLeast(1) ?: 0)
}

internal fun Reader.increment(): IncrementResponse =
    IncrementResponseMessage(this).run { IncrementResponse(headerOf(header), value) }
