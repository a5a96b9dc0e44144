package dengine.internal

import dengine.Bytes
import dengine.DEngineException
import dengine.ErrorKind
import dengine.Outcome
import java.util.Arrays

// The part of Protobuf that the messages of the protocol's pipeline need. The official library would be larger than
// everything else here, and could clash with the program's version of it.

private const val VARINT = 0
private const val FIXED_64 = 1
private const val BYTES = 2
private const val FIXED_32 = 5

/** The length from which a message's length needs more than four bytes. A request has to be far shorter. */
private const val MESSAGE_BYTES_MAX = 1 shl 28

/** Writes messages, one after the other. */
internal class Writer {
    var bytes = ByteArray(256)
        private set
    var size = 0
        private set

    /** Writes a number; nothing if it is 0, which is the value of a missing field. */
    fun number(field: Int, value: Long) {
        if (value != 0L) zero(field, value)
    }

    /** The same, but also if it is 0: for a field of a oneof. */
    fun zero(field: Int, value: Long) {
        varint(field.toLong() shl 3 or VARINT.toLong())
        varint(value)
    }

    fun flag(field: Int, value: Boolean) {
        if (value) number(field, 1)
    }

    /** Writes bytes; nothing if they are empty. */
    fun bytes(field: Int, value: ByteArray) {
        if (value.isNotEmpty()) element(field, value)
    }

    /** The same, but also if they are empty: for repeated fields and those of a oneof. */
    fun element(field: Int, value: ByteArray) {
        varint(field.toLong() shl 3 or BYTES.toLong())
        varint(value.size.toLong())
        append(value)
    }

    /** Writes a nested message. */
    inline fun message(field: Int, content: Writer.() -> Unit) {
        val begun = begin(field)
        content()
        end(begun)
    }

    fun begin(field: Int): Int {
        varint(field.toLong() shl 3 or BYTES.toLong())
        reserve(4)
        size += 4
        return size
    }

    /**
     * Writes the length of a nested message, always in four bytes, as Protobuf allows longer encodings than necessary.
     */
    fun end(begun: Int) {
        val length = size - begun
        checkLength(length)
        bytes[begun - 4] = (length or 0x80).toByte()
        bytes[begun - 3] = (length shr 7 or 0x80).toByte()
        bytes[begun - 2] = (length shr 14 or 0x80).toByte()
        bytes[begun - 1] = (length shr 21 and 0x7f).toByte()
    }

    /** Appends bytes without a field. */
    fun append(value: ByteArray) {
        checkLength(value.size)
        reserve(value.size)
        System.arraycopy(value, 0, bytes, size, value.size)
        size += value.size
    }

    private fun varint(value: Long) {
        reserve(10)
        var rest = value
        while (rest and 0x7f.inv() != 0L) {
            bytes[size++] = (rest.toInt() or 0x80).toByte()
            rest = rest ushr 7
        }
        bytes[size++] = rest.toByte()
    }

    private fun checkLength(length: Int) {
        if (length >= MESSAGE_BYTES_MAX) {
            throw DEngineException(ErrorKind.INVALID_ARGUMENT, Outcome.NOT_APPLIED, "a request of $length bytes is too long")
        }
    }

    private fun reserve(count: Int) {
        if (bytes.size - size < count) {
            bytes = bytes.copyOf(Math.addExact(size, maxOf(count, size)))
        }
    }
}

/** The fields of a message, one after the other: `while (next()) when (field) { … }`. */
internal class Reader(private val bytes: ByteArray, start: Int = 0, private val end: Int = bytes.size) {
    /** Where the next field begins. */
    var at = start
        private set

    /** The number of the field. */
    var field = 0
        private set

    /** The value of a number; the length of everything else. */
    var number = 0L
        private set

    /** Where the value begins, if it is not a number. */
    private var start = 0

    fun next(): Boolean {
        if (at >= end) return false
        val key = varint().toInt()
        field = key ushr 3
        when (key and 7) {
            VARINT -> number = varint()
            FIXED_64 -> number = fixed(8)
            FIXED_32 -> number = fixed(4)
            BYTES -> {
                number = varint()
                start = at
                if (number !in 0..end - at) malformed()
                at += number.toInt()
            }
            else -> malformed()
        }
        return true
    }

    val flag: Boolean get() = number != 0L

    fun bytes(): Bytes = Bytes(Arrays.copyOfRange(bytes, start, start + number.toInt()))

    fun text(): String = bytes.decodeToString(start, start + number.toInt())

    /** The field as a message of its own. */
    fun message(): Reader = Reader(bytes, start, start + number.toInt())

    private fun varint(): Long {
        var value = 0L
        for (shift in 0..63 step 7) {
            if (at >= end) malformed()
            val next = bytes[at++].toLong()
            value = value or (next and 0x7f shl shift)
            if (next >= 0) return value
        }
        malformed()
    }

    private fun fixed(count: Int): Long {
        if (end - at < count) malformed()
        var value = 0L
        for (place in 0 until count) value = value or (bytes[at++].toLong() and 0xff shl 8 * place)
        return value
    }

    private fun malformed(): Nothing =
        throw DEngineException(ErrorKind.INTERNAL, Outcome.UNKNOWN, "the library's response is not a valid protobuf message")
}
