import dengine.Client
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.async
import kotlinx.coroutines.awaitAll
import kotlinx.coroutines.runBlocking
import kotlin.time.DurationUnit
import kotlin.time.TimeMark
import kotlin.time.TimeSource
import kotlin.time.toKotlinDuration

private typealias Step = suspend () -> Any

/** The worker of the client for Kotlin, with a coroutine for each caller. Java's worker measures the other features. */
fun main(arguments: Array<String>) {
    Worker.exitOnError()
    val clients = mutableListOf<Client>()
    for (request in generateSequence(::readlnOrNull).map(Request::parse)) {
        while (clients.size < request.clients) clients += Client(arguments[0])
        val steps = List(request.callers) { prepare(clients[it % request.clients], request, it) }.filterNotNull()
        println(if (steps.isEmpty()) "unsupported" else "ready")
        if (steps.isEmpty()) continue
        readln()
        val began = TimeSource.Monotonic.markNow()
        val end = began + request.duration.toKotlinDuration()
        val count = runBlocking(Dispatchers.Default) { steps.map { async { repeatUntil(end, it) } }.awaitAll().sum() }
        val elapsed = began.elapsedNow().toDouble(DurationUnit.SECONDS)
        println("$count $elapsed")
    }
}

private fun prepare(client: Client, request: Request, caller: Int): Step? {
    val key = request.child(caller.toLong())
    val value = ByteArray(request.bytes)
    return when (request.feature) {
        "get" -> suspend { client.get(key) }
        "put" -> suspend { client.put(key, value) }
        "lock" -> suspend { client.lock(request.key).release() }
        else -> null
    }
}

private suspend fun repeatUntil(end: TimeMark, step: Step): Int {
    var count = 0
    do {
        step()
        count++
    } while (end.hasNotPassedNow())
    return count
}
