package dengine.conformance

import dengine.DEngineException
import dengine.FencingToken
import dengine.Outcome
import java.util.concurrent.ConcurrentHashMap
import java.util.concurrent.atomic.AtomicLong
import kotlin.math.sign
import kotlin.time.Duration.Companion.milliseconds
import kotlin.time.TimeSource
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.DelicateCoroutinesApi
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.Job
import kotlinx.coroutines.launch
import kotlinx.serialization.json.Json
import kotlinx.serialization.json.JsonObject
import kotlinx.serialization.json.JsonPrimitive
import kotlinx.serialization.json.buildJsonObject
import kotlinx.serialization.json.jsonObject
import kotlinx.serialization.json.put
import kotlinx.serialization.json.putJsonArray

/**
 * The driver for the conformance suite of all languages, tests/conformance. Its argument names the client, `kotlin` or `java`.
 * It executes commands, each a line of JSON, in a coroutine for each, and answers each with its id.
 */
fun main(arguments: Array<String>) {
    val driver = Driver(isJava = arguments.single() == "java")
    while (true) {
        val line = readlnOrNull() ?: return
        if (!driver.begin(Json.parseToJsonElement(line).jsonObject)) return
    }
}

internal class Driver(private val isJava: Boolean) {
    private val scope = CoroutineScope(Dispatchers.Default)
    private val clients = ConcurrentHashMap<String, Calls>()
    private val calls = ConcurrentHashMap<Long, Job>()
    private val opened = ConcurrentHashMap<Long, Any>()
    private val last = AtomicLong()

    /** Starts a command. Returns false if it ends the program. */
    @OptIn(DelicateCoroutinesApi::class)
    fun begin(line: JsonObject): Boolean {
        val said = Args(line)
        if (said.text("do") == "exit") return false
        // `ATOMIC`, so that it answers even if it is cancelled at once.
        val call = scope.launch(start = CoroutineStart.ATOMIC) { say(answer(said)) }
        calls[said.number("id")] = call
        return true
    }

    private suspend fun answer(said: Args): JsonObject = buildJsonObject {
        put("id", said.number("id"))
        try {
            put("answer", execute(said))
        } catch (error: DEngineException) {
            put("error", failure(error))
        } catch (cancelled: CancellationException) {
            put("error", failure(generateSequence<Throwable>(cancelled) { it.cause }.firstNotNullOf { it as? DEngineException }))
        }
    }

    private fun say(answer: JsonObject) {
        synchronized(this) { println(answer) }
    }

    /** Keeps an open resource, and gives it a handle. */
    fun keep(resource: Any): Long = last.incrementAndGet().also { opened[it] = resource }

    fun find(handle: Long): Any = opened.getValue(handle)

    private suspend fun execute(said: Args): JsonObject {
        val with = said.args("with")
        when (said.text("do")) {
            "hello" -> return buildJsonObject {
                put("schema", 1)
                putJsonArray("can") { FEATURES.forEach { add(JsonPrimitive(it)) } }
            }
            "open" -> clients[said.text("client")] = if (isJava) JavaCalls.open(this, with) else KotlinCalls.open(this, with)
            "token" -> return token(with)
            "cancel" -> calls[with.number("id")]?.cancel()
            "idle" -> {
                val begun = TimeSource.Monotonic.markNow()
                while (begun.elapsedNow() < with.number("ms").milliseconds) Thread.onSpinWait()
            }
            else -> return inSpan(with.text("traceparent")) {
                clients.getValue(said.text("client")).make(said.text("do"), with, said.timeout())
            }
        }
        return JsonObject(emptyMap())
    }
}

private val FEATURES = listOf(
    "cancel", "history", "jobs", "lead", "lease_id", "namespace", "readiness", "secrets", "stop",
    "update_key", "without_session", "write_if",
)

private fun token(with: Args): JsonObject = try {
    val (token, other) = FencingToken.parse(with.text("text")) to FencingToken.parse(with.text("other"))
    answer("valid" to true, "text" to "$token", "order" to JsonPrimitive(token.compareTo(other).sign))
} catch (_: IllegalArgumentException) {
    answer("valid" to false, "text" to "", "order" to 0L)
}

private fun failure(error: DEngineException) = buildJsonObject {
    put("code", error.kind.number)
    put("outcome", Outcome.entries.indexOf(error.outcome) + 1)
    put("revision", error.revision)
    put("message", error.message)
    put("permission_denied", error.isPermissionDenied)
    put("retryable", error.isRetryable)
    put("cause", error.errorCause?.number ?: 0)
}
