package dengine.testing

import com.sun.jna.Platform
import java.io.File
import java.nio.file.Files
import java.nio.file.Path

/** Where the jar `d-engine-server` has the binary for this platform. xtask/src/languages/kotlin.rs builds that jar. */
internal val PACKAGED_SERVER: String = "dengine/server/${Platform.RESOURCE_PREFIX}/d-engine"

/** Finds the `d-engine` binary. One from the class path is copied into [directory], as a jar entry cannot be executed. */
internal fun serverBinary(
    directory: Path,
    environment: Map<String, String> = System.getenv(),
    loader: ClassLoader = DEngineCluster::class.java.classLoader,
): String {
    environment["D_ENGINE_PROGRAM"]?.takeIf(String::isNotEmpty)?.let { return it }
    loader.getResourceAsStream(PACKAGED_SERVER)?.use { packaged ->
        val copy = directory.resolve("d-engine")
        Files.copy(packaged, copy)
        check(copy.toFile().setExecutable(true) && Files.isExecutable(copy)) {
            "$copy cannot be executed: choose another directory with -Djava.io.tmpdir=DIRECTORY"
        }
        return copy.toString()
    }
    val path = environment["PATH"].orEmpty().split(File.pathSeparator).map { File(it, "d-engine") }
    return checkNotNull(path.find { it.isFile && it.canExecute() }) {
        "the d-engine binary was not found: add the test dependency example.dengine:d-engine-server, " +
            "put the binary on the PATH, or set D_ENGINE_PROGRAM"
    }.path
}
