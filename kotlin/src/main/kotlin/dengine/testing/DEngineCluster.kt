package dengine.testing

import dengine.Client
import dengine.ClientOptions
import dengine.Consistency
import dengine.DEngineException
import dengine.javaapi.DEngineClient
import dengine.javaapi.DEngineClientBuilder
import dengine.wait
import java.util.concurrent.ConcurrentLinkedQueue
import java.util.function.Consumer
import kotlin.time.Duration.Companion.minutes

/** For a request to end; generous, for busy machines. */
private val TIMEOUT = 1.minutes

/**
 * A local cluster on free ports, for tests. It is ready once this returns, and [close] removes it with its data. Without
 * [close], it ends when the JVM has exited, so shutdown hooks can still use it.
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
    init {
        require(nodes > 0) { "a cluster needs at least one node, not $nodes" }
    }

    private val launcher = Launcher(nodes, settings)
    private val clients = ConcurrentLinkedQueue<AutoCloseable>()

    /** The addresses of its nodes. */
    public val endpoints: List<String> = launcher.endpoints

    /** A client of the cluster, which is closed with it. By default, its requests have a minute, for busy machines. */
    @JvmOverloads
    public fun client(configure: ClientOptions.() -> Unit = {}): Client = Client(options().apply(configure)).also(clients::add)

    /** A client of the cluster for Java. It is otherwise the same as [client]. */
    @JvmOverloads
    public fun javaClient(configure: Consumer<DEngineClientBuilder> = Consumer {}): DEngineClient =
        DEngineClient(client { configure.accept(DEngineClientBuilder(this)) }, timeout = null)

    /** Waits up to a minute for a leader among the nodes that are neither stopped nor paused, and returns its number. */
    public fun leader(): Int {
        val states = launcher.send("status")
        val running = endpoints.filterIndexed { node, _ -> states[node] == "running" }
        if (running.isEmpty()) {
            checkNoneFailed(cause = null)
            error("the cluster has no leader, because every node is stopped or paused")
        }
        try {
            return Client(options().also { it.endpoints = running }).use { client ->
                // Only the leader serves a lease read.
                wait { client.get("dengine.testing", Consistency.LEASE, timeout = TIMEOUT) }.header.nodeId - 1
            }
        } catch (failed: DEngineException) {
            checkNoneFailed(failed)
            throw failed
        }
    }

    /** Kills a node with SIGKILL to simulate a crash, and waits for its exit. It does nothing to a stopped node. */
    public fun kill(node: Int) {
        launcher.send("kill ${checked(node)}")
    }

    /** Shuts a node down gracefully with SIGTERM, and waits up to a minute for its exit. It does nothing to a stopped node. */
    public fun stop(node: Int) {
        launcher.send("stop ${checked(node)}")
    }

    /** Pauses a node with SIGSTOP. Its connections stay open, as those of a hung machine do. */
    public fun pause(node: Int) {
        launcher.send("pause ${checked(node)}")
    }

    /** Lets a paused node continue. */
    public fun resume(node: Int) {
        launcher.send("resume ${checked(node)}")
    }

    /** Starts a node with its data, without waiting until it is ready. A node that still runs is killed first. */
    public fun restart(node: Int) {
        launcher.send("restart ${checked(node)}")
        check(!launcher.isClosed) { "the test cluster was closed" }
    }

    /** The log output of a node. */
    public fun log(node: Int): String = launcher.log(checked(node))

    /** Stops the cluster, closes its clients, and deletes its data. */
    override fun close(): Unit = launcher.use { clients.forEach(AutoCloseable::close) }

    private fun checkNoneFailed(cause: Exception?) {
        val node = launcher.send("status").indexOf("failed")
        if (node >= 0) throw IllegalStateException("node $node has exited:\n${log(node)}", cause)
    }

    private fun options() = ClientOptions().also {
        it.endpoints = endpoints
        it.callTimeout = TIMEOUT
        it.ignoresEnvironment = true
        clientOptions.accept(it)
    }

    private fun checked(node: Int): Int {
        require(node in endpoints.indices) { "the cluster has no node $node: its nodes are 0 to ${endpoints.lastIndex}" }
        return node
    }
}
