package dengine.javaapi

import dengine.Client
import dengine.DEngineException
import dengine.Registration
import dengine.RegistrationState
import dengine.internal.Proxyable
import dengine.wait
import dengine.waitUninterruptibly
import java.time.Duration
import java.util.Optional
import java.util.concurrent.CompletableFuture

/**
 * Keeps a key present until this or its client is closed, whether or not the application still refers to it. The key comes back
 * after an outage, a pause of this process, a revoked lease or a deletion. See [DEngineClient.register]. It is thread-safe.
 */
@Proxyable
public class ServiceRegistration internal constructor(private val registration: Registration) : AutoCloseable {
    /** The state, as far as this process knows. Sends no request. */
    public val state: RegistrationState get() = registration.state

    /** Why the [state] is `SUPERSEDED` or `FAILED`. It is empty in the other states. */
    public val error: Optional<DEngineException> get() = Optional.ofNullable(registration.error)

    /**
     * Replaces the value without a gap. It returns at once, also during an outage, and the write follows in the background: see
     * [awaitRegistered]. It fails if the value is too large, or with `CLOSED`.
     */
    public fun update(value: String): Unit = update(value.encodeToByteArray())

    /** Like the other overload, with arbitrary bytes. */
    public fun update(value: ByteArray): Unit = waitUninterruptibly { registration.update(value) }

    /**
     * Waits until the key exists with the latest value, by default without a [timeout]. It fails with the [error] while there is
     * one, or with `CLOSED`.
     */
    @JvmOverloads
    public fun awaitRegistered(timeout: Duration? = null): Unit = wait { registration.awaitRegistered(timeout.kotlin) }

    /** Like [awaitRegistered], with a future. */
    public fun awaitRegisteredAsync(): CompletableFuture<Void?> = completion { registration.awaitRegistered() }

    /** Passes the current state to [listener], and then each new one. The subscription ends after `CLOSED`, without an error. */
    public fun addListener(listener: RegistrationListener): Subscription {
        val subscriptions = registration.queue.subscriptions
        return subscriptions.start(listener) {
            registration.states.collect { state -> subscriptions.call("the state $state") { listener.onState(state) } }
        }
    }

    /**
     * Ends the registration, and deletes the key unless another client has written it since. It waits for that, also on an
     * interrupted thread, for 5 seconds by default. After an error, the deletion continues in the background.
     */
    @JvmOverloads
    public fun deregister(timeout: Duration? = null): Unit = waitUninterruptibly { registration.deregister(timeout.kotlin) }

    /** Like [deregister], with a future. Cancelling the future does not stop the deletion. */
    public fun deregisterAsync(): CompletableFuture<Void?> = completion { registration.deregister() }

    /** Like [deregister], but an outage is no error. Closing it again does nothing. */
    override fun close() {
        try {
            deregister()
        } catch (failed: DEngineException) {
            if (!failed.kind.isOutage) throw failed
        }
    }
}

/** The options of [DEngineClient.register]. */
public data class RegisterOptions private constructor(private val ttl: Duration?) {
    /** Builds immutable [RegisterOptions]. */
    public class Builder internal constructor() {
        private var ttl: Duration? = null

        /** The time after which the key is deleted if this process dies. Default: 10 seconds. */
        public fun ttl(ttl: Duration): Builder = apply { this.ttl = ttl }

        /** Returns the options. */
        public fun build(): RegisterOptions = RegisterOptions(ttl)
    }

    @JvmSynthetic
    internal suspend fun register(client: Client, key: ByteArray, value: ByteArray, timeout: Duration?): ServiceRegistration =
        ServiceRegistration(client.register(key, value, ttl.kotlin, timeout.kotlin))

    /** Creates options. */
    public companion object {
        /** Returns a builder with the defaults. */
        @JvmStatic
        public fun builder(): Builder = Builder()
    }
}
