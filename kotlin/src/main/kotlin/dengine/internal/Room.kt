package dengine.internal

import com.sun.jna.Memory
import java.nio.ByteBuffer
import java.util.concurrent.atomic.AtomicReferenceArray

private const val BYTES_MIN = 4096

/** Larger memory is freed after its use. */
private const val BYTES_KEPT_MAX = 1 shl 20

/** Memory that no thread uses at the moment. A blocking queue would take a lock: see [Queue]. */
private val spare = AtomicReferenceArray<Room?>(16)

/**
 * Native memory. [free] it, as the garbage collector does not know how large it is.
 *
 * It is a subclass to reach `dispose`, because Quarkus selects JNA 5.8, which has no `Memory.close`.
 */
internal class Room(capacity: Int) : Memory(capacity.toLong()) {
    val bytes: ByteBuffer = getByteBuffer(0, capacity.toLong())

    /** Copies the first bytes to the heap. */
    fun copyTo(array: ByteArray): ByteArray = array.also { bytes.clear().get(it) }

    fun free(): Unit = dispose()
}

/** Lends at least [size] bytes of native memory to [use]. */
internal inline fun <T> withRoom(size: Int, use: (Room) -> T): T {
    val room = takeRoom(size)
    try {
        return use(room)
    } finally {
        keepOrFree(room)
    }
}

internal fun takeRoom(size: Int): Room {
    for (slot in 0 until spare.length()) {
        val room = spare[slot]?.takeIf { spare.compareAndSet(slot, it, null) } ?: continue
        if (room.bytes.capacity() >= size) return room
        room.free()
        break
    }
    return Room(maxOf(size, BYTES_MIN))
}

internal fun keepOrFree(room: Room) {
    val isKept = room.bytes.capacity() <= BYTES_KEPT_MAX && (0 until spare.length()).any { spare.compareAndSet(it, null, room) }
    if (!isKept) room.free()
}
