package dengine.internal

import dengine.DEngineException
import dengine.internal.generated.NoticeKindValue
import dengine.internal.generated.NoticedMessage
import dengine.internal.generated.OperationField
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.launch

/** For problems that must be visible even if the application has set no logger. */
internal val defaultLogger: System.Logger get() = System.getLogger("dengine")

/** Logs the notices of the client until it is closed. Without a [logger], it logs only those about registrations. */
internal fun Queue.logNotices(logger: System.Logger?) {
    CoroutineScope(Dispatchers.Default).launch {
        while (true) {
            val notice = try {
                patiently { call(OperationField.NEXT_NOTICE, ByteArray(0), null, {}, ::NoticedMessage) }
            } catch (_: DEngineException) {
                break
            }
            if (logger == null && NoticeKindValue.of(notice.kind) != NoticeKindValue.REGISTRATION) continue
            // A failing logger has no further effect.
            notice.entry()?.let { (level, text) -> runCatching { (logger ?: defaultLogger).log(level, text) } }
        }
    }
}

private fun NoticedMessage.entry(): Pair<System.Logger.Level, String>? = when (NoticeKindValue.of(kind)) {
    NoticeKindValue.LEADER -> System.Logger.Level.INFO to "the leader is node $node at $address, in term $term"
    NoticeKindValue.WATCH_RESUMED -> System.Logger.Level.INFO to "a watch resumed after an interruption; no event was lost"
    NoticeKindValue.LEASE_LOST -> System.Logger.Level.WARNING to "lease ${lease.toULong()} was lost: see its lossReason"
    NoticeKindValue.REGISTRATION -> System.Logger.Level.WARNING to text
    NoticeKindValue.OTHER, null -> null
}
