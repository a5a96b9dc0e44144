package dengine.javaapi

import dengine.Client
import dengine.ClientOptions
import dengine.Consistency
import dengine.wait
import java.nio.file.Path
import java.time.Duration
import java.util.Arrays

/** Builds a [DEngineClient]. [ClientOptions] describes the default and the environment variable of each option. */
public class DEngineClientBuilder internal constructor(private val options: ClientOptions) {
    /** The nodes for the initial connection, `host:port`. One reachable node is enough. Default: `D_ENGINE_ENDPOINTS`. */
    public fun endpoints(vararg endpoints: String): DEngineClientBuilder = endpoints(Arrays.asList(*endpoints))

    /** Like the other overload, with a list. */
    public fun endpoints(endpoints: List<String>): DEngineClientBuilder = apply { options.endpoints = ArrayList(endpoints) }

    /** Whether to connect to the endpoints only, and not to the addresses that the nodes report. Use it behind a proxy. */
    public fun onlyEndpoints(enabled: Boolean): DEngineClientBuilder = apply { options.onlyEndpoints = enabled }

    /** The timeout of requests, except for the wait for a lock or a leadership. */
    public fun callTimeout(timeout: Duration): DEngineClientBuilder = apply { options.callTimeout(timeout) }

    /** The timeout of one connection attempt. */
    public fun connectTimeout(timeout: Duration): DEngineClientBuilder = apply { options.connectTimeout(timeout) }

    /** Enables TLS, with the PEM file of the CA that issued the server certificates. */
    public fun tlsCa(file: Path): DEngineClientBuilder = apply { options.tlsCaFile = file.toString() }

    /** The PEM files of the client certificate and its private key, for mutual TLS. */
    public fun tlsIdentity(certificate: Path, key: Path): DEngineClientBuilder = apply {
        options.tlsCertFile = certificate.toString()
        options.tlsKeyFile = key.toString()
    }

    /** Like [tlsCa], with PEM text, which must not be empty. */
    public fun tlsCaPem(pem: String): DEngineClientBuilder = apply { options.tlsCaPem = pem }

    /** Like [tlsIdentity], with PEM text, which must not be empty. */
    public fun tlsIdentityPem(certificate: String, key: String): DEngineClientBuilder = apply {
        options.tlsCertPem = certificate
        options.tlsKeyPem = key
    }

    /** The name expected in the server certificates. */
    public fun tlsServerName(name: String): DEngineClientBuilder = apply { options.tlsServerName = name }

    /** The user to authenticate as. */
    public fun user(user: String): DEngineClientBuilder = apply { options.user = user }

    /** The user's password. */
    public fun password(password: String): DEngineClientBuilder = apply { options.password = password }

    /** The file with the password, in place of [password]. It is read each time that the client authenticates. */
    public fun passwordFile(file: Path): DEngineClientBuilder = apply { options.passwordFile = file.toString() }

    /** The default consistency of reads. */
    public fun consistency(consistency: Consistency): DEngineClientBuilder = apply { options.consistency = consistency }

    /** Whether to use a session, which deduplicates retries so that a write is never applied twice. */
    public fun sessions(enabled: Boolean): DEngineClientBuilder = apply { options.sessions = enabled }

    /** Whether reads never return older state than the client has already seen. */
    public fun monotonicReads(enabled: Boolean): DEngineClientBuilder = apply { options.monotonicReads = enabled }

    /** Whether registrations, caches, observers and candidates continue after the cluster was restored from a backup. */
    public fun followRestore(enabled: Boolean): DEngineClientBuilder = apply { options.followRestore = enabled }

    /** The maximum number of requests in flight. Further requests wait. */
    public fun callsInFlightMax(calls: Int): DEngineClientBuilder = apply { options.callsInFlightMax = calls }

    /** The maximum total size of the requests in flight. Further requests wait. */
    public fun bytesInFlightMax(bytes: Int): DEngineClientBuilder = apply { options.bytesInFlightMax = bytes }

    /** Receives warnings, and events such as a new leader. Default: the logger named `dengine`. */
    public fun logger(logger: System.Logger): DEngineClientBuilder = apply { options.logger = logger }

    /** Creates the client without waiting for a connection. Fails with `INVALID_ARGUMENT` if an option is invalid. */
    public fun build(): DEngineClient = DEngineClient(Client(options), timeout = null)

    /** Like [build], but waits for the cluster. It fails if no node responds within the call timeout, or rejects the client. */
    public fun connect(): DEngineClient = DEngineClient(wait { Client.connect(options) }, timeout = null)
}
