package dengine

import dengine.internal.Reader
import dengine.internal.generated.ErrorDetailMessage
import dengine.internal.generated.OperationErrorMessage
import dengine.internal.generated.OutcomeValue
import kotlinx.coroutines.CancellationException
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds

/** Whether a failed request took effect. */
public enum class Outcome {
    /** The request was not applied and never will be. Failed reads always have this outcome. */
    NOT_APPLIED,

    /** The request took effect; only the response failed. */
    APPLIED,

    /** The request may have been applied, or may still be applied later. Read the key before writing it again. */
    UNKNOWN,
}

/** The error of a request. The message names its cause, outcome and remedy; it is meant for humans, and may change. */
public class DEngineException internal constructor(
    /** The kind of the error, for callers to act on. Later versions may add kinds. */
    public val kind: ErrorKind,
    /** Whether a write was applied. */
    public val outcome: Outcome,
    message: String,
    /**
     * With [ErrorKind.COMPACTED], the oldest available revision; with [ErrorKind.BEHIND] and [ErrorKind.FUTURE_REVISION], the one
     * that the node had applied; otherwise 0.
     */
    public val revision: Long = 0,
    /**
     * Whether the request was denied because the user's roles, or the client's certificate, lack a permission. The
     * [kind] is then [ErrorKind.FAILED_PRECONDITION]. Missing or invalid credentials are [ErrorKind.UNAUTHENTICATED].
     */
    public val isPermissionDenied: Boolean = false,
) : RuntimeException(message) {
    /** The error's number in the error reference. With [ErrorKind.UNRECOGNIZED], it is the number that the server sent. */
    public var code: Int = kind.number
        internal set

    /** What tells this error apart from others of its [kind], such as a full quota from a full disk. Most errors have none. */
    public var errorCause: ErrorCause? = null
        internal set

    /**
     * Whether repeating the request may succeed later, and cannot take effect twice. The client has already retried for as long
     * as the request's timeout allowed.
     */
    public var isRetryable: Boolean = kind == ErrorKind.QUEUE_FULL
        internal set

    /** The minimum delay before a retry in milliseconds, or 0 if the server suggests none. */
    public var retryAfterMillis: Long = 0
        internal set

    /** The minimum delay before a retry, or `null` if the server suggests none. */
    public val retryAfter: Duration? get() = retryAfterMillis.takeIf { it > 0 }?.milliseconds

    internal constructor(code: Int, outcome: Outcome, message: String) : this(ErrorKind.of(code), outcome, message) {
        this.code = code
    }
}

/**
 * The outcome of the cancelled request, if it was a request of a client, for code that catches the exception and rethrows it.
 * With `withTimeout`, this works inside and outside of it. An exception of the application's own type is passed on unchanged, and
 * has no outcome.
 */
public val CancellationException.outcome: Outcome?
    get() {
        val causes = generateSequence<Throwable>(this) { it.cause }.take(8)
        return causes.flatMap { sequenceOf(it) + it.suppressed }.filterIsInstance<DEngineException>().firstOrNull()?.outcome
    }

internal fun Reader.error(): DEngineException {
    val error = OperationErrorMessage(this)
    val detail = error.detail?.let(::ErrorDetailMessage)
    val outcome = when (OutcomeValue.of(detail?.outcome ?: 0)) {
        OutcomeValue.NOT_APPLIED -> Outcome.NOT_APPLIED
        OutcomeValue.APPLIED -> Outcome.APPLIED
        OutcomeValue.UNKNOWN, null -> Outcome.UNKNOWN
    }
    val code = (detail?.code ?: 0L).toInt()
    return DEngineException(ErrorKind.of(code), outcome, error.message, detail?.revision ?: 0, detail?.permissionDenied == true)
        .also {
            it.code = code
            it.errorCause = ErrorCause.entries.find { cause -> cause.number.toLong() == detail?.errorCause }
            it.isRetryable = detail?.retrySafe == true
            it.retryAfterMillis = detail?.backoffMs ?: 0
        }
}
