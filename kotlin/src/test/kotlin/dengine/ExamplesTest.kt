package dengine

import dengine.testing.DEngineCluster
import dengine.testing.DEngineExtension
import java.util.concurrent.TimeUnit
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.extension.ExtendWith

/** The examples do what their pages say, each in a process of its own. */
@ExtendWith(DEngineExtension::class)
@Timeout(value = 5, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ExamplesTest {
    private fun DEngineCluster.run(vararg program: String, use: (Process) -> Unit) {
        val process = ProcessBuilder(javaCommand(*program))
            .redirectError(ProcessBuilder.Redirect.INHERIT)
            .apply { environment()["D_ENGINE_ENDPOINTS"] = endpoints.joinToString(",") }
            .start()
        try {
            use(process)
        } finally {
            process.destroyForcibly().waitFor()
        }
    }

    @Test
    fun `when a worker dies, another one goes on with the next step`(cluster: DEngineCluster) {
        // A worker that stalls for longer than its TTL leads again, without printing the step that it may have done.
        var terms = 0
        fun Process.steps() = generateSequence { inputReader().readLine() }
            .onEach { if ("leads" in it) terms++ }
            .filter { "did step" in it }
            .map { it.substringAfterLast(' ').toInt() }
        val job = arrayOf("WorkerKt", "nightly", "1000000")
        cluster.run(*job) { first ->
            val begun = first.steps().first()
            assertEquals(true, begun in 1..terms)
            cluster.run(*job) { second ->
                // Through its handle, since `Process` would also close its output.
                first.toHandle().destroyForcibly()
                first.waitFor()
                val last = first.steps().lastOrNull() ?: begun
                // The step during which it was killed may be done, but not printed.
                val next = second.steps().first()
                assertEquals(true, next - last in 1..terms, "step $next after $last")
            }
        }
    }

    @Test
    fun `a program in Java follows its settings`(cluster: DEngineCluster, client: Client) {
        runBlocking { client.put("settings/color", "red") }
        cluster.run("../examples/settings-java/src/main/java/Settings.java", "settings/") { program ->
            val said = program.inputReader()
            assertEquals("settings/color = red", said.readLine())
            runBlocking {
                client.put("settings/color", "green")
                client.delete("settings/color")
            }
            assertEquals("settings/color = green", said.readLine())
            assertEquals("settings/color is gone", said.readLine())
            runBlocking { client.put("settings/size", "7") }
            assertEquals("settings/size = 7", said.readLine())

            // While it is stopped, its connection ends, and the history that it needs next is compacted.
            pause(program.toHandle())
            cluster.kill(0)
            cluster.restart(0)
            val last = runBlocking {
                client.delete("settings/size")
                client.put("settings/color", "blue").revision
            }
            cluster.compact(last)
            execute("kill", "-CONT", "${program.pid()}")
            assertEquals(setOf("settings/color = blue", "settings/size is gone"), setOf(said.readLine(), said.readLine()))
        }
    }

    private fun execute(vararg command: String) {
        val process = ProcessBuilder(*command)
            .redirectOutput(ProcessBuilder.Redirect.DISCARD)
            .redirectError(ProcessBuilder.Redirect.INHERIT)
            .start()
        assertEquals(0, process.waitFor())
    }
}
