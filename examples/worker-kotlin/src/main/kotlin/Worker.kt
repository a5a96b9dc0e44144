import dengine.Client
import dengine.Condition
import dengine.Consistency
import dengine.Operation
import kotlin.time.Duration.Companion.seconds

private val me = "worker ${ProcessHandle.current().pid()}"

/** A job that one of many workers does: `JOB STEPS`. Start it several times; kill the active one, and another goes on. */
suspend fun main(arguments: Array<String>) {
    val (job, steps) = arguments
    Client().use { client ->
        // After SIGTERM, another worker takes over at once. After a crash, it does so when the TTL has passed.
        Runtime.getRuntime().addShutdownHook(Thread(client::close))
        client.election("jobs/$job").keepLeading(value = me, ttl = 2.seconds) {
            println("$me leads")
            work(client, job, steps.toInt())
        }
    }
}

/** Does the remaining steps. A worker that lost the leadership while suspended finds another step than expected, and fails. */
private suspend fun work(client: Client, job: String, steps: Int) {
    val progress = "progress/$job"
    val done = client.get(progress, Consistency.LINEARIZABLE).value?.text?.toInt() ?: 0
    for (step in done + 1..steps) {
        val isNext = if (step == 1) Condition.missing(progress) else Condition.value(progress) equalTo "${step - 1}"
        // The work of a step: written together with its number, or not at all.
        val writes = listOf(Operation.put(progress, "$step"), Operation.put("results/$job", "step $step by $me"))
        check(client.txn(listOf(isNext), writes).succeeded) { "another worker did step $step" }
        println("$me did step $step")
    }
}
