package dengine

import dengine.javaapi.CacheListener
import dengine.javaapi.DEngineClient
import dengine.javaapi.LocalCache
import dengine.javaapi.PutOptions
import dengine.testing.DEngineCluster
import java.io.File
import java.time.Duration
import java.util.concurrent.LinkedBlockingQueue
import java.util.concurrent.TimeUnit
import kotlin.time.Duration.Companion.minutes
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.assertThrows
import org.junit.jupiter.api.io.TempDir

/** Clients that lose a permission. */
class PermissionsTest {
    @TempDir
    lateinit var directory: File

    private fun DEngineCluster.admin(command: String) {
        val binary = System.getenv("D_ENGINE_PROGRAM") ?: "d-engine"
        val arguments = "--endpoints ${endpoints.single()} --timeout 60s --user root --password-file password $command".split(" ")
        val process = ProcessBuilder(listOf(binary) + arguments).directory(directory).redirectErrorStream(true).start()
        val output = process.inputStream.readAllBytes().decodeToString()
        assertEquals(0, process.waitFor(), output)
    }

    /** Runs a test with the options of the user `app`, who has the role `root` at first. */
    private fun withUser(test: DEngineCluster.(ClientOptions) -> Unit): Unit = DEngineCluster().use { cluster ->
        directory.resolve("password").writeText("sesame\n")
        cluster.admin("user add root --new-password-file password --role root")
        cluster.admin("user add app --new-password-file password --role root")
        cluster.admin("auth enable")
        val options = ClientOptions().apply {
            endpoints = cluster.endpoints
            user = "app:sesame"
            callTimeout = 1.minutes
        }
        cluster.test(options)
    }

    @Test
    fun `a put with a TTL needs no read permission`() = withUser { options ->
        admin("role add writer")
        admin("role grant-permission writer write a/ --prefix")
        admin("user grant-role app writer")
        admin("user revoke-role app root")
        val ttl = Duration.ofHours(1)
        DEngineClient.builder().endpoints(options.endpoints).user(options.user).password(options.password)
            .callTimeout(Duration.ofMinutes(1)).build()
            .use { it.put("a/key", "new", PutOptions.builder().ttl(ttl).build()) }
    }

    @Test
    fun `a cache throws while its permission is revoked, and its listener resumes`() = withUser { options ->
        admin("kv put a/key old")
        Client(options).use { client ->
            val cache = runBlocking { client.cache(Keys.prefix("a/")) }
            repeat(READS_UNTIL_REUSED) {
                assertEquals(1, cache.range().size)
                assertEquals("old", cache["a/key"]?.value?.text)
            }
            val values = LinkedBlockingQueue<String>()
            val listener = CacheListener { values.add((it as Event.Put).kv.value.text) }
            LocalCache(cache).addListener(listener)
            assertEquals("old", values.poll(1, TimeUnit.MINUTES))
            assertEquals(null, cache.error)
            admin("user revoke-role app root")
            admin("kv put a/key new")
            assertThrows<DEngineException> { runBlocking { cache.waitFor(Long.MAX_VALUE, 1.minutes) } }
            val denied = assertThrows<DEngineException> { cache["a/key"] }
            assertEquals(ErrorKind.FAILED_PRECONDITION to CacheState.ENDED, denied.kind to cache.state)
            assertTrue(denied.isPermissionDenied, denied.message)
            assertEquals(denied.message, cache.error?.message)
            assertEquals(denied.message, assertThrows<DEngineException> { cache.range() }.message)
            // A listener that is added meanwhile gets the keys after the recovery, too.
            LocalCache(cache).addListener(listener)
            admin("user grant-role app root")
            assertEquals(listOf("new", "new"), List(2) { values.poll(1, TimeUnit.MINUTES) })
            assertEquals("new", cache["a/key"]?.value?.text)
        }
    }
}
