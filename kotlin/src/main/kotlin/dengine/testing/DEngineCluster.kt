package dengine.testing

import dengine.Client
import dengine.ClientOptions
import dengine.Consistency
import dengine.javaapi.DEngineClient
import dengine.javaapi.DEngineClientBuilder
import dengine.wait
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.delay
import kotlinx.coroutines.future.await
import kotlinx.coroutines.launch
import java.net.InetAddress
import java.net.ServerSocket
import java.nio.file.Files
import java.nio.file.Path
import java.util.concurrent.CompletableFuture
import java.util.concurrent.ConcurrentLinkedQueue
import java.util.function.Consumer
import kotlin.io.path.ExperimentalPathApi
import kotlin.io.path.deleteRecursively
import kotlin.io.path.exists
import kotlin.io.path.readText
import kotlin.time.Duration.Companion.minutes
import kotlin.time.TimeSource

/** For a cluster to start, a node to stop and a request to end; generous, for busy machines. */
private val TIMEOUT = 1.minutes

private const val PROBED_KEY = "dengine.testing"

/**
 * A local cluster on free ports, for tests. It is ready once this returns, and [close] removes it with its data.
 *
 * It needs the `d-engine` binary, and looks for it at `D_ENGINE_PROGRAM`, in the jar `d-engine-server` on the class path, and
 * on the `PATH`, in this order. Its nodes and clients ignore all other `D_ENGINE_*` variables. [DEngineExtension] runs a cluster
 * for JUnit.
 *
 * Nodes are numbered from 0, like [endpoints]. Another number is an [IllegalArgumentException].
 *
 * @param settings configuration keys of every node with their values, such as `raft.watch.enabled` with `false`
 * @param clientOptions sets options of all its clients, such as the CA if [settings] enable TLS
 * @throws IllegalStateException with the logs of the nodes, if one exits or the cluster is not ready within a minute
 */
