package dengine

import dengine.javaapi.DEngineClient
import dengine.testing.DEngineCluster
import dengine.testing.DEngineExtension
import java.io.File
import java.time.Duration
import java.util.zip.Deflater
import java.util.zip.ZipEntry
import java.util.zip.ZipOutputStream
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.BeforeAll
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.extension.ExtendWith
import org.junit.jupiter.api.io.TempDir

/** An application starts with the native library in a jar. Each test starts a JVM. */
@ExtendWith(DEngineExtension::class)
class StartTest {
    @TempDir
    lateinit var directory: File

    private fun start(cluster: DEngineCluster, vararg options: String, first: List<File> = emptyList()): String {
        val classPath = (first + jar + TEST_CLASS_PATH).joinToString(File.pathSeparator)
        val command = javaCommand(*options, FirstResponse::class.java.name, cluster.endpoints[0], classPath = classPath)
        return outputOf(command, mapOf("XDG_CACHE_HOME" to null))
    }

    @Test
    fun `a killed process leaves no copy of the library`(cluster: DEngineCluster) {
        for (jna in listOf(emptyList(), listOf(classes.resolveSibling("oldest/jna.jar")))) {
            assertEquals("$directory", start(cluster, "-Djna.tmpdir=$directory", first = jna).trim())
            assertEquals(emptyList<String>(), directory.list()?.toList())
        }
    }

    @Test
    fun `it needs no home directory`(cluster: DEngineCluster) {
        assertEquals("$directory", start(cluster, "-Duser.home=/dev/null", "-Djava.io.tmpdir=$directory").trim())
    }

    @Test
    fun `the first response loads none of the largest classes of Kotlin`(cluster: DEngineCluster) {
        val log = directory.resolve("classes")
        start(cluster, "-Xlog:class+load:file=$log:none")
        val loaded = log.readLines().map { it.substringBefore(' ').substringAfterLast('.') }
        assertTrue("GetResponse" in loaded)
        assertEquals(emptyList<String>(), listOf("ArraysKt", "MapsKt", "SequencesKt").filter { it in loaded })
    }

    companion object {
        private val classes = File(Client::class.java.protectionDomain.codeSource.location.toURI())
        private lateinit var jar: File

        @JvmStatic
        @BeforeAll
        fun packLibrary(@TempDir directory: File) {
            jar = directory.resolve("library.jar")
            ZipOutputStream(jar.outputStream().buffered()).use { zip ->
                zip.setLevel(Deflater.NO_COMPRESSION)
                for (library in classes.walk().filter { it.name == System.mapLibraryName("d_engine") }) {
                    zip.putNextEntry(ZipEntry(library.relativeTo(classes).invariantSeparatorsPath))
                    library.inputStream().use { it.copyTo(zip) }
                }
            }
        }
    }
}

/** Reads a key, prints the directory from which the library was loaded, and ends without shutdown hooks. */
internal object FirstResponse {
    @JvmStatic
    fun main(arguments: Array<String>) {
        DEngineClient.builder().endpoints(arguments[0]).callTimeout(Duration.ofMinutes(1)).build().get("key")
        println(File(System.getProperty("uniffi.component.d_engine_uniffi.libraryOverride")).parent)
        Runtime.getRuntime().halt(0)
    }
}
