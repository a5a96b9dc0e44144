package dengine

import dengine.internal.Proxyable
import dengine.internal.Queue
import dengine.internal.generated.OperationField.NEXT_STATE
import dengine.internal.generated.OperationField.PROCLAIM
import dengine.internal.generated.OperationField.RELEASE
import dengine.internal.generated.OperationField.WAIT_REGISTERED
import dengine.internal.generated.StateChangeMessage
import dengine.internal.generated.nextState
import dengine.internal.generated.proclaim
import dengine.internal.patiently
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.flow
import kotlin.time.Duration

/**
 * Keeps a key present until this or its client is closed, whether or not the application still refers to it. The key comes back
 * after an outage, a pause of this process, a revoked lease or a deletion. See [Client.register].
 */
@Proxyable
public class Registration internal constructor(private val resource: Resource) : AutoCloseable {
    @get:JvmSynthetic
    internal val queue: Queue get() = resource.client.queue

    /** The state, as far as this process knows. Sends no request. */
    public val state: RegistrationState get() = RegistrationState.of(queue.library.registrationState(resource.handle))

    /** Why the [state] is [RegistrationState.SUPERSEDED] or [RegistrationState.FAILED]. It is `null` in the other states. */
    public val error: DEngineException? get() = queue.library.holdError(resource.handle)

    /** Emits the current state and then each new one, and ends after [RegistrationState.CLOSED]. A brief one may be skipped. */
    public val states: Flow<RegistrationState> = flow {
        var known = state
        emit(known)
        while (known != RegistrationState.CLOSED) {
            known = stateAfter(known)
            emit(known)
        }
    }

    /**
     * Replaces the value without a gap. It returns at once, also during an outage, and the write follows in the background: see
     * [awaitRegistered]. It fails if the value is too large, or with [ErrorKind.CLOSED].
     */
    public suspend fun update(value: String) {
        update(value.encodeToByteArray())
    }

    /** Like the other overload, with arbitrary bytes as the value. */
    public suspend fun update(value: ByteArray) {
        resource.ask(PROCLAIM, null, {}) { proclaim(it, value) }
    }

    /**
     * Waits until the key exists with the latest value, at most for [timeout] if that is set. It fails with the [error] while
     * there is one, or with [ErrorKind.CLOSED].
     */
    public suspend fun awaitRegistered(timeout: Duration? = null) {
        resource.ask(WAIT_REGISTERED, timeout, {})
    }

    /**
     * Like [close], but returns once the key is deleted. [timeout] is 5 seconds unless set. After an error or a cancellation, the
     * registration is closed all the same, and the deletion continues in the background.
     */
    public suspend fun deregister(timeout: Duration? = null) {
        try {
            if (!resource.closed) resource.ask(RELEASE, timeout, {})
        } catch (failed: DEngineException) {
            // Closing the client has ended the registration.
            if (failed.kind != ErrorKind.CLOSED) throw failed
        } finally {
            close()
        }
    }

    /** Ends the registration, and deletes the key in the background unless another client has written it since. */
    override fun close() {
        resource.close()
    }

    private suspend fun stateAfter(known: RegistrationState): RegistrationState = try {
        val change = patiently { resource.ask(NEXT_STATE, null, ::StateChangeMessage) { nextState(it, known.number) } }
        RegistrationState.of(change.state)
    } catch (failed: DEngineException) {
        if (failed.kind == ErrorKind.CLOSED) RegistrationState.CLOSED else throw failed
    }
}

/** The state of a [Registration]. Only [CLOSED] is final. */
public enum class RegistrationState(internal val number: Long) {
    /** The key exists, and belongs to this registration. */
    REGISTERED(1),

    /** The key may be missing, for example after an outage longer than its TTL. It comes back by itself. */
    PENDING(2),

    /** Another client has written the key. The registration writes it again only after it was deleted. */
    SUPERSEDED(3),

    /** An error needs an operator, such as a missing permission. The registration retries every few seconds. */
    FAILED(4),

    /** The registration or its client was closed. */
    CLOSED(5),

    ;

    internal companion object {
        fun of(number: Long): RegistrationState = entries.first { it.number == number }
    }
}
