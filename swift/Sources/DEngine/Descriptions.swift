// Keys and values as text. `Data` prints only its length, and so would every type that contains it.

import Foundation

extension KeyValue: CustomStringConvertible {
    /// The key decoded as UTF-8. Invalid bytes become U+FFFD.
    public var keyText: String { String(decoding: key, as: UTF8.self) }

    /// The value decoded as UTF-8. Invalid bytes become U+FFFD.
    public var valueText: String { String(decoding: value, as: UTF8.self) }

    /// All fields, with the key and the value as quoted text, or in hexadecimal if they are not UTF-8.
    public var description: String {
        "KeyValue(key: \(quoted(key)), value: \(quoted(value)), createRevision: \(createRevision), "
            + "modRevision: \(modRevision), version: \(version), lease: \(lease?.description ?? "nil"))"
    }
}

extension Watch.Event: CustomStringConvertible {
    /// The key that changed, decoded as UTF-8. Invalid bytes become U+FFFD.
    public var keyText: String { String(decoding: key, as: UTF8.self) }

    /// The change, with keys and values as in ``KeyValue/description``.
    public var description: String {
        switch self {
        case .put(let keyValue, let previous): "put(\(keyValue), previous: \(previous?.description ?? "nil"))"
        case .delete(let key, let revision, let previous):
            "delete(key: \(quoted(key)), revision: \(revision), previous: \(previous?.description ?? "nil"))"
        }
    }
}

extension KeyChange: CustomStringConvertible {
    /// The key that changed, decoded as UTF-8. Invalid bytes become U+FFFD.
    public var keyText: String { String(decoding: key, as: UTF8.self) }

    /// All fields, with keys and values as in ``KeyValue/description``.
    public var description: String {
        """
        KeyChange(key: \(quoted(key)), revision: \(revision), keyValue: \(keyValue?.description ?? "nil"), \
        previous: \(previous?.description ?? "nil"), time: \(time?.description ?? "nil"), \
        author: \(author?.debugDescription ?? "nil"), isExpired: \(isExpired))
        """
    }
}

extension KeyRange: CustomStringConvertible {
    /// The bounds, as keys are in ``KeyValue/description``.
    public var description: String { "KeyRange(start: \(quoted(start)), end: \(quoted(end)))" }
}

extension GetManyResponse: CustomStringConvertible {
    /// The header, and the keys that exist.
    public var description: String { "GetManyResponse(header: \(header), keyValues: \(keyValues))" }
}

extension LeaseStatus: CustomStringConvertible {
    /// All fields, with keys as in ``KeyValue/description``.
    public var description: String {
        "LeaseStatus(id: \(id), ttl: \(ttl), remaining: \(remaining), keyCount: \(keyCount), "
            + "keys: [\(keys.map(quoted).joined(separator: ", "))])"
    }
}

extension ElectionLeader: CustomStringConvertible {
    /// The value decoded as UTF-8. Invalid bytes become U+FFFD.
    public var valueText: String { String(decoding: value, as: UTF8.self) }

    /// The value as in ``KeyValue/description``, and the token.
    public var description: String { "ElectionLeader(value: \(quoted(value)), token: \(token))" }
}

private func quoted(_ bytes: Data) -> String {
    if let text = String(validating: bytes, as: UTF8.self) {
        return text.debugDescription
    }
    return "0x" + bytes.map { String(format: "%02x", $0) }.joined()
}
