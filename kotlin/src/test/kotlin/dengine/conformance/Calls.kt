package dengine.conformance

import dengine.Change
import dengine.Condition
import dengine.Consistency
import dengine.KeyValue
import dengine.Keys
import dengine.Operation
import dengine.RegistrationState
import dengine.UpdateResponse
import dengine.WriteCondition
import io.opentelemetry.api.trace.Span
import io.opentelemetry.api.trace.SpanContext
import io.opentelemetry.api.trace.TraceFlags
import io.opentelemetry.api.trace.TraceState
import io.opentelemetry.extension.kotlin.asContextElement
import java.io.IOException
import java.time.Instant
import java.util.concurrent.atomic.AtomicLong
import kotlin.time.Duration
import kotlinx.coroutines.CompletableDeferred
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.Job
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.channels.Channel
import kotlinx.coroutines.completeWith
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.job
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext
import kotlinx.serialization.json.JsonObject

/** Makes the calls of commands with one client. */
internal interface Calls {
    suspend fun make(operation: String, with: Args, timeout: Duration?): JsonObject
}

/** Runs [work] in the span of a `traceparent` header, if there is one. */
internal suspend fun <T> inSpan(traceparent: String, work: suspend () -> T): T {
    if (traceparent.isEmpty()) return work()
    val (trace, parent, flags) = traceparent.split('-').drop(1)
    val span = Span.wrap(SpanContext.create(trace, parent, TraceFlags.fromHex(flags, 0), TraceState.getDefault()))
    return withContext(span.asContextElement()) { work() }
}

/** Finishes a run [directly], or by a [block] whose work returns or throws. */
internal inline fun finish(with: Args, directly: (String?) -> Unit, block: (Runnable) -> Unit): JsonObject = try {
    val error = with.text("error").takeIf { with.flag("failed") }
    done { if (with.flag("block")) block(Runnable { if (error != null) throw IOException(error) }) else directly(error) }
} catch (_: IOException) {
    answer()
}

/** The work of a `lead` command. */
internal class Terms(private val with: Args) {
    private val begun = AtomicLong()

    /** Begins a term: [put] writes its number, and [wait] waits until the work is told to stop. */
    suspend fun work(put: suspend (key: ByteArray, value: ByteArray) -> Unit, wait: suspend () -> Unit) {
        val term = begun.incrementAndGet()
        put(with.bytes("key"), "$term".encodeToByteArray())
        when (with.texts("work").take(term.toInt()).last()) {
            "wait" -> wait()
            "fail" -> throw IOException("planned failure")
        }
    }

    fun answer(finished: Boolean): JsonObject = answer("terms" to begun.get(), "finished" to finished)
}

/** The function of an `update_key` command. */
internal class Attempts(val with: Args) {
    val failure = IOException("planned failure")
    var calls = 0L

    /** Runs the function once. [interfere] overwrites the key. */
    inline fun change(current: KeyValue?, interfere: (key: ByteArray, value: ByteArray) -> Unit): Change {
        if (calls++ < with.number("interfere")) interfere(with.bytes("key"), "x".encodeToByteArray())
        return when (with.text("work")) {
            "append" -> Change.put((current?.value?.toByteArray() ?: ByteArray(0)) + with.bytes("value"))
            "delete" -> Change.delete()
            "keep" -> Change.keep()
            else -> throw failure
        }
    }

    inline fun answerOf(update: Attempts.() -> UpdateResponse): JsonObject {
        val done = runCatching { update() }.onFailure { if (it !== failure) throw it }.getOrNull()
        return answer("revision" to (done?.revision ?: 0L), "changed" to (done?.changed == true), "kv" to done?.kv, "calls" to calls)
    }
}

/** The body of a block. It runs the work of commands, and ends only at [leave]. */
internal class Block {
    private val steps = Channel<suspend () -> Unit>(Channel.UNLIMITED)
    private val entered = CompletableDeferred<Any>()
    private val ended = CompletableDeferred<Unit>()

    /** Completes when the body is told to stop. */
    val stopped = CompletableDeferred<Unit>()

