package dengine

import dengine.testing.DEngineCluster
import kotlin.time.Duration.Companion.minutes
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test

/** What depends on how Java was started, so that each test starts another one. */
class ProcessTest {
    /** Runs this file's [main], and returns what it has printed. */
    private fun java(vararg options: String, endpoint: String = "127.0.0.1:1"): List<String> {
        val command = javaCommand(*options, "dengine.ProcessTestKt", endpoint)
        val process = ProcessBuilder(command).redirectErrorStream(true).start()
        return process.inputReader().readLines().also { process.waitFor() }
    }

    @Test
    fun `an answer that does not fit the heap fails alone`() = DEngineCluster().use { cluster ->
        runBlocking {
            repeat(40) { cluster.client().put("large/$it".encodeToByteArray(), ByteArray(1 shl 20)) }
            cluster.client().put("small", "still here")
        }
        val said = java("-Xmx32m", endpoint = cluster.endpoints.first())
        assertEquals(listOf("RESOURCE_EXHAUSTED NOT_APPLIED", "still here"), said)
    }

    @Test
    fun `without a folder for temporary files, the error says how to name one`() {
        val said = java("-Djna.tmpdir=/dev/null").joinToString("\n")
        assertTrue("-Djna.tmpdir=DIRECTORY" in said, said)
    }
}

/** Reads more than a small heap can hold, and then a small key. */
fun main(arguments: Array<String>): Unit = runBlocking {
    Client(arguments.first()) { callTimeout = 1.minutes }.use { client ->
        try {
            client.watchFromSnapshot(Keys.prefix("large/")).use { println("${it.kvs.size} keys") }
        } catch (error: DEngineException) {
            println("${error.kind} ${error.outcome}")
        }
        println(client.get("small").value?.text)
    }
}
