package dengine

import dengine.internal.Library
import dengine.internal.Reader
import dengine.internal.Writer
import dengine.internal.cleaner
import dengine.internal.generated.handle
import java.lang.ref.Reference
import kotlin.time.Duration

/** An open resource of the library. It ends when it is closed, or when it is garbage-collected and no longer needed. */
internal class Resource(val client: Client, val handle: Long) : AutoCloseable {
    private val detach = cleaner.register(this, Detach(client.queue.library, handle))

    @Volatile
    var closed = false

    suspend fun <T> ask(
        operation: Int,
        timeout: Duration?,
        read: Reader.() -> T,
        late: (T) -> Unit = {},
        request: Writer.(handle: Long) -> Unit = { handle(it) },
    ): T = client.ask(operation, timeout, { request(handle) }, read, late).also { Reference.reachabilityFence(this) }

    /** Ends it, without waiting for the servers. Closing it again does nothing. */
    override fun close() {
        closed = true
        client.queue.library.forget(handle)
        detach.clean()
    }

    private class Detach(private val library: Library, private val handle: Long) : Runnable {
        override fun run() = library.detach(handle)
    }
}
