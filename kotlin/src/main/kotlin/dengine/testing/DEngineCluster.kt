package dengine.testing

import dengine.Client
import dengine.ClientOptions
import dengine.Consistency
import dengine.javaapi.DEngineClient
import kotlinx.coroutines.runBlocking
import java.net.InetAddress
import java.net.ServerSocket
import java.nio.file.Files
import java.nio.file.Path
import java.util.concurrent.ConcurrentLinkedQueue
import kotlin.io.path.ExperimentalPathApi
import kotlin.io.path.deleteRecursively
import kotlin.io.path.exists
import kotlin.io.path.readText
import kotlin.time.Duration.Companion.minutes

/** Time that a cluster may take until it serves; generous, for busy machines. */
private val PATIENCE = 1.minutes

/** Kills the node when its standard input ends, which also happens if the test process is killed. */
private const val WITH_US = "\"$0\" \"$@\" </dev/null & read _; kill -9 $!; wait"

/**
 * A local cluster on free ports, for tests. It is ready once this returns, and [close] removes it with its data.
 *
 * It needs the `d-engine` binary, and looks for it at `D_ENGINE_PROGRAM`, in the jar `d-engine-server` on the class path, and
 * on the `PATH`, in this order. Its nodes and clients ignore all other `D_ENGINE_*` variables. [DEngineExtension] runs a cluster
 * for JUnit.
 */
public class DEngineCluster @JvmOverloads constructor(nodes: Int = 1) : AutoCloseable {
    private val directory: Path = Files.createTempDirectory("d-engine-testing-")
    private val binary: String by lazy { serverBinary(directory) }
    private val clients = ConcurrentLinkedQueue<AutoCloseable>()
    private val processes = arrayOfNulls<Process>(nodes)

    /** Referenced only so that its standard input stays open. */
    private var janitor: Process? = null

    /** The addresses of its nodes. */
    public val endpoints: List<String> = freeAddresses(nodes)

    init {
        try {
            repeat(nodes, ::restart)
            Client(options()).use { client ->
                runBlocking { client.get("dengine.testing", Consistency.LINEARIZABLE) }
            }
        } catch (failed: Exception) {
            val said = List(nodes) { "log of node $it:\n${log(it)}" }.joinToString("\n")
            close()
            throw IllegalStateException("the cluster is not ready: ${failed.message}\n$said", failed)
        }
    }

    /** A client of the cluster, which is closed with it. Its requests have a timeout of a minute, for busy machines. */
    public fun client(): Client = Client(options()).also(clients::add)

    /** A client of the cluster for Java. It is otherwise the same as [client]. */
    public fun javaClient(): DEngineClient = DEngineClient(client(), timeout = null)

    /** Kills a node (numbered from 0) to simulate a crash. */
    public fun kill(node: Int) {
        val process = processes[node] ?: return
        process.outputStream.close()
        process.waitFor()
        processes[node] = null
    }

    /** Restarts a killed node with its data. */
    public fun restart(node: Int) {
        val members = endpoints.withIndex().joinToString(",") { (other, address) -> "${other + 1}=$address" }
        val command = listOf(
            "sh", "-c", WITH_US, binary, "server",
            "--node-id", "${node + 1}",
            "--listen-address", endpoints[node],
            "--initial-cluster", members,
            "--data-dir", "${directory.resolve("${node + 1}")}",
        )
        processes[node] = ProcessBuilder(command)
            .apply { environment().keys.removeIf { it.startsWith("D_ENGINE_") } }
            .redirectErrorStream(true)
            .redirectOutput(ProcessBuilder.Redirect.appendTo(file(node).toFile()))
            .start()
    }

    /** The log output of a node. */
    public fun log(node: Int): String = file(node).let { if (it.exists()) it.readText() else "" }

    /** Stops the cluster, closes its clients, and deletes its data. */
    @OptIn(ExperimentalPathApi::class)
    override fun close() {
        clients.forEach(AutoCloseable::close)
        processes.indices.forEach(::kill)
        directory.deleteRecursively()
    }

    /**
     * Deletes the data after this process has exited and the nodes have ended with it. A shutdown hook would stop the cluster
     * under the hooks of the application, such as the one that closes Spring's contexts.
     */
    internal fun deleteAfterExit() {
        janitor = ProcessBuilder("sh", "-c", "read _; sleep 1; rm -rf \"$0\"", "$directory")
            .redirectErrorStream(true)
            .redirectOutput(ProcessBuilder.Redirect.DISCARD)
            .start()
    }

    private fun options() = ClientOptions().also {
        it.endpoints = endpoints
        it.callTimeout = PATIENCE
        it.ignoresEnvironment = true
    }

    private fun file(node: Int): Path = directory.resolve("${node + 1}.log")
}

/**
 * Loopback addresses with ports that were free a moment ago. On Linux, each cluster has its own loopback address, so
 * that no other process takes the port of a node before it starts, or while it is stopped.
 */
private fun freeAddresses(count: Int): List<String> {
    val own = "127.${(1..254).random()}.${(0..255).random()}.${(1..254).random()}"
    val host = if (System.getProperty("os.name") == "Linux") own else "127.0.0.1"
    val sockets = List(count) { ServerSocket(0, 1, InetAddress.getByName(host)) }
    return sockets.map { it.use { socket -> "$host:${socket.localPort}" } }
}
