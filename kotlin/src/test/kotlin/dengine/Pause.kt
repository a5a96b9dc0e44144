package dengine

import kotlin.time.Duration.Companion.minutes
import kotlin.time.TimeSource

/** Stops a process, and waits until all of its threads stand still: they do not at once. */
internal fun pause(process: ProcessHandle) {
    fun run(vararg command: String) = ProcessBuilder(*command, "${process.pid()}").start().inputReader().readLines()
    run("kill", "-STOP")
    val deadline = TimeSource.Monotonic.markNow() + 1.minutes
    while (!run("ps", "-L", "-o", "state=", "-p").all { it == "T" }) check(deadline.hasNotPassedNow()) { "it goes on" }
}
