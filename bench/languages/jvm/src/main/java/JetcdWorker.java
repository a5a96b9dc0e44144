import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Lease;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;

/** The worker of jetcd. */
final class JetcdWorker implements Worker.Client {
    private final Client client;
    private final KV kv;
    private final Lease leases;

    private JetcdWorker(String address) {
        client = Client.builder().endpoints("http://" + address).maxInboundMessageSize(Integer.MAX_VALUE).build();
        kv = client.getKVClient();
        leases = client.getLeaseClient();
    }

    public static void main(String[] arguments) throws Exception {
        Worker.serve(() -> new JetcdWorker(arguments[0]));
    }

    @Override
    public Worker.Step prepare(Request r, int caller) {
        var name = bytes(r.key());
        var key = r.child(caller);
        var value = new byte[r.bytes()];
        return switch (r.feature()) {
            case "get" -> () -> Worker.lastRead = kv.get(bytes(key)).get().getKvs().get(0).getValue().getBytes();
            case "put" -> () -> kv.put(bytes(key), ByteSequence.from(value)).get();
            case "txn" -> {
                var keys = r.keys();
                yield () -> {
                    var puts = keys.stream().map(each -> Op.put(bytes(each), ByteSequence.from(value), PutOption.DEFAULT));
                    kv.txn().If(absent(name)).Then(puts.toArray(Op[]::new)).commit().get();
                };
            }
            case "lease", "keep" -> () -> leases.revoke(grant(Worker.SHORT_TTL)).get();
            case "renew" -> {
                long lease = grant(Worker.LONG_TTL);
                yield () -> leases.keepAliveOnce(lease).get();
            }
            case "getmany" -> {
                var keys = r.keys();
                yield () -> {
                    var gets = keys.stream().map(each -> Op.get(bytes(each), GetOption.DEFAULT)).toArray(Op[]::new);
                    for (var response : kv.txn().Then(gets).commit().get().getGetResponses()) Worker.lastRead = response.getKvs();
                };
            }
            case "count" -> () -> r.expect(kv.get(name, GetOption.builder().isPrefix(true).withCountOnly(true).build()).get().getCount());
            case "list" -> () -> r.expect(Worker.scan(list(name)));
            case "history" -> () -> r.expect(readVersions(name));
            case "catchup" -> () -> watch(r).run();
            case "watch" -> watch(r);
            case "cacheload" -> () -> load(name);
            case "cacheget" -> Worker.readEach(r.keys(), load(name)::get);
            case "cachescan" -> {
                var cache = load(name);
                yield () -> r.expect(Worker.scan(cache.values()));
            }
            case "register" -> () -> {
                long lease = grant(Worker.SHORT_TTL);
                kv.put(name, ByteSequence.from(value), with(lease)).get();
                leases.revoke(lease).get();
            };
            case "once" -> () -> {
                long lease = grant(Worker.SHORT_TTL);
                var run = bytes(r.key() + "/" + UUID.randomUUID());
                kv.txn().If(absent(run)).Then(Op.put(run, bytes("running"), with(lease))).commit().get();
                kv.put(run, bytes("done")).get();
                leases.revoke(lease).get();
            };
            case "lock" -> {
                long lease = grant(Worker.LONG_TTL);
                var locks = client.getLockClient();
                yield () -> locks.unlock(locks.lock(name, lease).get().getKey()).get();
            }
            case "elect" -> {
                long lease = grant(Worker.LONG_TTL);
                var elections = client.getElectionClient();
                yield () -> elections.resign(elections.campaign(name, lease, ByteSequence.from(value)).get().getLeader()).get();
            }
            default -> null;
        };
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    private static Cmp absent(ByteSequence key) {
        return new Cmp(key, Cmp.Op.EQUAL, CmpTarget.version(0));
    }

    private static PutOption with(long lease) {
        return PutOption.builder().withLeaseId(lease).build();
    }

    private long grant(Duration ttl) {
        return leases.grant(ttl.toSeconds()).join().getID();
    }

    private List<KeyValue> list(ByteSequence prefix) {
        return kv.get(prefix, GetOption.builder().isPrefix(true).build()).join().getKvs();
    }

    private Map<String, KeyValue> load(ByteSequence prefix) {
        var cache = new ConcurrentHashMap<String, KeyValue>();
        for (var entry : list(prefix)) cache.put(entry.getKey().toString(UTF_8), entry);
        return cache;
    }

    /** Reads the versions of a key, newest first, and returns their number. */
    private long readVersions(ByteSequence key) {
        for (long count = 1, revision = 0; ; count++) {
            var entry = kv.get(key, GetOption.builder().withRevision(revision).build()).join().getKvs().get(0);
            if (entry.getVersion() == 1) return count;
            revision = entry.getModRevision() - 1;
        }
    }

    /** Opens a watch, and returns the step that waits for its events. */
    private Worker.Step watch(Request r) {
        var events = new Semaphore(0);
        var options = WatchOption.builder().isPrefix(true).withRevision(r.revision()).build();
        var watch = client.getWatchClient().watch(bytes(r.key()), options, response -> events.release(Worker.scan(response.getEvents())));
        return () -> {
            events.acquire(r.count());
            watch.close();
        };
    }
}
