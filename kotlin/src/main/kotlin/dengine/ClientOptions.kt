package dengine

import dengine.internal.Writer
import dengine.internal.generated.clientOptions
import java.util.Collections
import kotlin.time.Duration
import kotlin.time.Duration.Companion.nanoseconds
import kotlin.time.toKotlinDuration

/** Options of a [Client]. An unset option is read from the environment variable that it names, or else takes its default. */
public class ClientOptions {
    // These are null until they are set, because an empty text is rejected: it usually is a secret that was not found.
    private var givenCaPem: String? = null
    private var givenCertPem: String? = null
    private var givenKeyPem: String? = null
    private var givenPasswordFile: String? = null

    /**
     * The nodes for the initial connection, each `host:port` or a comma-separated list. One reachable node is enough. Default:
     * `D_ENGINE_ENDPOINTS`, or else 127.0.0.1:9081.
     */
    public var endpoints: List<String> = Collections.emptyList()

    /**
     * Whether to connect to [endpoints] only, and not to the addresses that the nodes report. Use it behind a proxy or a
     * forwarded port. Default: `D_ENGINE_ONLY_ENDPOINTS`.
     */
    public var onlyEndpoints: Boolean = false

    /** The timeout of requests that have no timeout of their own. Default: 5 seconds. */
    public var callTimeout: Duration? = null

    /** The timeout of one connection attempt. Default: 20 seconds. */
    public var connectTimeout: Duration? = null

    /** The PEM file of the CA that issued the server certificates. Setting it enables TLS. Default: `D_ENGINE_TLS_CA`. */
    public var tlsCaFile: String = ""

    /** The PEM file of the client certificate, for mutual TLS. Default: `D_ENGINE_TLS_CERT`. */
    public var tlsCertFile: String = ""

    /** The PEM file of the client certificate's private key. Default: `D_ENGINE_TLS_KEY`. */
    public var tlsKeyFile: String = ""

    /** The CA as PEM text, in place of [tlsCaFile]. Setting it enables TLS. It must not be set to an empty text. */
    public var tlsCaPem: String
        get() = givenCaPem.orEmpty()
        set(value) {
            givenCaPem = value
        }

    /** The client certificate as PEM text, in place of [tlsCertFile]. It must not be set to an empty text. */
    public var tlsCertPem: String
        get() = givenCertPem.orEmpty()
        set(value) {
            givenCertPem = value
        }

    /** The client certificate's private key as PEM text, in place of [tlsKeyFile]. It must not be set to an empty text. */
    public var tlsKeyPem: String
        get() = givenKeyPem.orEmpty()
        set(value) {
            givenKeyPem = value
        }

    /** The name expected in the server certificates. Default: `D_ENGINE_TLS_SERVER_NAME`, or else the server's host. */
    public var tlsServerName: String = ""

    /** The user to authenticate as when authentication is enabled. Default: `D_ENGINE_USER`. */
    public var user: String = ""

    /** The user's password. By default, it is read from the file `D_ENGINE_PASSWORD_FILE` or from `D_ENGINE_PASSWORD`. */
    public var password: String = ""

    /** The file with the password, in place of [password]. It is read each time that the client authenticates. */
    public var passwordFile: String
        get() = givenPasswordFile.orEmpty()
        set(value) {
            givenPasswordFile = value
        }

    /** The default consistency of reads. If unset, the server's configuration applies. */
    public var consistency: Consistency? = null

    /** Whether the client uses a session, which deduplicates retries so that a write is never applied twice. */
    public var sessions: Boolean = true

    /** Whether reads are monotonic: they never return older state than the client has already seen, whichever node responds. */
    public var monotonicReads: Boolean = false

    /**
     * Whether the client moves to its cluster after that was restored from a backup. Registrations, caches and election observers
     * then continue, and new requests work. Requests in progress and watches fail with [ErrorKind.WRONG_CLUSTER], and locks and
     * kept leases are lost.
     */
    public var followRestore: Boolean = false

    /** The maximum number of requests in flight. Further requests wait. Default: 65536. */
    public var callsInFlightMax: Int = 0

    /** The maximum total size of the requests in flight, in bytes. Further requests wait. Default: 64 MiB. */
    public var bytesInFlightMax: Int = 0

    /**
     * Receives warnings, and events such as a new leader at the level `INFO`. Default: the logger named `dengine`, which receives
     * those events at the level `DEBUG`.
     */
    public var logger: System.Logger? = null

    /** For the clients of a test cluster: the environment describes the application's real one. */
    @get:JvmSynthetic
    @set:JvmSynthetic
    internal var ignoresEnvironment: Boolean = false

    /** Sets [callTimeout], for Java. */
    public fun callTimeout(timeout: java.time.Duration): ClientOptions = apply { callTimeout = timeout.toKotlinDuration() }

    /** Sets [connectTimeout], for Java. */
    public fun connectTimeout(timeout: java.time.Duration): ClientOptions =
        apply { connectTimeout = timeout.toKotlinDuration() }

    /** The options for the library, which validates them. */
    @JvmSynthetic
    internal fun write(to: Writer): Unit = to.clientOptions(
        endpoints = endpoints.map(String::encodeToByteArray),
        onlyEndpoints = onlyEndpoints,
        callTimeoutMs = callTimeout.asOptionMillis,
        connectTimeoutMs = connectTimeout.asOptionMillis,
        tlsCaFile = tlsCaFile.encodeToByteArray(),
        tlsCertFile = tlsCertFile.encodeToByteArray(),
        tlsKeyFile = tlsKeyFile.encodeToByteArray(),
        tlsCaPem = givenCaPem?.encodeToByteArray(),
        tlsCertPem = givenCertPem?.encodeToByteArray(),
        tlsKeyPem = givenKeyPem?.encodeToByteArray(),
        tlsServerName = tlsServerName.encodeToByteArray(),
        user = user.encodeToByteArray(),
        password = password.encodeToByteArray(),
        passwordFile = givenPasswordFile?.encodeToByteArray(),
        consistency = consistency.number,
        withoutSession = !sessions,
        monotonicReads = monotonicReads,
        followRestore = followRestore,
        callsInFlightMax = callsInFlightMax.asLimit,
        bytesInFlightMax = bytesInFlightMax.asLimit,
        ignoreEnvironment = ignoresEnvironment,
    )
}

/** Rounded up, because 0 is the default. */
private val Duration?.asOptionMillis: Long get() = this?.plus(999_999.nanoseconds)?.inWholeMilliseconds?.coerceAtLeast(1) ?: 0

/** 0 is the default. */
private val Int.asLimit: Long? get() = takeIf { it != 0 }?.let(Integer::toUnsignedLong)
