// The part of Protobuf that the messages between this package and the library need. A Protobuf package would be another
// dependency for every user to build, and its generated types no better than those below.

import Foundation

/// Writes a message, field by field.
struct Writer {
    /// Messages must be shorter than this: see ``message(_:_:)``.
    static let bytesMax = 1 << 28

    private(set) var bytes: [UInt8] = []
    /// Why the message must not be sent: it has an argument that the protocol cannot express.
    var invalidArgument: String?

    private mutating func varint(_ value: UInt64) {
        var rest = value
        while rest >= 0x80 {
            bytes.append(UInt8(truncatingIfNeeded: rest) | 0x80)
            rest >>= 7
        }
        bytes.append(UInt8(rest))
    }

    /// Writes a number; nothing if it is 0, which is the value of a missing field.
    mutating func number(_ field: Int, _ value: UInt64) {
        if value != 0 {
            numberOrZero(field, value)
        }
    }

    /// The same, but also if it is 0: for a field of a oneof.
    mutating func numberOrZero(_ field: Int, _ value: UInt64) {
        varint(UInt64(field) << 3)
        varint(value)
    }

    /// Writes an `int64`; nothing if it is 0.
    mutating func signed(_ field: Int, _ value: Int64) {
        number(field, UInt64(bitPattern: value))
    }

    /// The same, but also if it is 0: for an optional field.
    mutating func signedOrZero(_ field: Int, _ value: Int64) {
        numberOrZero(field, UInt64(bitPattern: value))
    }

    mutating func flag(_ field: Int, _ value: Bool) {
        number(field, value ? 1 : 0)
    }

    /// Writes bytes; nothing if they are empty.
    mutating func data(_ field: Int, _ value: Data) {
        if !value.isEmpty {
            dataOrEmpty(field, value)
        }
    }

    /// The same, but also if they are empty: for repeated fields and those of a oneof.
    mutating func dataOrEmpty(_ field: Int, _ value: Data) {
        varint(UInt64(field) << 3 | 2)
        varint(UInt64(value.count))
        value.withUnsafeBytes { bytes.append(contentsOf: $0) }
    }

    /// Appends a string without a field, for a request that is a string instead of a message.
    mutating func text(_ value: String) {
        bytes.append(contentsOf: value.utf8)
    }

    /// Writes a nested message.
    mutating func message(_ field: Int, _ write: (inout Writer) -> Void) {
        varint(UInt64(field) << 3 | 2)
        // Always four bytes, which hold every length below `bytesMax`: Protobuf allows longer encodings than necessary.
        let begun = bytes.count
        bytes.append(contentsOf: [0, 0, 0, 0])
        write(&self)
        let length = bytes.count - begun - 4
        for place in 0..<4 {
            bytes[begun + place] = UInt8(length >> (7 * place) & 0x7f) | (place < 3 ? 0x80 : 0)
        }
    }
}

/// A field of a message: its number and its value. The bytes are a part of the message, and valid while that is read.
struct Field {
    let id: Int
    var number: UInt64 = 0
    var bytes = UnsafeRawBufferPointer(start: nil, count: 0)

    var signed: Int64 { Int64(bitPattern: number) }
    var flag: Bool { number != 0 }
    var data: Data { Data(bytes) }
    var text: String { String(decoding: bytes, as: UTF8.self) }
}

/// What is made of an encoded message. Unknown fields are ignored: they come from a newer version.
protocol Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError)
}

extension Message {
    init(reading message: Data) throws(DEngineError) {
        // A `Result`, as the closure cannot throw a typed error.
        self = try message.withUnsafeBytes { bytes in
            Result { () throws(DEngineError) in try Self(reading: bytes) }
        }.get()
    }

    /// Reads a field; `nil` if it is absent.
    init?(reading bytes: UnsafeRawBufferPointer?) throws(DEngineError) {
        guard let bytes else { return nil }
        try self.init(reading: bytes)
    }

    /// Reads a repeated field.
    static func all(reading messages: [UnsafeRawBufferPointer]) throws(DEngineError) -> [Self] {
        var all: [Self] = []
        all.reserveCapacity(messages.count)
        for message in messages {
            all.append(try Self(reading: message))
        }
        return all
    }
}

/// An answer without a result.
struct Done: Message {
    init(reading bytes: UnsafeRawBufferPointer) {}
}

/// The fields of a message, one after the other.
struct Fields {
    private var rest: UnsafeRawBufferPointer

    init(_ message: UnsafeRawBufferPointer) {
        rest = message
    }

    mutating func next() throws(DEngineError) -> Field? {
        if rest.isEmpty {
            return nil
        }
        let key = try varint()
        var field = Field(id: Int(key >> 3))
        switch key & 7 {
        case 0:
            field.number = try varint()
        case 1:
            field.number = UInt64(littleEndian: try take(8).loadUnaligned(as: UInt64.self))
        case 2:
            field.bytes = try take(varint())
        case 5:
            field.number = UInt64(UInt32(littleEndian: try take(4).loadUnaligned(as: UInt32.self)))
        default:
            throw .malformed
        }
        return field
    }

    consuming func forEach(_ body: (Field) throws(DEngineError) -> Void) throws(DEngineError) {
        while let field = try next() {
            try body(field)
        }
    }

    private mutating func take(_ count: UInt64) throws(DEngineError) -> UnsafeRawBufferPointer {
        guard count <= rest.count else { throw .malformed }
        let taken = UnsafeRawBufferPointer(rebasing: rest[..<Int(count)])
        rest = UnsafeRawBufferPointer(rebasing: rest[Int(count)...])
        return taken
    }

    private mutating func varint() throws(DEngineError) -> UInt64 {
        var value: UInt64 = 0
        for (place, byte) in rest.prefix(10).enumerated() {
            value |= UInt64(byte & 0x7f) << (7 * place)
            if byte < 0x80 {
                rest = UnsafeRawBufferPointer(rebasing: rest[(place + 1)...])
                return value
            }
        }
        throw .malformed
    }
}

extension DEngineError {
    static let malformed = DEngineError(.internal, .unknown, "the library's response is not a valid protobuf message")
}
