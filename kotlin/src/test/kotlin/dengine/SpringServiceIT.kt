package dengine

import dengine.javaapi.DEngineClient
import dengine.testing.DEngineCluster
import java.io.File
import java.net.ConnectException
import java.net.Socket
import java.util.concurrent.CopyOnWriteArrayList
import java.util.concurrent.TimeUnit
import javax.tools.ToolProvider
import org.junit.jupiter.api.AfterEach
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.io.TempDir

/** Runs examples/service-spring through a deployment. It takes long, so it belongs to the stage `adapters`. */
@Timeout(value = 4, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class SpringServiceIT {
    private val replicas = CopyOnWriteArrayList<Replica>()

    /** Also after a timeout, which does not end a wait for their output. */
    @AfterEach
    fun killReplicas() = replicas.forEach(Replica::kill)

    @Test
    fun `a service starts before the cluster, outlasts an outage, and hands over at SIGTERM`(@TempDir classes: File) {
        val sources = File("../examples/service-spring/src").walk().filter { it.extension == "java" }.map { it.path }
        val options = arrayOf("-proc:none", "-parameters", "-d", classes.path, *sources.toList().toTypedArray())
        assertEquals(0, ToolProvider.getSystemJavaCompiler().run(null, null, null, *options))
        DEngineCluster().use { cluster ->
            cluster.javaClient().put("settings/greeting", "Welcome")
            cluster.kill(0)
            val first = Replica(classes, cluster, ttl = "3s").also(replicas::add)
            first.startsBeforeTheClusterAndOutlastsAnOutage(cluster)
            // Its TTL is longer than the test, so only a resignation lets its successor lead.
            val second = Replica(classes, cluster, ttl = "1h").also(replicas::add)
            first.terminate()
            first.awaitExit()
            second.handsOverWithARequestInFlight(cluster.javaClient())
        }
    }

    private fun Replica.startsBeforeTheClusterAndOutlastsAnOutage(cluster: DEngineCluster) {
        assertEquals("Hello, Ada", greet())
        cluster.restart(0)
        expect("leading with token")
        while (greet() != "Welcome, Ada") Thread.yield()
        cluster.kill(0)
        expect("stopped leading")
        assertEquals("Welcome, Ada", greet())
        cluster.restart(0)
        expect("leading with token")
        val client = cluster.javaClient()
        while (!isRegistered(client)) Thread.yield()
    }

    private fun Replica.handsOverWithARequestInFlight(client: DEngineClient) {
        while (greet() != "Welcome, Ada" || !isRegistered(client)) Thread.yield()
        expect("leading with token")
        val greeting = greet {
            terminate()
            while (acceptsConnections()) Thread.sleep(10)
            assertFalse(isRegistered(client), "it is still registered while it drains")
            client.campaign("relay", "successor")
        }
        assertEquals("Welcome, Ada", greeting)
        expect("stopped leading")
        expect("closed the database")
        awaitExit()
    }
}

private class Replica(classes: File, cluster: DEngineCluster, ttl: String) {
    /** With SLF4J and no provider for it, Spring would log nothing. */
    private val classPath = TEST_CLASS_PATH.split(':').filterNot { "slf4j" in it }.plus(classes.path).joinToString(":")
    private val host = cluster.endpoints.single().substringBefore(':')
    private val process = ProcessBuilder(
        javaCommand("example.Service", "--server.address=$host", "--server.port=0", "--relay.ttl=$ttl", classPath = classPath),
    ).apply { environment()["D_ENGINE_ENDPOINTS"] = cluster.endpoints.single() }.redirectErrorStream(true).start()
    private val log = StringBuilder()
    private val lines = generateSequence { process.inputReader().readLine()?.also(log::appendLine) }.iterator()
    private val port by lazy { expect("Tomcat started on port ").substringBefore(' ').toInt() }

    /** Reads up to the next line that contains [text], and returns the rest of that line. */
    fun expect(text: String): String =
        checkNotNull(lines.asSequence().find { text in it }) { "it has exited before \"$text\":\n$log" }.substringAfter(text)

    fun isRegistered(client: DEngineClient): Boolean = client.range(Keys.prefix("web/")).any { it.value.text == "$host:$port" }

    fun acceptsConnections(): Boolean = try {
        Socket(host, port).use { true }
    } catch (_: ConnectException) {
        false
    }

    /** Returns the body of a successful response. [meanwhile] runs after the server has begun to serve the request. */
    fun greet(meanwhile: () -> Unit = {}): String = Socket(host, port).use { socket ->
        val (input, output) = socket.getInputStream().bufferedReader() to socket.getOutputStream()
        val headers = "Host: $host\r\nContent-Type: text/plain\r\nContent-Length: 3\r\nExpect: 100-continue\r\nConnection: close"
        output.write("POST /greet HTTP/1.1\r\n$headers\r\n\r\n".toByteArray())
        assertEquals("HTTP/1.1 100", input.readLine().trim())
        meanwhile()
        output.write("Ada".toByteArray())
        val response = input.readText().trim()
        assertTrue(response.startsWith("HTTP/1.1 200"), response)
        response.substringAfter("\r\n\r\n")
    }

    /** Through its handle, since `Process` would also close its output. */
    fun terminate() {
        process.toHandle().destroy()
    }

    fun awaitExit() {
        lines.forEach { _ -> }
        assertEquals(EXIT_AFTER_SIGTERM, process.waitFor())
        assertFalse("\tat " in log, "$log")
    }

    fun kill() {
        process.destroyForcibly().waitFor()
    }
}
