extension Client {
    /// Options for TLS.
    ///
    /// Files are in PEM format. They are read again for each connection, so renewed certificates take effect
    /// automatically. If any option is set, here or in the environment, all connections use TLS.
    public struct TLS: Sendable {
        /// The file of the CA that issued the servers' certificates. Default: `D_ENGINE_TLS_CA`. System CAs are not
        /// trusted.
        public var caFile: String?
        /// The file of the client certificate, for mutual TLS. Default: `D_ENGINE_TLS_CERT`.
        public var certificateFile: String?
        /// The file of the client certificate's private key. Default: `D_ENGINE_TLS_KEY`.
        public var keyFile: String?
        /// The CA as PEM text, in place of ``caFile``.
        public var caPEM: (any DEngineBytes)?
        /// The client certificate as PEM text, in place of ``certificateFile``.
        public var certificatePEM: (any DEngineBytes)?
        /// Its private key as PEM text, in place of ``keyFile``. Printing the options does not show it.
        public var keyPEM: (any DEngineBytes)?
        /// The name expected in every server's certificate, instead of the host of its address. Default:
        /// `D_ENGINE_TLS_SERVER_NAME`.
        public var serverName: String?

        /// Creates TLS options. Those that are `nil` are read from the environment.
        public init(
            caFile: String? = nil, certificateFile: String? = nil, keyFile: String? = nil,
            caPEM: (any DEngineBytes)? = nil, certificatePEM: (any DEngineBytes)? = nil,
            keyPEM: (any DEngineBytes)? = nil, serverName: String? = nil
        ) {
            self.caFile = caFile
            self.certificateFile = certificateFile
            self.keyFile = keyFile
            self.caPEM = caPEM
            self.certificatePEM = certificatePEM
            self.keyPEM = keyPEM
            self.serverName = serverName
        }
    }
}

extension Client.TLS: CustomStringConvertible, CustomReflectable {
    /// The options that are set, without their PEM text.
    public var description: String {
        "TLS(\(shown.map { "\($0.name): \($0.value)" }.joined(separator: ", ")))"
    }

    /// The same for `dump` and for the messages of failed tests.
    public var customMirror: Mirror {
        Mirror(self, children: shown.map { option -> Mirror.Child in (option.name, option.value) })
    }

    private var shown: [(name: String, value: String)] {
        func hidden(_ pem: (any DEngineBytes)?) -> String? { pem == nil ? nil : "<hidden>" }
        let all: KeyValuePairs<String, String?> = [
            "caFile": caFile, "certificateFile": certificateFile, "keyFile": keyFile, "caPEM": hidden(caPEM),
            "certificatePEM": hidden(certificatePEM), "keyPEM": hidden(keyPEM), "serverName": serverName,
        ]
        return all.compactMap { name, value in value.map { (name: name, value: $0) } }
    }
}
