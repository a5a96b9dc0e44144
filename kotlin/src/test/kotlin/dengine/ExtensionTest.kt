package dengine

import dengine.javaapi.DEngineClient
import dengine.testing.DEngineCluster
import dengine.testing.DEngineExtension
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.RepeatedTest
import org.junit.jupiter.api.RepetitionInfo
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.TestInstance
import org.junit.jupiter.api.extension.ExtendWith
import org.junit.jupiter.api.io.TempDir
import java.io.File

@ExtendWith(DEngineExtension::class)
class ExtensionTest(private val ofConstructor: DEngineClient) {
    @RepeatedTest(2)
    fun `locks that a test leaves behind do not block the next one`(ofMethod: DEngineClient) {
        ofConstructor.lockNow("constructor")
        ofMethod.lockNow("method")
    }

    @Test
    fun `a binary without test clusters gets an error that names the version`(@TempDir directory: File) {
        val old = directory.resolve("d-engine")
        old.writeText("#!/bin/sh\necho 'unrecognized subcommand' >&2\nexit 2\n")
        old.setExecutable(true)
        val message = outputOf(javaCommand(WithFailingStart::class.java.name), mapOf("D_ENGINE_PROGRAM" to old.path))
        assertTrue("0.10.0 or later" in message && "unrecognized subcommand" in message, message)
    }
}

@ExtendWith(DEngineExtension::class)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class ExtensionPerClassTest(private val client: DEngineClient) {
    @RepeatedTest(2)
    fun `the client of the constructor serves all tests`(repetition: RepetitionInfo) {
        assertEquals(repetition.currentRepetition.toLong(), client.increment("tests", 1).value)
    }
}

internal object WithFailingStart {
    @JvmStatic
    fun main(arguments: Array<String>) {
        println(runCatching { DEngineCluster().close() }.exceptionOrNull()?.message)
    }
}
