package dengine.conformance

import dengine.Event
import dengine.Update
import dengine.javaapi.CacheListener
import dengine.javaapi.CacheOptions
import dengine.javaapi.CampaignOptions
import dengine.javaapi.CloseableHold
import dengine.javaapi.DEngineClient
import dengine.javaapi.DeleteOptions
import dengine.javaapi.GetOptions
import dengine.javaapi.HeldLeadership
import dengine.javaapi.HeldLease
import dengine.javaapi.HeldLock
import dengine.javaapi.HeldRun
import dengine.javaapi.HistoryOptions
import dengine.javaapi.Hold
import dengine.javaapi.IncrementOptions
import dengine.javaapi.LeaderWork
import dengine.javaapi.LocalCache
import dengine.javaapi.LockOptions
import dengine.javaapi.OnceOptions
import dengine.javaapi.PutOptions
import dengine.javaapi.RangeOptions
import dengine.javaapi.RegisterOptions
import dengine.javaapi.ServiceRegistration
import dengine.javaapi.Txn
import dengine.javaapi.WatchListener
import dengine.javaapi.WatchOptions
import dengine.wait
import java.nio.file.Path
import java.time.Duration
import java.util.concurrent.CountDownLatch
import java.util.concurrent.LinkedTransferQueue
import java.util.concurrent.TimeUnit
import kotlin.concurrent.withLock
import kotlin.jvm.optionals.getOrNull
import kotlin.time.toJavaDuration
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.runBlocking
import kotlinx.coroutines.runInterruptible
import kotlinx.serialization.json.JsonObject

/** Makes the calls of commands with the client for Java. Each blocks a thread, and is cancelled by an interrupt. */
internal class JavaCalls(private val driver: Driver, private val client: DEngineClient) : Calls {
    @Volatile
    private var isClosing = false

    override suspend fun make(operation: String, with: Args, timeout: kotlin.time.Duration?): JsonObject {
        if (operation == "lead") return lead(with)
        return runInterruptible(Dispatchers.IO) {
            val limit = timeout?.toJavaDuration()
            val timed = limit?.let(client::withTimeout) ?: client
            if (with.has("handle")) use(operation, with, limit) else timed.call(operation, with)
        }
    }

    private suspend fun lead(with: Args): JsonObject {
        val terms = Terms(with)
        val work = LeaderWork { leadership ->
            val options = PutOptions.builder().lease(leadership.lease).build()
            wait { terms.work({ key, value -> client.put(key, value, options) }) { leadership.sleep(Duration.ofDays(1)) } }
        }
        val finished = try {
            runInterruptible(Dispatchers.IO) { client.lead(with.text("name"), with.text("value"), with.campaignOptions(), work) }
        } catch (_: CancellationException) {
            false
        }
        return terms.answer(finished)
    }

    private fun DEngineClient.call(operation: String, with: Args): JsonObject = when (operation) {
        "close" -> done {
            if (!with.has("namespace")) isClosing = true
            val closed = if (with.has("namespace")) client.namespace(with.text("namespace")) else client
            val stop: () -> Unit = { with.time("within_ms")?.let(closed::shutdown) ?: closed.close() }
            val block = if (with.has("inside")) (driver.find(with.number("inside")) as Kept).block else null
            if (block == null) stop() else runBlocking { block.inside { stop() } }
        }
        "put", "put_if" -> {
            val options = PutOptions.builder().lease(with.number("lease")).returnPrevious(with.flag("return_previous"))
            with.time("ttl_ms")?.let(options::ttl)
            if (operation == "put") {
                response(put(with.bytes("key"), with.bytes("value"), options.build()))
            } else {
                swap(put(with.bytes("key"), with.bytes("value"), with.writeCondition(), options.build()))
            }
        }
        "get" -> response(get(with.bytes("key"), with.getOptions()))
        "get_many", "get_values" -> many(operation, getMany(with.manyKeys(), with.getOptions()))
        "range", "range_page" -> {
            val options = RangeOptions.builder().minRevision(with.number("min_revision")).revision(with.number("revision"))
            options.limit(with.number("limit")).descending(with.flag("descending")).keysOnly(with.flag("keys_only"))
            with.consistency()?.let(options::consistency)
            if (operation == "range") {
                answer("kvs" to range(with.keys(), options.build()))
            } else {
                page(rangePage(with.keys(), with.cursor(), options.build()))
            }
        }
        "history" -> history(with.historyKeys(), with.historyOptions()).run { answer("changes" to toList(), "begin" to begin()) }
        "history_page" -> page(historyPage(with.historyKeys(), with.cursor(), with.historyOptions()))
        "count" -> answer("count" to count(with.keys(), with.getOptions()))
        "delete" -> response(delete(with.bytes("key"), with.deleteOptions()))
        "delete_range" -> response(deleteRange(with.deletedKeys(), with.deleteOptions()))
        "compare_and_swap" -> when (val ttl = with.time("ttl_ms")) {
            null -> swap(compareAndSwap(with.bytes("key"), with.expected(), with.bytes("value")))
            else -> swap(compareAndSwap(with.bytes("key"), with.expected(), with.bytes("value"), ttl))
        }
        "delete_if" -> swap(delete(with.bytes("key"), with.writeCondition()))
        "update_key" -> Attempts(with).answerOf {
            update(with.bytes("key"), with.time("ttl_ms")) { change(it.getOrNull()) { key, value -> client.put(key, value) } }
        }
        "readiness" -> ready(readiness())
        "lock_status" -> claimants(lockStatus(with.text("name")))
        "jobs" -> listed(jobs(with.text("name")))
        "increment" -> {
            val options = IncrementOptions.builder()
            with.signed("min")?.let(options::min)
            with.signed("max")?.let(options::max)
            with.time("ttl_ms")?.let(options::ttl)
            response(increment(with.bytes("key"), checkNotNull(with.signed("delta")), options.build()))
        }
        "txn" -> {
            val txn = Txn.builder().`when`(*conditions(with).toTypedArray()).then(*operations(with, "then").toTypedArray())
            response(txn(txn.otherwise(*operations(with, "otherwise").toTypedArray()).build()))
        }
        "lease_grant" -> granted(grantLease(checkNotNull(with.time("ttl_ms")), with.number("lease")))
        "lease_renew" -> granted(renewLease(with.number("lease")))
        "lease_revoke" -> revoked(revokeLease(with.number("lease")))
        "lease_time_to_live" -> leaseStatus(leaseTimeToLive(with.number("lease"), true))
        "leader" -> elected(leader(with.text("name")).getOrNull())
        else -> open(operation, with)
    }