public class DEngineCluster @JvmOverloads constructor(
    nodes: Int = 1,
    settings: Map<String, String> = emptyMap(),
    private val clientOptions: Consumer<ClientOptions> = Consumer {},
) : AutoCloseable {
    /** The addresses of its nodes. */
    public val endpoints: List<String> = freeAddresses(nodes)

    private val directory: Path = Files.createTempDirectory("d-engine-testing-")
    private val binary: String by lazy { serverBinary(directory) }
    private val variables = settings.mapKeys { "D_ENGINE__${it.key.uppercase().replace(".", "__")}" }
    private val clients = ConcurrentLinkedQueue<AutoCloseable>()
    private val processes = arrayOfNulls<NodeProcess>(nodes)

    /** Referenced only so that its standard input stays open. */
    private var janitor: Process? = null

    init {
        try {
            repeat(nodes, ::restart)
            Client(options()).use { client -> wait { unlessOneExits { awaitReady(client) } } }
        } catch (failed: Exception) {
            val said = List(nodes) { "log of node $it:\n${log(it)}" }.joinToString("\n")
            close()
            throw IllegalStateException("the cluster is not ready: ${failed.message}\n$said", failed)
        }
    }

    /** A client of the cluster, which is closed with it. By default, its requests have a minute, for busy machines. */
    @JvmOverloads
    public fun client(configure: ClientOptions.() -> Unit = {}): Client = Client(options().apply(configure)).also(clients::add)

    /** A client of the cluster for Java. It is otherwise the same as [client]. */
    @JvmOverloads
    public fun javaClient(configure: Consumer<DEngineClientBuilder> = Consumer {}): DEngineClient =
        DEngineClient(client { configure.accept(DEngineClientBuilder(this)) }, timeout = null)

    /** Waits up to a minute for a leader among the nodes that are neither stopped nor paused, and returns its number. */
    public fun leader(): Int {
        val running = processes.indices.filter { processes[it]?.isRunning == true }
        check(running.isNotEmpty()) { "the cluster has no leader, because every node is stopped or paused" }
        val deadline = TimeSource.Monotonic.markNow() + TIMEOUT
        val options = options().also { it.endpoints = running.map(endpoints::get) }
        return Client(options).use { client ->
            // Only the leader serves a lease read. A node that was just paused may still respond.
            generateSequence { wait { client.get(PROBED_KEY, Consistency.LEASE, timeout = -deadline.elapsedNow()) } }
                .map { it.header.nodeId - 1 }
                .first { it in running }
        }
    }

    /** Kills a node with SIGKILL to simulate a crash, and waits for its exit. It does nothing to a stopped node. */
    public fun kill(node: Int) {
        process(node)?.kill()
    }

    /** Shuts a node down gracefully with SIGTERM, and waits up to a minute for its exit. It does nothing to a stopped node. */
    public fun stop(node: Int) {
        check(process(node)?.stop(TIMEOUT.inWholeSeconds) != false) { "node $node has not shut down:\n${log(node)}" }
    }

    /** Pauses a node with SIGSTOP. Its connections stay open, as those of a hung machine do. */
    public fun pause(node: Int) {
        process(node)?.pause()
    }

    /** Lets a paused node continue. */
    public fun resume(node: Int) {
        process(node)?.resume()
    }

    /** Starts a node with its data, without waiting until it is ready. A node that still runs is killed first. */
    public fun restart(node: Int) {
        kill(node)
        val members = endpoints.withIndex().joinToString(",") { (other, address) -> "${other + 1}=$address" }
        val command = listOf(
            binary, "server",
            "--node-id", "${node + 1}",
            "--listen-address", endpoints[node],
            "--initial-cluster", members,
            "--data-dir", "${directory.resolve("${node + 1}")}",
        )
        processes[node] = NodeProcess(command, variables, file(node))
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

    /** Waits for every node: one that has not joined yet could not take part in a failover. */
    private suspend fun awaitReady(client: Client) {
        client.get(PROBED_KEY, Consistency.LINEARIZABLE)
        val deadline = TimeSource.Monotonic.markNow() + TIMEOUT
        for (endpoint in endpoints) {
            while (true) {
                val status = client.status(endpoint)
                if (status.ready) break
                check(deadline.hasNotPassedNow()) { "the node at $endpoint is not ready: ${status.problem}" }
                delay(10)
            }
        }
    }

    private suspend fun unlessOneExits(work: suspend () -> Unit): Unit = coroutineScope {
        val watcher = launch {
            CompletableFuture.anyOf(*processes.mapNotNull { it?.exit() }.toTypedArray()).await()
            error("a node has exited")
        }
        work()
        watcher.cancel()
    }

    private fun options() = ClientOptions().also {
        it.endpoints = endpoints
        it.callTimeout = TIMEOUT
        it.ignoresEnvironment = true
        clientOptions.accept(it)
    }

    private fun process(node: Int): NodeProcess? = processes[checked(node)]

    private fun file(node: Int): Path = directory.resolve("${checked(node) + 1}.log")

    private fun checked(node: Int): Int {
        require(node in endpoints.indices) { "the cluster has no node $node: its nodes are 0 to ${endpoints.lastIndex}" }
        return node
    }
}

/**
 * Loopback addresses with ports that were free a moment ago. On Linux, each cluster has its own loopback address, so
 * that no other process takes the port of a node before it starts, or while it is stopped.
 */
private fun freeAddresses(count: Int): List<String> {
    require(count > 0) { "a cluster needs at least one node, not $count" }
    val own = "127.${(1..254).random()}.${(0..255).random()}.${(1..254).random()}"
    val host = if (System.getProperty("os.name") == "Linux") own else "127.0.0.1"
    val sockets = List(count) { ServerSocket(0, 1, InetAddress.getByName(host)) }
    return sockets.map { it.use { socket -> "$host:${socket.localPort}" } }
}
