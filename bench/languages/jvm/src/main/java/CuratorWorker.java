import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.atomic.DistributedAtomicLong;
import org.apache.curator.framework.recipes.cache.ChildData;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.cache.CuratorCacheListener;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.retry.RetryNTimes;
import org.apache.curator.retry.RetryOneTime;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.Op;

/** The worker of Apache Curator. */
final class CuratorWorker implements Worker.Client {
    private final CuratorFramework client;
    /** Caches stay open, because closing a large one would load the servers for long. */
    private final Map<String, CuratorCache> caches = new HashMap<>();

    private CuratorWorker(String address) throws InterruptedException {
        client = CuratorFrameworkFactory.newClient(address, new RetryOneTime(100));
        client.start();
        client.blockUntilConnected();
    }

    public static void main(String[] arguments) throws Exception {
        Worker.serve(() -> new CuratorWorker(arguments[0]));
    }

    @Override
    public Worker.Step prepare(Request r, int caller) {
        var node = "/" + r.key().replace("/", "");
        var child = "/" + r.child(caller);
        var value = new byte[r.bytes()];
        return switch (r.feature()) {
            case "get" -> () -> client.getData().forPath(child);
            case "put" -> () -> client.setData().forPath(child, value);
            case "txn" -> setAll(node, children(r), value);
            case "counter" -> {
                var counter = new DistributedAtomicLong(client, node, new RetryNTimes(0, 0));
                yield () -> {
                    while (!counter.increment().succeeded()) continue;
                };
            }
            case "getmany" -> {
                var children = children(r);
                yield () -> client.getZookeeperClient().getZooKeeper().multi(children.stream().map(Op::getData).toList());
            }
            case "count" -> () -> r.expect(client.checkExists().forPath(node).getNumChildren());
            case "cacheload" -> () -> caches.put(node, load(node));
            case "cacheget" -> {
                var cache = caches.computeIfAbsent(node, this::load);
                yield Worker.readEach(children(r), each -> cache.get(each).orElse(null));
            }
            case "cachescan" -> {
                var cache = caches.computeIfAbsent(node, this::load);
                Iterable<ChildData> entries = () -> cache.stream().iterator();
                // The cache also has the parent node.
                yield () -> r.expect(Worker.scan(entries) - 1);
            }
            case "register" -> () -> client.delete().forPath(client.create().withMode(CreateMode.EPHEMERAL).forPath(node, value));
            case "lock" -> {
                var lock = new InterProcessMutex(client, node);
                yield () -> {
                    lock.acquire();
                    lock.release();
                };
            }
            case "elect" -> () -> {
                try (var latch = new LeaderLatch(client, node)) {
                    latch.start();
                    latch.await();
                }
            };
            case "semaphore" -> {
                var semaphore = new InterProcessSemaphoreV2(client, node, r.count());
                yield () -> semaphore.acquire().close();
            }
            default -> null;
        };
    }

    private static List<String> children(Request r) {
        return r.keys().stream().map(key -> "/" + key).toList();
    }

    private Worker.Step setAll(String parent, List<String> children, byte[] value) {
        return () -> {
            var operations = new ArrayList<>(List.of(client.transactionOp().check().forPath(parent)));
            for (var child : children) operations.add(client.transactionOp().setData().forPath(child, value));
            client.transaction().forOperations(operations);
        };
    }

    private CuratorCache load(String node) {
        var loaded = new CompletableFuture<Void>();
        var cache = CuratorCache.build(client, node);
        cache.listenable().addListener(CuratorCacheListener.builder().forInitialized(() -> loaded.complete(null)).build());
        cache.start();
        loaded.join();
        return cache;
    }
}