    private fun DEngineClient.open(operation: String, with: Args): JsonObject = when (operation) {
        "watch" -> {
            val options = WatchOptions.builder().fromRevision(with.number("from_revision")).previous(with.flag("previous"))
            options.puts(!with.flag("no_puts")).deletes(!with.flag("no_deletes"))
            val updates = Updates { isClosing }
            answer("handle" to driver.keep(updates), "revision" to watch(with.keys(), options.build(), updates).startRevision)
        }
        "cache" -> answer("handle" to driver.keep(cache(with.keys(), CacheOptions.builder().lazy(with.flag("lazy")).build())))
        "register" -> {
            val options = RegisterOptions.builder()
            with.time("ttl_ms")?.let(options::ttl)
            answer("handle" to driver.keep(register(with.bytes("key"), with.bytes("value"), options.build())))
        }
        "keep_lease" -> keep(acquire(with) { keepLease(checkNotNull(with.time("ttl_ms"))) })
        "lock" -> {
            val options = LockOptions.builder().label(with.text("label"))
            with.time("ttl_ms")?.let(options::ttl)
            with.signed("permits")?.let { options.permits(it.toInt()) }
            val name = with.text("name")
            if (with.flag("block") && !with.flag("now")) {
                keep(enter { body -> withLock(name, options.build()) { body(it) } })
            } else {
                keep(acquire(with) { if (with.flag("now")) lockNow(name, options.build()) else lock(name, options.build()) })
            }
        }
        "once" -> {
            val options = OnceOptions.builder().overlap(with.flag("overlap")).takeover(with.flag("takeover"))
            with.time("ttl_ms")?.let(options::ttl)
            val claim = once(with.text("name"), with.scheduled(), options.label(with.text("label")).build())
            val run = claim.run.getOrNull()
            val kept = run?.let { if (with.flag("block")) enter { body -> it.execute { body(it) } } else unassigned(it) }
            claimed(kept?.let(driver::keep), run?.lease, claim.skipReason.getOrNull(), claim.record)
        }
        "campaign" -> keep(acquire(with) { campaign(with.text("name"), with.bytes("value"), with.campaignOptions()) })
        else -> error("no operation is called $operation")
    }

    private fun acquire(with: Args, acquire: () -> CloseableHold): Kept =
        if (with.flag("block")) enter { body -> acquire().use(body) } else unassigned(acquire())

    /** The pool reuses this thread for commands that stand for other threads. */
    private fun unassigned(hold: Hold) = Kept(hold.apply { held.threadHolds.remove(held) }, null)

    /** Runs [scope] on one thread, whose body waits for commands. An interrupt cancels the body. */
    private fun enter(scope: (body: (Hold) -> Unit) -> Unit): Kept = runBlocking {
        val block = Block()
        Kept(block.enter { scope { wait { body(it) } } } as Hold, block)
    }

    private fun keep(kept: Kept): JsonObject = when (val it = kept.hold) {
        is HeldLease -> answer("handle" to driver.keep(kept), "lease" to it.id, "ttl_ms" to it.ttl.toMillis())
        is HeldLock -> held(driver.keep(kept), it.token, it.lease)
        else -> held(driver.keep(kept), (it as HeldLeadership).token, it.lease)
    }

