package dengine.conformance

import dengine.Cache
import dengine.Client
import dengine.ClientOptions
import dengine.Held
import dengine.JobRun
import dengine.KeptLease
import dengine.Leadership
import dengine.Lock
import dengine.Registration
import dengine.Skipped
import dengine.Watch
import kotlin.time.Duration
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.flow.first
import kotlinx.coroutines.flow.toList
import kotlinx.coroutines.withContext
import kotlinx.serialization.json.JsonObject

/** Makes the calls of commands with the client for Kotlin. */
internal class KotlinCalls(private val driver: Driver, private val client: Client) : Calls {
    override suspend fun make(operation: String, with: Args, timeout: Duration?): JsonObject {
        val consistency = with.consistency()
        val (minRevision, revision) = with.number("min_revision") to with.number("revision")
        val (lease, ttl) = with.number("lease") to with.duration("ttl_ms")
        return when (operation) {
            "close" -> done {
                val close: suspend () -> Unit = {
                    val closed = if (with.has("namespace")) client.namespace(with.text("namespace")) else client
                    // The plain close blocks its thread, and the driver has only a few.
                    with.duration("within_ms")?.let { closed.shutdown(it) } ?: withContext(Dispatchers.IO) { closed.close() }
                }
                if (with.has("inside")) checkNotNull((driver.find(with.number("inside")) as Kept).block).inside(close) else close()
            }
            "put" ->
                response(client.put(with.bytes("key"), with.bytes("value"), lease, ttl, with.flag("return_previous"), timeout))
            "get" -> response(client.get(with.bytes("key"), consistency, minRevision, revision, timeout))
            "get_many", "get_values" ->
                many(operation, client.getMany(keys = with.manyKeys(), consistency, minRevision, revision, timeout))
            "range" -> {
                val (descending, keysOnly) = with.flag("descending") to with.flag("keys_only")
                val limit = with.number("limit")
                val found = client.range(with.keys(), limit, descending, keysOnly, consistency, minRevision, revision, timeout)
                answer("kvs" to found.toList())
            }
            "range_page" -> page(client.rangePage(with.keys(), with.cursor(), with.number("limit"), timeout = timeout))
            "history" -> {
                val (after, limit) = with.number("after_revision") to with.number("limit")
                val history = client.history(with.historyKeys(), after, limit, consistency, minRevision, revision, timeout)
                answer("changes" to history.toList(), "begin" to history.begin())
            }
            "history_page" -> {
                val (after, limit) = with.number("after_revision") to with.number("limit")
                page(client.historyPage(with.historyKeys(), with.cursor(), after, limit, timeout = timeout))
            }
            "count" -> answer("count" to client.count(with.keys(), consistency, minRevision, revision, timeout))
            "delete" -> response(client.delete(with.bytes("key"), with.flag("return_previous"), timeout))
            "delete_range" -> response(client.deleteRange(with.deletedKeys(), with.flag("return_previous"), timeout))
            "compare_and_swap" ->
                swap(client.compareAndSwap(with.bytes("key"), with.expected(), with.bytes("value"), lease, timeout, ttl))
            "put_if" -> swap(client.put(with.bytes("key"), with.bytes("value"), with.writeCondition(), lease, ttl, timeout))
            "delete_if" -> swap(client.delete(with.bytes("key"), with.writeCondition(), timeout))
            "update_key" -> Attempts(with).answerOf {
                client.update(with.bytes("key"), ttl, timeout) { change(it) { key, value -> client.put(key, value) } }
            }
            "readiness" -> ready(client.readiness(timeout))
            "lock_status" -> claimants(client.lockStatus(with.text("name"), timeout))
            "jobs" -> listed(client.jobs(with.text("name"), timeout))
            "increment" -> {
                val delta = checkNotNull(with.signed("delta"))
                response(client.increment(with.bytes("key"), delta, with.signed("min"), with.signed("max"), ttl, timeout))
            }
            "txn" -> response(client.txn(conditions(with), operations(with, "then"), operations(with, "otherwise"), timeout))
            "lease_grant" -> granted(client.grantLease(checkNotNull(ttl), lease, timeout))
            "lease_renew" -> granted(client.renewLease(lease, timeout))
            "lease_revoke" -> revoked(client.revokeLease(lease, timeout))
            "lease_time_to_live" -> leaseStatus(client.leaseTimeToLive(lease, keys = true, timeout))
            "leader" -> elected(client.election(with.text("name")).leader(timeout))
            "watch" -> {
                val (puts, deletes) = !with.flag("no_puts") to !with.flag("no_deletes")
                val previous = with.flag("previous")
                val watch = client.watch(with.keys(), with.number("from_revision"), previous, puts, deletes, timeout = timeout)
                answer("handle" to driver.keep(watch), "revision" to watch.cursor)
            }
            "next" -> update((driver.find(with.number("handle")) as Watch).next(timeout))
            "register" -> answer("handle" to driver.keep(client.register(with.bytes("key"), with.bytes("value"), ttl, timeout)))
            "cache" -> answer("handle" to driver.keep(client.cache(with.keys(), with.flag("lazy"), timeout)))
            "cached" -> (driver.find(with.number("handle")) as Cache).run {
                if (with.flag("wait")) waitLoaded(timeout)
                answer("kvs" to if (with.has("key")) listOfNotNull(get(with.bytes("key"))) else range(), "loaded" to isLoaded)
            }
            "lead" -> lead(with)
            "watch_cache" -> answer("handle" to driver.keep((driver.find(with.number("handle")) as Cache).watch().watch))
            "once" -> {
                val (overlap, takeover) = with.flag("overlap") to with.flag("takeover")
                val (name, label) = with.text("name") to with.text("label")
                when (val it = client.once(name, with.scheduled(), ttl, timeout, label, overlap, takeover)) {
                    is JobRun -> {
                        val block = if (with.flag("block")) Block() else null
                        block?.enter { it.execute(::body) }
                        claimed(driver.keep(Kept(it, it::release, block)), it.lease, null, it.record)
                    }
                    is Skipped -> claimed(null, null, it.reason, it.record)
                }
            }
            "keep_lease", "lock", "campaign" ->
                keep(if (with.flag("block")) enter(operation, with, timeout) else acquire(operation, with, timeout))
            else -> use(operation, with, timeout)
        }
    }

