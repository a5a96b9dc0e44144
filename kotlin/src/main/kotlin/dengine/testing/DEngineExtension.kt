package dengine.testing

import dengine.Client
import dengine.ClientOptions
import dengine.javaapi.DEngineClient
import org.junit.jupiter.api.extension.AfterAllCallback
import org.junit.jupiter.api.extension.AfterEachCallback
import org.junit.jupiter.api.extension.BeforeAllCallback
import org.junit.jupiter.api.extension.BeforeEachCallback
import org.junit.jupiter.api.extension.ExtensionContext
import org.junit.jupiter.api.extension.ParameterContext
import org.junit.jupiter.api.extension.ParameterResolver
import org.junit.jupiter.api.extension.TestInstantiationAwareExtension.ExtensionContextScope
import java.util.concurrent.ConcurrentHashMap
import java.util.function.Consumer

/**
 * Runs a [DEngineCluster] for tests with JUnit, and removes it afterwards: one for all tests of a class or, as a
 * field of an instance with `@RegisterExtension`, one for each test. Tests may have a parameter of the type
 * [DEngineCluster], [Client] or [DEngineClient]. A client is closed after the test that got it, which releases its locks. One for a
 * `@BeforeAll` method, or for a constructor with the lifecycle `PER_CLASS`, is closed after the last test of the class.
 *
 * ```
 * @ExtendWith(DEngineExtension::class)
 * class GreetingTest {
 *     @Test
 *     fun greeting(client: Client) = runBlocking<Unit> {
 *         client.put("greeting", "hello")
 *     }
 * }
 * ```
 *
 * For a cluster of three nodes: `@JvmField @RegisterExtension val cluster = DEngineExtension(3)`. For Spring's tests, use [shared].
 * The arguments are those of [DEngineCluster].
 */
public class DEngineExtension @JvmOverloads constructor(
    private val nodes: Int = 1,
    private val settings: Map<String, String> = emptyMap(),
    private val clientOptions: Consumer<ClientOptions> = Consumer {},
) : BeforeAllCallback, BeforeEachCallback, AfterEachCallback, AfterAllCallback, ParameterResolver {
    private var isShared = false
    private var running: DEngineCluster? = null

    /** The id of the context that has started the cluster, and stops it. */
    private var owner: String? = null

    /** The running cluster. */
    public val cluster: DEngineCluster
        get() = if (isShared) sharedCluster(nodes) else checkNotNull(running) { "the cluster runs only during tests" }

    override fun beforeAll(context: ExtensionContext): Unit = start(context)

    override fun beforeEach(context: ExtensionContext): Unit = start(context)

    override fun afterEach(context: ExtensionContext): Unit = stop(context)

    override fun afterAll(context: ExtensionContext): Unit = stop(context)

    /** A constructor that runs for each test gets that test's context, so that its client is closed with the test. */
    override fun getTestInstantiationExtensionContextScope(rootContext: ExtensionContext): ExtensionContextScope =
        ExtensionContextScope.TEST_METHOD

    override fun supportsParameter(parameter: ParameterContext, context: ExtensionContext): Boolean =
        parameter.parameter.type in setOf(DEngineCluster::class.java, Client::class.java, DEngineClient::class.java)

    override fun resolveParameter(parameter: ParameterContext, context: ExtensionContext): Any {
        // With the lifecycle PER_CLASS, the constructor runs before beforeAll.
        start(context)
        val client: AutoCloseable = when (parameter.parameter.type) {
            Client::class.java -> cluster.client()
            DEngineClient::class.java -> cluster.javaClient()
            else -> return cluster
        }
        // Otherwise its locks and registrations would remain for all later tests.
        closeWith(context, client)
        return client
    }

    private fun start(context: ExtensionContext) {
        if (running != null || isShared) return
        running = DEngineCluster(nodes, settings, clientOptions)
        owner = context.uniqueId
        // If the constructor throws, JUnit calls neither afterEach nor afterAll.
        closeWith(context, AutoCloseable { stop(context) })
    }

    private fun closeWith(context: ExtensionContext, resource: AutoCloseable) =
        context.getStore(ExtensionContext.Namespace.create(this)).put(resource, resource)

    private fun stop(context: ExtensionContext) {
        if (context.uniqueId != owner) return
        running?.close()
        running = null
    }

    /** Creates extensions. */
    public companion object {
        /**
         * An extension whose cluster starts at its first use, and lasts until the JVM exits. All shared extensions with this number
         * of [nodes] have the same cluster and keys. Spring caches a context between test classes, so its tests need this.
         */
        @JvmStatic
        @JvmOverloads
        public fun shared(nodes: Int = 1): DEngineExtension = DEngineExtension(nodes).apply { isShared = true }
    }
}

private val sharedClusters = ConcurrentHashMap<Int, DEngineCluster>()

private fun sharedCluster(nodes: Int): DEngineCluster = sharedClusters.computeIfAbsent(nodes) { DEngineCluster(nodes) }
