package dengine.internal

import com.sun.jna.Native
import com.sun.jna.NativeLibrary
import com.sun.jna.Platform
import dengine.ClientOptions
import dengine.internal.generated.ForeignBytes
import dengine.internal.generated.RustBuffer
import dengine.internal.generated.UniffiRustCallStatusBuffer
import dengine.internal.generated.uniffiEnsureInitialized
import dengine.wait
import kotlinx.coroutines.suspendCancellableCoroutine
import java.io.File
import java.io.FileOutputStream
import java.io.IOException
import java.net.URL
import java.nio.file.Files
import kotlin.concurrent.thread
import kotlin.coroutines.resume

// Loads the native library. Most of the time until an application's first response goes into loading classes, so the code
// up to there avoids Kotlin's functions for arrays, maps and sequences: one call loads and verifies all of them.

/** JNA begins the names of its temporary files with this. */
private const val TEMPORARY_PREFIX = "jna"

private const val COPY_BYTES = 1 shl 16

/** Loads the library of this jar, even if another one of that name is installed. Further calls do nothing. */
internal fun loadLibrary(): Unit = loaded.value

private val loaded: Lazy<Unit> = lazy {
    // An app for Android has the library beside its code.
    if (Platform.isAndroid()) return@lazy uniffiEnsureInitialized()
    // The first client repeats whatever fails there, and reports it.
    thread(isDaemon = true, name = "d-engine-start") { runCatching { preloadClasses() } }
    val name = System.mapLibraryName("d_engine")
    val platform = explained { platform() }
    val path = "/$platform/$name"
    val url = Library::class.java.getResource(path)
        ?: throw UnsatisfiedLinkError("the d-engine jar has no library for $platform: run `mvn install` in a checkout")
    explained {
        val copy = if (url.protocol == "file") null else createTemporaryFile()
        val file = copy ?: Native.extractFromResourcePath(path, Library::class.java.classLoader)
        try {
            if (copy != null) extract(url, copy)
            System.setProperty("uniffi.component.d_engine_uniffi.libraryOverride", file.absolutePath)
            structures.value
            uniffiEnsureInitialized()
        } finally {
            // A copy is deleted now, as it would remain if the process is killed. In a directory of classes, the file is
            // the library itself.
            if (file.name != name) file.delete()
        }
    }
}

/** Has JNA analyse the structures of native calls. Its locks could deadlock two threads that do this at the same time. */
private val structures: Lazy<Unit> = lazy {
    startJna()
    RustBuffer.ByValue()
    ForeignBytes.ByValue()
    UniffiRustCallStatusBuffer.get()
}

/** Loads the classes of a first request while another thread starts JNA and extracts the library. */
private fun preloadClasses() {
    ClientOptions().write(Writer())
    wait { suspendCancellableCoroutine { it.resume(Unit) } }
    structures.value
}

/** It must precede any other use of JNA, whose classes initialize each other. */
private fun startJna() {
    Class.forName(Native::class.java.name)
}

/** The directory of the jar with the library for this platform: JNA's name of it, which does not tell musl from glibc. */
private fun platform(): String {
    startJna()
    val name = Platform.RESOURCE_PREFIX
    if (!Platform.isLinux()) return name
    val process = NativeLibrary.getProcess()
    return try {
        name.also { process.getFunction("gnu_get_libc_version") }
    } catch (_: UnsatisfiedLinkError) {
        name.replace("linux-", "linux-musl-")
    }
}

/**
 * Creates a file that only this user can access, in the directory from which JNA has loaded the copy of its own library.
 * Returns `null` if that library is installed instead.
 */
private fun createTemporaryFile(): File? {
    val ofJna = File(System.getProperty("jnidispatch.path") ?: return null).absoluteFile
    if (!ofJna.name.startsWith(TEMPORARY_PREFIX)) return null
    val suffix = if (Platform.isWindows()) ".dll" else null
    return Files.createTempFile(ofJna.parentFile.toPath(), TEMPORARY_PREFIX, suffix).toFile()
}

/** JNA's own extraction writes one kilobyte at a time, which takes twice as long. */
private fun extract(library: URL, to: File) {
    val buffer = ByteArray(COPY_BYTES)
    library.openStream().use { input ->
        FileOutputStream(to).use { output ->
            do {
                val size = input.readNBytes(buffer, 0, buffer.size)
                output.write(buffer, 0, size)
            } while (size == buffer.size)
        }
    }
}

/** Adds the remedy to a failure of [load]. JNA's library and this one are both copied out of their jars. */
private inline fun <T> explained(load: () -> T): T = try {
    load()
} catch (failed: IOException) {
    throw notLoaded(failed)
} catch (failed: LinkageError) {
    throw notLoaded(failed)
}

private fun notLoaded(cause: Throwable): UnsatisfiedLinkError {
    val text = "the native d-engine library cannot be loaded from the temporary directory, where this process must be " +
        "allowed to write and to execute: choose another directory with -Djna.tmpdir=DIRECTORY ($cause)"
    return UnsatisfiedLinkError(text).apply { initCause(cause) }
}
