package dengine

import dengine.internal.Queue
import dengine.internal.Reader
import dengine.internal.Writer
import dengine.internal.cleaner
import dengine.internal.generated.handle
import kotlin.time.Duration

/** An open resource of the library. It ends when it is closed or garbage-collected. */
internal class Resource(val client: Client, val handle: Long) : AutoCloseable {
    private val forget = cleaner.register(this, Forget(client.queue, handle))

    @Volatile
    var closed = false

    suspend fun <T> ask(
        operation: Int,
        timeout: Duration?,
        read: Reader.() -> T,
        late: (T) -> Unit = {},
        request: Writer.(handle: Long) -> Unit = { handle(it) },
    ): T = client.ask(operation, timeout, { request(handle) }, read, late)

    /** Ends it, without waiting for the servers. Closing it again does nothing. */
    override fun close() {
        closed = true
        forget.clean()
    }

    private class Forget(private val queue: Queue, private val handle: Long) : Runnable {
        override fun run() = queue.library.forget(handle)
    }
}
