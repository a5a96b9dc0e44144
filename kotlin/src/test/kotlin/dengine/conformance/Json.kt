package dengine.conformance

import dengine.Bytes
import dengine.DEngineException
import dengine.DeleteResponse
import dengine.ElectionLeader
import dengine.Event
import dengine.FencingToken
import dengine.GetManyResponse
import dengine.GetResponse
import dengine.HistoryBegin
import dengine.HistoryPage
import dengine.HoldState
import dengine.IncrementResponse
import dengine.JobStatus
import dengine.KeyChange
import dengine.KeyValue
import dengine.Lease
import dengine.LeaseStatus
import dengine.LockClaimant
import dengine.LockStatus
import dengine.LossReason
import dengine.PutResponse
import dengine.RangePage
import dengine.RangeResponse
import dengine.Readiness
import dengine.RegistrationState
import dengine.Response
import dengine.RunRecord
import dengine.SkipReason
import dengine.SwapResponse
import dengine.TxnResponse
import dengine.Update
import java.math.BigInteger
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds
import kotlinx.serialization.json.JsonArray
import kotlinx.serialization.json.JsonElement
import kotlinx.serialization.json.JsonNull
import kotlinx.serialization.json.JsonObject
import kotlinx.serialization.json.JsonPrimitive
import kotlinx.serialization.json.jsonArray
import kotlinx.serialization.json.jsonObject
import kotlinx.serialization.json.jsonPrimitive

/** The arguments of a command. Missing ones are 0, false or empty. */
internal class Args(private val json: JsonObject) {
    fun has(name: String) = name in json && json[name] !is JsonNull

    fun text(name: String) = json[name]?.jsonPrimitive?.content.orEmpty()

    fun texts(name: String) = json[name]?.jsonArray.orEmpty().map { it.jsonPrimitive.content }

    /** Bytes from a string in which each character from U+0000 to U+00FF stands for one byte. */
    fun bytes(name: String) = text(name).toByteArray(Charsets.ISO_8859_1)

    fun number(name: String) = json[name]?.jsonPrimitive?.content?.toULong()?.toLong() ?: 0

    fun signed(name: String) = json[name]?.jsonPrimitive?.content?.toLong()

    fun flag(name: String) = text(name) == "true"

    fun args(name: String) = Args(json.getValue(name).jsonObject)

    fun all(name: String) = json[name]?.jsonArray.orEmpty().map { Args(it.jsonObject) }

    /** The name and the arguments of a transaction's operation, which are its only field. */
    fun only() = json.entries.single().run { key to Args(value.jsonObject) }

    fun timeout() = duration("timeout_ms")

    fun duration(name: String): Duration? = number(name).takeIf { it != 0L }?.milliseconds
}

internal fun answer(vararg fields: Pair<String, Any?>) = JsonObject(fields.associate { (name, value) -> name to json(value) })

private fun json(value: Any?): JsonElement = when (value) {
    null -> JsonNull
    is JsonElement -> value
    is Boolean -> JsonPrimitive(value)
    is String -> JsonPrimitive(value)
    is Long -> JsonPrimitive(BigInteger(value.toULong().toString()))
    is Bytes -> JsonPrimitive(String(value.toByteArray(), Charsets.ISO_8859_1))
    is List<*> -> JsonArray(value.map(::json))
    is KeyValue -> answer(
        "key" to value.key, "value" to value.value, "create_revision" to value.createRevision,
        "mod_revision" to value.modRevision, "version" to value.version, "lease" to value.lease,
    )
    is KeyChange -> answer(
        "key" to value.key, "revision" to value.revision, "kv" to value.kv, "previous" to value.previous,
        "time_ms" to (value.time?.toEpochMilli() ?: 0L), "author" to value.author.orEmpty(), "expired" to value.isExpired,
    )
    is HistoryBegin -> answer("revision" to value.revision, "time_ms" to (value.time?.toEpochMilli() ?: 0L))
    else -> error("$value has no JSON")
}

internal fun held(handle: Long, token: FencingToken, lease: Long) =
    answer("handle" to handle, "epoch" to token.epoch, "revision" to token.revision, "lease" to lease)

/** The empty answer of a command that has no result. */
internal inline fun done(command: () -> Unit): JsonObject = answer().also { command() }

internal fun state(state: HoldState, reason: LossReason?, isHeld: Boolean): JsonObject =
    answer("state" to (if (state == HoldState.LOST) "$reason" else "$state").lowercase(), "held" to isHeld)

internal fun registered(state: RegistrationState, error: DEngineException?): JsonObject =
    answer("state" to state.name.lowercase(), "code" to (error?.code?.toLong() ?: 0L))