    private suspend fun lead(with: Args): JsonObject {
        val terms = Terms(with)
        val result = try {
            client.election(with.text("name")).keepLeading(with.text("value"), with.duration("ttl_ms")) { leadership ->
                terms.work({ key, value -> client.put(key, value, leadership.lease) }) { runCatching { awaitCancellation() } }
            }
        } catch (_: CancellationException) {
            null
        }
        return terms.answer(finished = result != null)
    }

    private suspend fun acquire(operation: String, with: Args, timeout: Duration?): Kept {
        val (name, ttl) = with.text("name") to with.duration("ttl_ms")
        val (permits, label) = with.signed("permits")?.toInt() to with.text("label")
        return when (operation) {
            "keep_lease" -> client.keepLease(checkNotNull(ttl), timeout).let { Kept(it, it::revoke) }
            "campaign" -> client.election(name).campaign(with.bytes("value"), ttl, timeout).let { Kept(it, it::resign) }
            else -> when {
                with.flag("now") -> client.lockNow(name, ttl, timeout, permits ?: 1, label)
                permits != null -> client.semaphore(name, permits, ttl, timeout, label)
                else -> client.lock(name, ttl, timeout, label = label)
            }.let { Kept(it, it::release) }
        }
    }

    /** Enters a block, whose body waits for the `release` command. */
    private suspend fun enter(operation: String, with: Args, timeout: Duration?): Kept {
        val (name, ttl) = with.text("name") to with.duration("ttl_ms")
        val block = Block()
        val held = block.enter {
            val (permits, label) = (with.signed("permits")?.toInt() ?: 1) to with.text("label")
            when {
                operation == "keep_lease" -> client.withLease(checkNotNull(ttl), ::body)
                operation == "campaign" -> client.election(name).withLeadership(with.text("value"), ttl, timeout, ::body)
                with.flag("now") -> client.lockNow(name, ttl, timeout, permits, label).use(::body)
                else -> client.withLock(name, ttl, timeout, permits, label, ::body)
            }
        }
        return Kept(held as Held, { block.leave() }, block)
    }

    private fun keep(kept: Kept): JsonObject = when (val it = kept.held) {
        is KeptLease -> answer("handle" to driver.keep(kept), "lease" to it.id, "ttl_ms" to it.ttlMillis)
        is Lock -> held(driver.keep(kept), it.token, it.lease)
        else -> held(driver.keep(kept), (it as Leadership).token, it.lease)
    }

    private suspend fun use(operation: String, with: Args, timeout: Duration?): JsonObject {
        val resource = driver.find(with.number("handle"))
        if (resource is Registration) return resource.call(operation, with, timeout)
        val (held, release, block) = resource as Kept
        return when (operation) {
            "proclaim" -> done { (held as Leadership).proclaim(with.bytes("value"), timeout) }
            "finish" -> finish(with, { block?.leave(it) ?: (held as JobRun).finish(it) }) { work ->
                (held as JobRun).execute { work.run() }
            }
            "state" -> state(held.state, held.lossReason, held.isHeld)
            "stopped" -> done { checkNotNull(block).stopped.await() }
            "lost" -> done { held.awaitLost() }
            "release" -> done { release(timeout) }
            else -> error("no operation is called $operation")
        }
    }

    private suspend fun Registration.call(operation: String, with: Args, timeout: Duration?): JsonObject = when (operation) {
        "update" -> done { update(with.bytes("value")) }
        "wait_registered" -> done { awaitRegistered(timeout) }
        "registration_state" -> registered(with.awaitedState()?.let { until -> states.first { it == until } } ?: state, error)
        "release" -> done { deregister(timeout) }
        else -> error("no operation is called $operation")
    }

    private data class Kept(val held: Held, val release: suspend (timeout: Duration?) -> Unit, val block: Block? = null)

    companion object {
        suspend fun open(driver: Driver, options: Args): Calls {
            val configured = ClientOptions().apply {
                endpoints = options.texts("endpoints")
                callTimeout = options.duration("call_timeout_ms")
                onlyEndpoints = options.flag("only_endpoints")
                followRestore = options.flag("follow_restore")
                sessions = !options.flag("without_session")
                user = options.text("user")
                password = options.text("password")
                if (options.has("tls")) {
                    val tls = options.args("tls")
                    tlsCaFile = tls.text("ca_file")
                    tlsCertFile = tls.text("cert_file")
                    tlsKeyFile = tls.text("key_file")
                    if (tls.has("ca_pem")) tlsCaPem = tls.text("ca_pem")
                    if (tls.has("cert_pem")) tlsCertPem = tls.text("cert_pem")
                    if (tls.has("key_pem")) tlsKeyPem = tls.text("key_pem")
                }
                if (options.has("password_file")) passwordFile = options.text("password_file")
            }
            return KotlinCalls(driver, if (options.flag("connect")) Client.connect(configured) else Client(configured))
        }
    }
}
