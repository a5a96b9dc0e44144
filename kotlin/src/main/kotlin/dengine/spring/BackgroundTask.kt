package dengine.spring

import dengine.internal.defaultLogger
import java.util.concurrent.CompletableFuture
import kotlin.concurrent.thread

/**
 * Runs the [task] of a bean on a thread, from the bean's start until its stop interrupts it. The beans keep the default phase of
 * a `SmartLifecycle`, which starts after Spring Boot's web server, and stops before that server drains.
 */
internal class BackgroundTask(private val description: String, private val task: () -> Unit) {
    @Volatile
    private var running: Thread? = null
    private var ended: CompletableFuture<Unit> = CompletableFuture.completedFuture(Unit)

    val isStarted: Boolean get() = running != null

    @Synchronized
    fun start() {
        if (isStarted) return
        val (previous, next) = ended to CompletableFuture<Unit>()
        ended = next
        running = thread(name = "d-engine-spring") {
            try {
                // Spring may restart a context after it has given up waiting for the previous run.
                previous.join()
                task()
            } catch (_: InterruptedException) {
                // The bean was stopped.
            } catch (error: Throwable) {
                defaultLogger.log(System.Logger.Level.ERROR, "$description has ended, and does not retry", error)
            } finally {
                next.complete(Unit)
            }
        }
    }

    /** Returns a future that completes when the task has ended. */
    @Synchronized
    fun stop(): CompletableFuture<Unit> {
        running?.interrupt()
        running = null
        return ended
    }
}