internal fun elected(leader: ElectionLeader?): JsonObject = answer(
    "present" to (leader != null), "value" to (leader?.value ?: ""),
    "epoch" to (leader?.token?.epoch ?: 0L), "revision" to (leader?.token?.revision ?: 0L),
)

internal fun claimed(handle: Long?, lease: Long?, reason: SkipReason?, last: RunRecord): JsonObject =
    answer("handle" to (handle ?: 0L), "lease" to (lease ?: 0L), "run" to record(last, reason))

private fun record(last: RunRecord, reason: SkipReason? = null): JsonObject = answer(
    "skip_reason" to reason?.name.orEmpty().lowercase(), "scheduled_ms" to last.scheduled.toEpochMilli(),
    "holder" to last.holder, "revision" to last.token.revision, "attempt" to last.attempt.toLong(),
    "started_ms" to last.started.toEpochMilli(), "ended_ms" to (last.ended?.toEpochMilli() ?: 0L),
    "status" to last.status.name.lowercase(), "error" to last.error,
)

internal fun listed(jobs: List<JobStatus>): JsonObject = answer("jobs" to jobs.map(::job))

private fun job(job: JobStatus): JsonObject = answer(
    "name" to job.name, "run" to record(job.lastRun), "last_success_ms" to (job.lastSuccess?.toEpochMilli() ?: 0L),
    "missed" to job.missed.map { answer("scheduled_ms" to it.scheduled.toEpochMilli(), "reason" to it.reason.name.lowercase()) },
)

internal fun ready(readiness: Readiness): JsonObject = answer("ready" to readiness.isReady, "reason" to readiness.reason)

internal fun claimants(status: LockStatus): JsonObject =
    answer("holders" to status.holders.map(::claimant), "waiters" to status.waiters.map(::claimant))

private fun claimant(claimant: LockClaimant): JsonObject = answer(
    "key" to claimant.key, "lease" to claimant.lease, "epoch" to claimant.token.epoch, "revision" to claimant.token.revision,
    "permits" to claimant.permits.toLong(), "description" to claimant.description,
)

internal fun granted(lease: Lease): JsonObject = answer("lease" to lease.id, "ttl_ms" to lease.ttlMillis)

internal fun revoked(response: DeleteResponse): JsonObject =
    answer("revision" to response.revision, "deleted" to response.deleted)

internal fun leaseStatus(status: LeaseStatus): JsonObject = status.run {
    answer("lease" to id, "ttl_ms" to ttlMillis, "remaining_ms" to remainingMillis, "key_count" to keyCount, "keys" to keys)
}

internal fun many(operation: String, found: GetManyResponse): JsonObject = when (operation) {
    "get_values" -> answer("values" to found.values)
    else -> answer("revision" to found.header.revision, "kvs" to found.kvs)
}

internal fun page(page: RangePage): JsonObject = answer("kvs" to page.kvs, "cursor" to page.cursor.orEmpty())

internal fun page(page: HistoryPage): JsonObject =
    answer("changes" to page.changes, "begin" to page.begin, "cursor" to page.cursor.orEmpty())

internal fun swap(response: SwapResponse): JsonObject = answer(
    "revision" to response.revision,
    "succeeded" to response.succeeded,
    "current" to (response as? SwapResponse.Different)?.current,
)

internal fun response(response: Response): JsonObject = when (response) {
    is PutResponse -> answer("revision" to response.revision, "previous" to response.previous, "lease" to response.lease)
    is IncrementResponse -> answer("revision" to response.revision, "value" to JsonPrimitive(response.value))
    is GetResponse -> answer("revision" to response.revision, "kv" to response.kv)
    is RangeResponse -> answer("kvs" to response.kvs)
    is DeleteResponse ->
        answer("revision" to response.revision, "deleted" to response.deleted, "previous" to response.previous)
    is TxnResponse -> answer(
        "revision" to response.revision,
        "succeeded" to response.succeeded,
        // The revision of the transaction applies to all results.
        "results" to response.results.map { answer(name(it) to JsonObject(response(it) - "revision")) },
    )
}

private fun name(response: Response) = when (response) {
    is PutResponse -> "put"
    is IncrementResponse -> "increment"
    is GetResponse -> "get"
    is RangeResponse -> "range"
    is DeleteResponse -> "delete"
    is TxnResponse -> "txn"
}

internal fun update(update: Update) = answer("revision" to update.revision, "events" to update.events.map(::event))

private fun event(event: Event) = when (event) {
    is Event.Put -> answer("kind" to "put", "kv" to event.kv, "previous" to event.previous)
    is Event.Delete -> {
        val kv = answer("key" to event.key, "mod_revision" to event.revision)
        answer("kind" to "delete", "kv" to kv, "previous" to event.previous)
    }
}
