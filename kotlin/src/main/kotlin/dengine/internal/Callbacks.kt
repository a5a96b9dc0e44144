package dengine.internal

import kotlinx.coroutines.CoroutineDispatcher
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.ExperimentalCoroutinesApi
import java.util.concurrent.ConcurrentLinkedQueue
import java.util.concurrent.atomic.AtomicBoolean
import java.util.concurrent.atomic.AtomicInteger
import java.util.concurrent.atomic.AtomicLong
import kotlin.coroutines.CoroutineContext
import kotlin.coroutines.EmptyCoroutineContext

/** The number of threads that a pool uses while its tasks make progress. It is also the default of [Dispatchers.IO]. */
private const val THREADS = 64

/** How often a pool whose tasks wait checks whether one has begun. */
private const val CHECK_MILLIS = 100L

/**
 * How long a pool with so many [threads] must be stalled to get another one. The time doubles with every 32 threads, so callbacks
 * that block for good take 200 threads in a minute, 400 in an hour, and fewer than 1000 in ten years.
 */
internal fun stallMillis(threads: Int): Long = CHECK_MILLIS shl ((threads - THREADS) / 32).coerceIn(0, 32)

/** Threads that do not count towards the limit of [Dispatchers.IO], which the application may have used up. */
@OptIn(ExperimentalCoroutinesApi::class)
private val threads: CoroutineDispatcher = Dispatchers.IO.limitedParallelism(Int.MAX_VALUE)

/**
 * Runs code of the application, which may block. With a fixed number of threads, callbacks that wait for a queued one would
 * deadlock. So a pool grows beyond [THREADS], but only while it is stalled, and ever more slowly: see [stallMillis].
 *
 * Unlike a `ThreadPoolExecutor`, it takes no lock: see [Queue].
 */
internal class Callbacks private constructor() : CoroutineDispatcher() {
    /** At most one for each coroutine or future. */
    private val tasks = ConcurrentLinkedQueue<Runnable>()
    private val begun = AtomicLong()
    private val workers = AtomicInteger()
    private val isWatched = AtomicBoolean()

    /** A lost update is harmless, because the next stall raises it again. */
    @Volatile
    private var workersMax = THREADS

    /** Guarded by [isWatched]. */
    private var stalledMillis = 0L

    override fun dispatch(context: CoroutineContext, block: Runnable): Unit = execute(block)

    fun execute(task: Runnable) {
        tasks.add(task)
        schedule()
    }

    private fun schedule() {
        if (tasks.isEmpty()) return
        val max = workersMax
        if (workers.getAndUpdate { if (it < max) it + 1 else it } < max) {
            threads.dispatch(EmptyCoroutineContext) { work() }
        } else {
            watch()
        }
    }

    private fun watch() {
        if (tasks.isNotEmpty() && !isWatched.getAndSet(true)) threads.dispatch(EmptyCoroutineContext) { growIfStalled() }
    }

    private fun work() {
        try {
            while (true) {
                val task = tasks.poll() ?: return
                begun.incrementAndGet()
                // An interrupt that one callback has left behind would cancel the requests of the next.
                Thread.interrupted()
                task.run()
            }
        } finally {
            // The other workers may be blocked for good, so this one's place stays available.
            workersMax = maxOf(THREADS, workers.getAndDecrement())
            schedule()
        }
    }

    private fun growIfStalled() {
        try {
            val before = begun.get()
            Thread.interrupted()
            Thread.sleep(CHECK_MILLIS)
            stalledMillis = if (begun.get() == before && tasks.isNotEmpty()) stalledMillis + CHECK_MILLIS else 0
            val blocked = workers.get()
            if (stalledMillis >= stallMillis(blocked)) grow(blocked)
        } finally {
            isWatched.set(false)
            schedule()
            // A new worker may block at its first task, too.
            watch()
        }
    }

    private fun grow(blocked: Int) {
        stalledMillis = 0
        workersMax = maxOf(THREADS, blocked + 1)
        if (blocked <= THREADS || blocked % THREADS != 0) return
        val text = "$blocked listeners or callbacks are blocked, and others wait for a thread: move long work to an executor"
        // The logger may block, too.
        threads.dispatch(EmptyCoroutineContext) { defaultLogger.log(System.Logger.Level.WARNING, text) }
    }

    /** The pools are separate, so that a backlog of events delays neither a response nor the news of a loss. */
    companion object {
        /** For the listeners of watches, caches, registrations and observers. */
        val events = Callbacks()

        /** Completes the futures of requests, and resumes callers that have no thread of their own. */
        val responses = Callbacks()

        /** For candidates, and the futures that report a loss. */
        val holds = Callbacks()
    }
}
