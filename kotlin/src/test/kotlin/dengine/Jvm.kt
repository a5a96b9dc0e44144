package dengine

import java.io.File
import java.util.concurrent.TimeUnit
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue

/** The JVM exits with 128 plus the number of the signal once its shutdown hooks have returned. */
internal const val EXIT_AFTER_SIGTERM = 143

internal val TEST_CLASS_PATH: String = System.getProperty("java.class.path")

/** The command that starts another JVM. It runs for seconds, so optimising does not pay off. */
internal fun javaCommand(vararg arguments: String, classPath: String = TEST_CLASS_PATH): List<String> = listOf(
    "${System.getProperty("java.home")}/bin/java",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "--enable-native-access=ALL-UNNAMED",
    "-cp",
    classPath,
    *arguments,
)

/** Runs a command that must succeed, and returns its output. A variable that is `null` is removed. */
internal fun outputOf(command: List<String>, variables: Map<String, String?> = emptyMap()): String {
    val output = File.createTempFile("output", null)
    val builder = ProcessBuilder(command).redirectErrorStream(true).redirectOutput(output)
    variables.forEach { (name, value) -> builder.environment().compute(name) { _, _ -> value } }
    val process = builder.start()
    try {
        assertTrue(process.waitFor(3, TimeUnit.MINUTES)) { "it hangs: ${output.readText()}" }
        return output.readText().also { assertEquals(0, process.exitValue(), it) }
    } finally {
        process.destroyForcibly()
        output.delete()
    }
}
