import Foundation

/// The parameters of a client's initializer. `DEngineTesting` sets them, too.
package struct ClientOptions {
    var endpoints: [String]
    var onlyEndpoints = false
    var tls: Client.TLS
    var user: String?
    var password: String?
    var passwordFile: String?
    var callTimeout: Duration
    var connectTimeout = Duration.zero
    var consistency: Consistency?
    var monotonicReads: Bool
    var followRestore: Bool
    var ignoreEnvironment = false

    /// The message for the library, which validates it.
    func encoded() -> Data {
        func bytes(_ text: String?) -> Data { Data((text ?? "").utf8) }
        var message = Writer()
        message.clientOptions(
            endpoints: endpoints.map(bytes), onlyEndpoints: onlyEndpoints, callTimeoutMs: callTimeout.milliseconds,
            connectTimeoutMs: connectTimeout == .zero ? 0 : connectTimeout.milliseconds, tlsCaFile: bytes(tls.caFile),
            tlsCertFile: bytes(tls.certificateFile), tlsKeyFile: bytes(tls.keyFile), tlsCaPem: tls.caPEM?.dEngineBytes,
            tlsCertPem: tls.certificatePEM?.dEngineBytes, tlsKeyPem: tls.keyPEM?.dEngineBytes,
            tlsServerName: bytes(tls.serverName), user: bytes(user), password: bytes(password),
            passwordFile: passwordFile?.dEngineBytes, consistency: consistency?.number ?? 0, withoutSession: false,
            monotonicReads: monotonicReads, followRestore: followRestore, callsInFlightMax: nil, bytesInFlightMax: nil,
            ignoreEnvironment: ignoreEnvironment)
        return Data(message.bytes)
    }
}

extension ClientOptions {
    /// The options of a test cluster's client, which takes none from the environment.
    package static func isolated(
        endpoints: [String], tls: Client.TLS, user: String?, password: String?, passwordFile: String?,
        callTimeout: Duration, consistency: Consistency?, monotonicReads: Bool, followRestore: Bool
    ) -> ClientOptions {
        ClientOptions(
            endpoints: endpoints, tls: tls, user: user, password: password, passwordFile: passwordFile,
            callTimeout: callTimeout, consistency: consistency, monotonicReads: monotonicReads,
            followRestore: followRestore, ignoreEnvironment: true)
    }
}
