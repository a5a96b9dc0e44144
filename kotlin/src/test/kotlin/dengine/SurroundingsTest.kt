package dengine

import com.sun.jna.Native
import dengine.javaapi.DEngineClient
import dengine.testing.DEngineCluster
import dengine.testing.DEngineExtension
import java.io.File
import java.time.Duration
import java.util.concurrent.CompletableFuture
import java.util.concurrent.CountDownLatch
import java.util.concurrent.Executors
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.extension.ExtendWith
import org.junit.jupiter.api.io.TempDir

private const val CARRIERS = 4

/** The client works with the JDK, the libraries and the variables that an application brings. Each test starts a JVM. */
@ExtendWith(DEngineExtension::class)
class SurroundingsTest {
    @TempDir
    lateinit var directory: File

    @Test
    fun `virtual threads make requests, and busy ones hold up no loss`(cluster: DEngineCluster) {
        val carriers = "-Djdk.virtualThreadScheduler.parallelism=$CARRIERS"
        outputOf(javaCommand(carriers, OnVirtualThreads::class.java.name, cluster.endpoints.single()))
    }

    /** Maven copies that jar beside the classes. */
    @Test
    fun `large values work with JNA 5_8, which Quarkus selects`(cluster: DEngineCluster) {
        val classes = File(javaClass.protectionDomain.codeSource.location.toURI())
        val classPath = "${classes.resolveSibling("oldest/jna.jar")}${File.pathSeparator}$TEST_CLASS_PATH"
        outputOf(javaCommand(WithOldJna::class.java.name, cluster.endpoints.single(), classPath = classPath))
    }

    @Test
    fun `a test cluster ignores the variables of the application`() {
        val files = listOf("TLS_CA", "TLS_CERT", "TLS_KEY", "PASSWORD_FILE", "CONFIG", "_TLS__CERT_FILE", "_TLS__KEY_FILE")
        val others = mapOf("USER" to "app", "ENDPOINTS" to "no port", "ONLY_ENDPOINTS" to "perhaps")
        val variables = files.associateWith { "${directory.resolve("missing")}" } + others
        val unprefixed = mapOf("CONFIG_PATH" to "app.yaml", "ETCD_CLIENT_CERT_AUTH" to "true")
        outputOf(javaCommand(WithTestCluster::class.java.name), variables.mapKeys { "D_ENGINE_${it.key}" } + unprefixed)
    }
}

private fun patientClient(endpoint: String): DEngineClient =
    DEngineClient.builder().endpoints(endpoint).callTimeout(Duration.ofMinutes(1)).build()

internal object OnVirtualThreads {
    private val threads = Executors.newVirtualThreadPerTaskExecutor()

    @JvmStatic
    fun main(arguments: Array<String>): Unit = patientClient(arguments.single()).use { client ->
        readConcurrently(client)
        loseWhileAllCarriersAreBusy(client)
    }

    private fun readConcurrently(client: DEngineClient) {
        val cache = client.cache(Keys.key("key"))
        fun read() {
            cache.get("key")
            client.get("key")
        }
        val readers = List(200) { reader ->
            threads.submit { repeat(50) { if ((reader + it) % 10 == 0) synchronized(Any(), ::read) else read() } }
        }
        readers.forEach { it.get() }
    }

    private fun loseWhileAllCarriersAreBusy(client: DEngineClient) {
        val lease = CompletableFuture<Long>()
        val (busy, stopped) = CountDownLatch(CARRIERS) to CountDownLatch(1)
        threads.submit {
            client.lead("busy", "") { leadership ->
                lease.complete(leadership.lease)
                runCatching { Thread.sleep(Long.MAX_VALUE) }
                stopped.countDown()
            }
        }
        lease.join()
        repeat(CARRIERS) {
            threads.submit {
                busy.countDown()
                // A virtual thread keeps its carrier until it blocks.
                while (stopped.count > 0) Thread.onSpinWait()
            }
        }
        busy.await()
        client.revokeLease(lease.join())
        stopped.await()
    }
}

internal object WithOldJna {
    @JvmStatic
    fun main(arguments: Array<String>): Unit = patientClient(arguments.single()).use { client ->
        // `Native.VERSION` is a constant, which the compiler would inline.
        check(Native::class.java.`package`.implementationVersion.startsWith("5.8.")) { "another JNA was loaded" }
        client.withLock("kept") {
            // Together, they exceed every buffer that the client keeps.
            val value = "x".repeat(600_000)
            repeat(2) { client.put("large/$it", value) }
            check(client.get("large/0").value?.text == value)
            check(client.cache(Keys.prefix("large/")).range().map { it.value.text } == listOf(value, value))
        }
    }
}

internal object WithTestCluster {
    @JvmStatic
    fun main(arguments: Array<String>) {
        DEngineCluster().use { it.javaClient().put("key", "value") }
    }
}
