package dengine.spring

import dengine.DEngineException
import dengine.ErrorKind
import dengine.internal.Proxyable
import dengine.internal.defaultLogger
import dengine.javaapi.DEngineClient
import dengine.javaapi.RegisterOptions
import dengine.javaapi.ServiceRegistration
import org.springframework.context.SmartLifecycle
import java.time.Duration
import java.util.concurrent.CountDownLatch
import java.util.concurrent.TimeUnit
import java.util.function.Supplier

/**
 * A bean that keeps [key] present while the web server accepts requests, as [DEngineClient.register] does. It registers in the
 * background, also if the cluster is down. It logs an error that needs an operator, such as a denied permission, and retries.
 *
 * @param value called after the web server has started, so it can read a random port
 * @param drainDelay how long the web server keeps accepting requests after the key was deleted, so that consumers can learn of
 *   the deletion first. Default: one second.
 */
@Proxyable
public class DEngineRegistration @JvmOverloads constructor(
    private val client: DEngineClient,
    private val key: String,
    private val value: Supplier<String>,
    private val options: RegisterOptions = RegisterOptions.builder().build(),
    private val drainDelay: Duration = Duration.ofSeconds(1),
) : SmartLifecycle {
    private val registrar = BackgroundTask("the registration of \"$key\"") {
        val registration = register() ?: return@BackgroundTask
        try {
            CountDownLatch(1).await()
        } finally {
            registration.close()
            TimeUnit.NANOSECONDS.sleep(drainDelay.toNanos())
        }
    }

    override fun start(): Unit = registrar.start()

    override fun stop() {
        registrar.stop().join()
    }

    override fun stop(callback: Runnable) {
        registrar.stop().thenRun(callback)
    }

    override fun isRunning(): Boolean = registrar.isStarted

    /** Returns `null` if the bean was stopped or the client was closed first. */
    private fun register(): ServiceRegistration? {
        while (true) {
            try {
                return client.register(key, value.get(), options)
            } catch (failed: DEngineException) {
                if (failed.kind == ErrorKind.CANCELLED || failed.kind == ErrorKind.CLOSED) return null
                if (failed.kind == ErrorKind.INVALID_ARGUMENT) throw failed
                defaultLogger.log(System.Logger.Level.WARNING, "cannot register \"$key\", and keeps trying: ${failed.message}")
            }
            Thread.sleep(RETRY_PAUSE.toMillis())
        }
    }
}

private val RETRY_PAUSE: Duration = Duration.ofSeconds(5)