    /** Starts a [block] that calls [body], and returns what it holds. */
    suspend fun enter(block: suspend Block.() -> Unit): Any {
        CoroutineScope(Dispatchers.IO).launch {
            ended.completeWith(runCatching { block() }.onFailure(entered::completeExceptionally))
        }
        return entered.await()
    }

    suspend fun body(hold: Any) {
        val work = Job(currentCoroutineContext().job)
        work.invokeOnCompletion { if (it != null) stopped.complete(Unit) }
        try {
            withContext(NonCancellable) {
                entered.complete(hold)
                for (step in steps) step()
            }
        } finally {
            work.complete()
        }
    }

    suspend fun inside(work: suspend () -> Unit) {
        val done = CompletableDeferred<Unit>()
        steps.send { done.completeWith(runCatching { work() }) }
        done.await()
    }

    /** Lets the body return or throw an [error], and throws what the block throws. */
    suspend fun leave(error: String? = null) {
        steps.close(error?.let { IOException(it) })
        ended.await()
    }
}

internal fun Args.scheduled(): Instant = Instant.ofEpochMilli(number("scheduled_ms"))

internal fun Args.keys() = Keys.between(bytes("start"), bytes("end"))

internal fun Args.deletedKeys(): Keys = when {
    flag("all") -> Keys.all()
    has("prefix") -> Keys.prefix(bytes("prefix"))
    else -> keys()
}

internal fun Args.historyKeys(): Keys = if (has("key")) Keys.key(bytes("key")) else Keys.prefix(bytes("prefix"))

internal fun Args.cursor(): String? = text("cursor").ifEmpty { null }

internal fun Args.manyKeys(): Array<ByteArray> = texts("keys").map { it.toByteArray(Charsets.ISO_8859_1) }.toTypedArray()

internal fun Args.expected(): ByteArray? = if (has("expected")) bytes("expected") else null

internal fun Args.writeCondition(): WriteCondition =
    if (has("if_revision")) WriteCondition.ifRevision(number("if_revision")) else WriteCondition.ifAbsent()

internal fun Args.consistency(): Consistency? = Consistency.entries.find { it.name.lowercase() == text("consistency") }

internal fun Args.awaitedState(): RegistrationState? = RegistrationState.entries.find { it.name.lowercase() == text("until") }

internal fun conditions(with: Args): List<Condition> = with.all("compare").map { compare ->
    val key = compare.bytes("key")
    val relation = compare.text("relation")
    val targets = mapOf(
        "version" to Condition.version(key),
        "create_revision" to Condition.createRevision(key),
        "mod_revision" to Condition.modRevision(key),
        "lease" to Condition.lease(key),
    )
    val named = targets.keys.find(compare::has)
    if (named == null) {
        val (target, value) = Condition.value(key) to compare.bytes("value")
        when (relation) {
            "equal" -> target equalTo value
            "not_equal" -> target notEqualTo value
            "less" -> target lessThan value
            else -> target greaterThan value
        }
    } else {
        val (target, number) = targets.getValue(named) to compare.number(named)
        when (relation) {
            "equal" -> target equalTo number
            "not_equal" -> target notEqualTo number
            "less" -> target lessThan number
            else -> target greaterThan number
        }
    }
}

internal fun operations(with: Args, branch: String): List<Operation> = with.all(branch).map { operation ->
    val (name, args) = operation.only()
    val returnPrevious = args.flag("return_previous")
    when (name) {
        "put" -> Operation.put(
            args.bytes("key"), args.bytes("value"), args.number("lease"), args.duration("ttl_ms"), returnPrevious,
        )
        "get" -> Operation.get(args.bytes("key"))
        "range" ->
            Operation.range(args.keys(), args.number("limit"), args.flag("descending"), args.flag("keys_only"))
        "delete" -> Operation.delete(args.bytes("key"), returnPrevious)
        "delete_range" -> Operation.deleteRange(args.deletedKeys(), returnPrevious)
        "increment" -> Operation.increment(
            args.bytes("key"), checkNotNull(args.signed("delta")), args.signed("min"), args.signed("max"), args.duration("ttl_ms"),
        )
        "txn" -> Operation.txn(conditions(args), operations(args, "then"), operations(args, "otherwise"))
        else -> error("no operation is called $name")
    }
}
