package dengine

import dengine.testing.PACKAGED_SERVER
import dengine.testing.serverBinary
import java.io.File
import java.net.URLClassLoader
import java.util.jar.JarEntry
import java.util.jar.JarOutputStream
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.io.TempDir

class ServerBinaryTest {
    @Test
    fun `the variable comes first, then the jar, then the PATH`(@TempDir directory: File, @TempDir bin: File) {
        val jar = directory.resolve("server.jar")
        JarOutputStream(jar.outputStream()).use {
            it.putNextEntry(JarEntry(PACKAGED_SERVER))
            it.write("#!/bin/sh\necho packaged\n".toByteArray())
        }
        val installed = bin.resolve("d-engine").apply { createNewFile() && setExecutable(true) }
        val path = mapOf("PATH" to bin.path)
        URLClassLoader(arrayOf(jar.toURI().toURL())).use { loader ->
            assertEquals("named", serverBinary(directory.toPath(), path + ("D_ENGINE_PROGRAM" to "named"), loader))
            val packaged = serverBinary(directory.toPath(), path, loader)
            assertEquals("packaged", ProcessBuilder(packaged).start().inputReader().readLine())
        }
        assertEquals(installed.path, serverBinary(directory.toPath(), path))
        val missing = assertThrows<IllegalStateException> { serverBinary(directory.toPath(), emptyMap()) }
        assertTrue("d-engine-server" in missing.message.orEmpty())
    }
}
