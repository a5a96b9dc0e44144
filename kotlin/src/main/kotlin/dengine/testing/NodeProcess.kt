package dengine.testing

import java.nio.file.Path
import java.util.concurrent.CompletableFuture
import java.util.concurrent.TimeUnit

/**
 * Runs a node, prints its process ID, and exits with it. It kills the node when its standard input ends, which also happens if
 * the test process is killed.
 */
private const val SUPERVISOR = "exec 3<&0; \"$0\" \"$@\" </dev/null >&2 & node=$!; echo \$node; " +
    "(read _ <&3; kill -9 \$node) >&2 & watcher=$!; wait \$node; kill \$watcher 2>/dev/null"

/** Applications often set these variables for themselves, or for their real cluster. */
private fun configuresNode(variable: String): Boolean =
    variable.startsWith("D_ENGINE_") || variable.startsWith("ETCD_") || variable == "CONFIG_PATH"

/** One run of a node. It inherits no configuration, and appends its output to [log]. */
internal class NodeProcess(command: List<String>, variables: Map<String, String>, log: Path) {
    private val supervisor = ProcessBuilder(listOf("sh", "-c", SUPERVISOR) + command)
        .apply { environment().apply { keys.removeIf(::configuresNode) }.putAll(variables) }
        .redirectError(ProcessBuilder.Redirect.appendTo(log.toFile()))
        .start()
    private val pid: String = checkNotNull(supervisor.inputReader().readLine()) { "sh could not start the node" }

    @Volatile
    private var isPaused = false

    val isAlive: Boolean get() = supervisor.isAlive

    /** Whether it is neither stopped nor paused. */
    val isRunning: Boolean get() = isAlive && !isPaused

    fun exit(): CompletableFuture<*> = supervisor.onExit()

    fun kill() {
        supervisor.outputStream.close()
        supervisor.waitFor()
    }

    /** Returns whether the node has shut down within [seconds]. */
    fun stop(seconds: Long): Boolean {
        signal("TERM")
        resume()
        return supervisor.waitFor(seconds, TimeUnit.SECONDS)
    }

    fun pause() {
        isPaused = true
        signal("STOP")
    }

    fun resume() {
        signal("CONT")
        isPaused = false
    }

    /** The JDK can send neither SIGSTOP nor SIGCONT. */
    private fun signal(name: String) {
        if (isAlive) ProcessBuilder("sh", "-c", "kill -s $name $pid").start().waitFor()
    }
}