    private fun use(operation: String, with: Args, timeout: Duration?): JsonObject {
        val resource = driver.find(with.number("handle"))
        if (operation == "next") return update((resource as Updates).next())
        if (operation == "cached" && resource is LocalCache) {
            if (with.flag("wait")) resource.waitLoaded(timeout)
            val kvs = if (with.has("key")) listOfNotNull(resource.get(with.bytes("key")).getOrNull()) else resource.range()
            return answer("kvs" to kvs, "loaded" to resource.isLoaded)
        }
        if (resource is LocalCache) return answer("handle" to driver.keep(Updates { isClosing }.also(resource::addListener)))
        if (resource is ServiceRegistration) return resource.call(operation, with, timeout)
        val (hold, block) = resource as Kept
        return when (operation) {
            "proclaim" -> done { (hold as HeldLeadership).proclaim(with.bytes("value"), timeout) }
            "finish" -> finish(with, { if (block == null) (hold as HeldRun).finish(it) else runBlocking { block.leave(it) } }) {
                (hold as HeldRun).execute(it)
            }
            "state" -> state(hold.state, hold.lossReason.getOrNull(), !hold.lost().isDone)
            "stopped" -> done { runBlocking { checkNotNull(block).stopped.await() } }
            "lost" -> done { hold.lost().get() }
            "release" -> done { if (block == null) hold.release(timeout) else runBlocking { block.leave() } }
            else -> error("no operation is called $operation")
        }
    }

    private fun ServiceRegistration.call(operation: String, with: Args, timeout: Duration?): JsonObject = when (operation) {
        "update" -> done { update(with.bytes("value")) }
        "wait_registered" -> done { awaitRegistered(timeout) }
        "registration_state" -> {
            val (until, reached) = with.awaitedState() to CountDownLatch(1)
            if (until != null) addListener { if (it == until) reached.countDown() }.use { reached.await() }
            registered(until ?: state, error.getOrNull())
        }
        "release" -> done { deregister(timeout) }
        else -> error("no operation is called $operation")
    }

    private data class Kept(val hold: Hold, val block: Block?)

    companion object {
        suspend fun open(driver: Driver, options: Args): Calls = runInterruptible(Dispatchers.IO) {
            val builder = DEngineClient.builder().apply {
                endpoints(options.texts("endpoints")).onlyEndpoints(options.flag("only_endpoints"))
                sessions(!options.flag("without_session")).user(options.text("user")).password(options.text("password"))
                followRestore(options.flag("follow_restore"))
                options.time("call_timeout_ms")?.let(::callTimeout)
                if (options.has("tls")) {
                    val tls = options.args("tls")
                    val (ca, certificate, key) = listOf("ca_file", "cert_file", "key_file").map { Path.of(tls.text(it)) }
                    tlsCa(ca).tlsIdentity(certificate, key)
                    if (tls.has("ca_pem")) tlsCaPem(tls.text("ca_pem"))
                    if (tls.has("cert_pem")) tlsIdentityPem(tls.text("cert_pem"), tls.text("key_pem"))
                }
                if (options.has("password_file")) passwordFile(Path.of(options.text("password_file")))
            }
            JavaCalls(driver, if (options.flag("connect")) builder.connect() else builder.build())
        }
    }
}

/** Hands each update to one `next` command, and blocks until then, as a slow listener does. A closing client waits for that. */
private class Updates(private val isClosing: () -> Boolean) : WatchListener, CacheListener {
    private val results = LinkedTransferQueue<Result<Update>>()

    override fun onUpdate(update: Update) {
        while (!results.tryTransfer(Result.success(update), 100, TimeUnit.MILLISECONDS)) {
            if (isClosing()) return results.put(Result.success(update))
        }
    }

    override fun onChange(event: Event) = onUpdate(Update(event.revision, listOf(event)))

    override fun onError(error: Throwable) = results.put(Result.failure(error))

    /** Every further command gets an error, too. */
    fun next(): Update = results.take().onFailure(::onError).getOrThrow()
}

private fun Args.time(name: String): Duration? = duration(name)?.toJavaDuration()

private fun Args.getOptions(): GetOptions {
    val options = GetOptions.builder().minRevision(number("min_revision")).revision(number("revision"))
    consistency()?.let(options::consistency)
    return options.build()
}

private fun Args.historyOptions(): HistoryOptions {
    val options = HistoryOptions.builder().minRevision(number("min_revision")).revision(number("revision"))
    consistency()?.let(options::consistency)
    return options.afterRevision(number("after_revision")).limit(number("limit")).build()
}

private fun Args.campaignOptions(): CampaignOptions = CampaignOptions.builder().apply { time("ttl_ms")?.let(::ttl) }.build()

private fun Args.deleteOptions(): DeleteOptions = DeleteOptions.builder().returnPrevious(flag("return_previous")).build()
