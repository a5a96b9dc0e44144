package dengine.internal

import dengine.internal.generated.NativeLog
import dengine.internal.generated.NoticedMessage
import java.lang.System.Logger.Level
import kotlin.concurrent.thread

/** For problems that must be visible even if the application has set no logger. */
internal val defaultLogger: System.Logger get() = System.getLogger("dengine")

private const val FLUSH_MILLIS = 1000L

/** Passes the library's records to a logger, on a thread of its own, so that a slow logger delays no response. */
internal class Log(private val records: NativeLog, private val logger: System.Logger?) {
    private val writer = thread(isDaemon = true, name = "d-engine-log") {
        records.use { while (true) write(it.nextRecord() ?: break) }
    }

    /** Waits for the last records of a closed client, as the process may exit next. A logger may hang, or be the caller. */
    fun flush() {
        try {
            writer.join(FLUSH_MILLIS)
        } catch (_: InterruptedException) {
            Thread.currentThread().interrupt()
        }
    }

    /** Logs an exception of the application's code, with its stack trace, on the caller's thread. */
    fun warn(text: String, error: Throwable) {
        runCatching { (logger ?: defaultLogger).log(Level.WARNING, text, error) }
    }

    private fun write(encoded: ByteArray) {
        // A failing logger has no further effect.
        runCatching {
            val record = NoticedMessage(Reader(encoded))
            // By default, the JDK prints INFO.
            val info = if (logger == null) Level.DEBUG else Level.INFO
            (logger ?: defaultLogger).log(if (record.warning) Level.WARNING else info, record.text)
        }
    }
}
