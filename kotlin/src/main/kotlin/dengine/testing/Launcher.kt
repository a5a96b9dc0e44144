package dengine.testing

import java.io.IOException
import java.nio.file.Files
import java.nio.file.Path
import kotlin.io.path.exists
import kotlin.io.path.readText

/**
 * The process `d-engine test-cluster`, which runs the nodes. They are all ready once this returns. docs/internals/clients.md
 * has its protocol.
 */
internal class Launcher(nodes: Int, settings: Map<String, String>) : AutoCloseable {
    private val directory: Path = Files.createTempDirectory("d-engine-testing-")
    private val process: Process
    val endpoints: List<String>

    @Volatile
    var isClosed: Boolean = false
        private set

    init {
        try {
            val binary = serverBinary(directory)
            val options = settings.map { (key, value) -> "--setting=$key=$value" }
            process = ProcessBuilder(listOf(binary, "test-cluster", "--directory=$directory", "--nodes=$nodes") + options).start()
            endpoints = readEndpoints(binary)
        } catch (failed: Exception) {
            directory.toFile().deleteRecursively()
            throw IllegalStateException("the cluster did not start: ${failed.message}", failed)
        }
    }

    private fun readEndpoints(binary: String): List<String> {
        val output = process.inputReader(Charsets.UTF_8)
        val first = output.readLine().orEmpty()
        if (first.startsWith("ready ")) return first.split(" ")[2].split(",")
        process.outputStream.close()
        val rest = output.readText()
        check(first != "failed") { rest }
        val printed = "$first\n$rest${process.errorReader(Charsets.UTF_8).readText()}".trim()
        error("$binary did not start a test cluster, which needs d-engine 0.10.0 or later. It printed:\n$printed")
    }

    /** Runs a command, and returns the state of each node afterwards. After [close], all are stopped. */
    @Synchronized
    fun send(command: String): List<String> {
        write(command)
        val response = process.inputReader(Charsets.UTF_8).readLine()
        if (response == null && isClosed) return endpoints.map { "stopped" }
        check(checkNotNull(response) { "the test cluster has ended" }.startsWith("ok ")) { response.substringAfter(' ') }
        return response.split(" ").drop(1)
    }

    private fun write(command: String) {
        try {
            process.outputStream.apply { write("$command\n".toByteArray()) }.flush()
        } catch (_: IOException) {
            // The process has ended, which the next read shows.
        }
    }

    fun log(node: Int): String = directory.resolve("node-${node + 1}.log").let { if (it.exists()) it.readText() else "" }

    /** Ends the nodes and deletes their data, also in an interrupted thread, and without waiting for a command in progress. */
    override fun close() {
        isClosed = true
        write("close")
        process.onExit().join()
        directory.toFile().deleteRecursively()
    }
}
