import dengine.Condition;
import dengine.Keys;
import dengine.Operation;
import dengine.javaapi.DEngineClient;
import dengine.javaapi.LocalCache;
import dengine.javaapi.Txn;
import dengine.javaapi.WatchOptions;
import java.time.Duration;
import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;

/** The worker of d-engine's client for Java. */
final class DEngineWorker implements Worker.Client {
    private static final Duration TIMEOUT = Duration.ofSeconds(30);

    private final DEngineClient client;
    private final Map<String, LocalCache> caches = new HashMap<>();
    private Instant scheduled = Instant.now().minus(Duration.ofDays(1));

    private DEngineWorker(String address) {
        client = DEngineClient.builder().endpoints(address).callTimeout(TIMEOUT).build();
    }

    public static void main(String[] arguments) throws Exception {
        Worker.serve(() -> new DEngineWorker(arguments[0]));
    }

    @Override
    public Worker.Step prepare(Request r, int caller) {
        var key = r.child(caller);
        var value = new byte[r.bytes()];
        var prefix = Keys.prefix(r.key());
        return switch (r.feature()) {
            case "get" -> () -> Worker.lastRead = client.get(key).getValue().toByteArray();
            case "put" -> () -> client.put(key, value);
            case "txn" -> putAll(r.key(), r.keys(), value);
            case "counter" -> () -> client.increment(r.key(), 1);
            case "lease" -> () -> client.revokeLease(client.grantLease(Worker.SHORT_TTL).getId());
            case "renew" -> {
                long lease = client.grantLease(Worker.LONG_TTL).getId();
                yield () -> client.renewLease(lease);
            }
            case "keep" -> () -> client.keepLease(Worker.SHORT_TTL).close();
            case "getmany" -> {
                var keys = r.keys();
                yield () -> client.getMany(keys);
            }
            case "count" -> () -> r.expect(client.count(prefix));
            case "list" -> () -> r.expect(Worker.scan(client.range(prefix)));
            case "history" -> () -> r.expect(Worker.scan(client.history(r.key())));
            case "catchup" -> () -> watch(r).run();
            case "watch" -> watch(r);
            case "cacheupdate" -> {
                var cache = client.cache(prefix);
                yield () -> {
                    cache.waitFor(r.revision(), TIMEOUT);
                    cache.close();
                };
            }
            case "cacheload" -> () -> client.cache(prefix).close();
            case "cacheget" -> {
                var cache = cached(r.key());
                yield Worker.readEach(r.keys(), each -> cache.get(each).orElse(null));
            }
            case "cachescan" -> {
                var cache = cached(r.key());
                yield () -> r.expect(Worker.scan(cache.range()));
            }
            case "register" -> () -> client.register(r.key().getBytes(), value).close();
            case "once" -> () -> {
                scheduled = scheduled.plusMillis(1);
                client.once(r.key(), scheduled).getRun().orElseThrow().finish();
            };
            case "lock" -> () -> client.lock(r.key()).close();
            case "elect" -> () -> client.campaign(r.key(), value).close();
            case "semaphore" -> () -> client.semaphore(r.key(), r.count()).close();
            default -> null;
        };
    }

    private Worker.Step putAll(String absent, List<String> keys, byte[] value) {
        return () -> {
            var txn = Txn.builder().when(Condition.missing(absent));
            for (var key : keys) txn.then(Operation.put(key.getBytes(), value));
            client.txn(txn.build());
        };
    }

    private LocalCache cached(String prefix) {
        return caches.computeIfAbsent(prefix, absent -> client.cache(Keys.prefix(prefix)));
    }

    /** Opens a watch, and returns the step that waits for its events. */
    private Worker.Step watch(Request r) {
        var events = new Semaphore(0);
        var options = WatchOptions.builder().fromRevision(r.revision()).build();
        var watch = client.watch(Keys.prefix(r.key()), options, update -> events.release(Worker.scan(update.getEvents())));
        return () -> {
            events.acquire(r.count());
            watch.close();
        };
    }
}
