package dengine.internal

import com.sun.jna.Pointer
import dengine.Bytes
import dengine.CacheState
import dengine.DEngineException
import dengine.KeyValue
import dengine.Keys
import dengine.Resource
import dengine.error
import dengine.internal.generated.NativeCacheState
import dengine.internal.generated.NativeClient
import dengine.internal.generated.NativeGenerations
import dengine.internal.generated.OpenedMessage
import dengine.keyValue
import dengine.keyValues
import java.lang.invoke.MethodHandles
import java.lang.invoke.VarHandle
import java.lang.ref.Reference
import java.nio.ByteBuffer
import java.nio.ByteOrder
import java.util.concurrent.ConcurrentHashMap

/**
 * The contents of a cache in the library, and the decoded results of earlier reads: see "Reading a cache" in
 * docs/internals/clients.md. Threads may share it.
 */
internal class LocalCopy(private val native: NativeClient, private val resource: Resource, generations: NativeGenerations) {
    private val table = GenerationTable(generations)

    /** By a `String` or by [Bytes], which never equal each other. */
    private val keys = Results<Any, KeyValue?>(table)
    private val ranges = Results<Keys, List<KeyValue>>(table)

    private val handle: ULong get() = resource.handle.toULong()

    fun get(key: String): KeyValue? {
        val kept = keys.current(key) ?: return readKey(key, key.encodeToByteArray())
        return kept.result
    }

    fun get(key: ByteArray): KeyValue? {
        // The caller may change its array later.
        val kept = keys.current(Bytes(key)) ?: return key.copyOf().let { readKey(Bytes(it), it) }
        return kept.result
    }

    /** Returns a list that the caller may change. */
    fun range(range: Keys): List<KeyValue> {
        ranges.current(range)?.let { return ArrayList(it.result) }
        val request = Writer().apply(range::write)
        val found = read(request.bytes, request.size) { native.cached(handle, it, request.size.toULong()) }
        val kvs = found.kvs.keyValues()
        return if (ranges.offer(range, found, kvs)) ArrayList(kvs) else kvs
    }

    /** Frees the decoded results. */
    fun clear() {
        keys.clear()
        ranges.clear()
    }

    private fun readKey(id: Any, key: ByteArray): KeyValue? {
        val found = read(key, key.size) { native.cachedKey(handle, it, key.size.toULong()) }
        return found.kvs.firstOrNull()?.keyValue().also { keys.offer(id, found, it) }
    }

    /** Gives [call] a buffer that begins with [size] bytes of [request], until the response fits. Throws the read's failure. */
    private inline fun read(request: ByteArray, size: Int, call: (ByteBuffer) -> ULong): OpenedMessage {
        var needed = size
        while (true) {
            withRoom(needed) { room ->
                needed = Math.toIntExact(call(room.bytes.clear().put(request, 0, size).clear()).toLong())
                // Otherwise the garbage collector could end the cache during the call.
                Reference.reachabilityFence(resource)
                if (needed <= room.bytes.capacity()) {
                    val found = OpenedMessage(Reader(room.copyTo(ByteArray(needed))))
                    found.failure?.let { throw it.error() }
                    return found
                }
            }
        }
    }

    val isLoaded: Boolean get() = native.cacheIsLoaded(handle)

    val revision: Long get() = native.cacheRevision(handle).toLong()

    val error: DEngineException? get() = native.cacheError(handle)?.let { Reader(it).error() }

    val state: CacheState
        get() = when (native.cacheState(handle)) {
            NativeCacheState.FRESH -> CacheState.FRESH
            NativeCacheState.STALE -> CacheState.STALE
            NativeCacheState.ENDED -> CacheState.ENDED
        }
}

/** The result of a read, which is current as long as [slot] has [generation]. */
private class Kept<T>(val slot: Int, val generation: Long, val result: T)

/** The results that the library has said to keep. A race between threads costs at most another read from the library. */
private class Results<K : Any, T>(private val table: GenerationTable) {
    private val kept = ConcurrentHashMap<K, Kept<T>>()

    /** The library bounds the memory of the results by beginning a new round. */
    @Volatile
    private var round = 0L

    fun current(id: K): Kept<T>? = kept[id]?.takeIf { table[it.slot] == it.generation }

    /** Returns whether [result], which was decoded from [response], is now kept. It must not be changed then. */
    fun offer(id: K, response: OpenedMessage, result: T): Boolean {
        if (response.round != round) {
            round = response.round
            clear()
        }
        if (response.generation == 0L) return false
        kept[id] = Kept(response.slot.toInt(), response.generation, result)
        return true
    }

    fun clear(): Unit = kept.clear()
}

private val LONGS: VarHandle = MethodHandles.byteBufferViewVarHandle(LongArray::class.java, ByteOrder.nativeOrder())

/** Generations in native memory. Only the garbage collector frees [owner], because a read may race with a close. */
private class GenerationTable(private val owner: NativeGenerations) {
    private val slots: ByteBuffer = Pointer(owner.address().toLong()).getByteBuffer(0, owner.size().toLong())

    operator fun get(slot: Int): Long {
        // The compiler could move a plain read out of the caller's loop, which would then never see a change.
        val generation = LONGS.getAcquire(slots, slot * Long.SIZE_BYTES) as Long
        Reference.reachabilityFence(owner)
        return generation
    }
}
