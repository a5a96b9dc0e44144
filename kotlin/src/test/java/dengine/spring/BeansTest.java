package dengine.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.Condition;
import dengine.Keys;
import dengine.Operation;
import dengine.javaapi.DEngineClient;
import dengine.javaapi.LocalCache;
import dengine.javaapi.PutOptions;
import dengine.javaapi.Txn;
import dengine.testing.DEngineExtension;
import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;
import org.springframework.aop.framework.ProxyFactory;

/** What Spring and its tests expect of a bean. */
@Timeout(value = 2, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class BeansTest {
    @RegisterExtension
    static DEngineExtension store = DEngineExtension.shared();

    @SuppressWarnings("unchecked")
    private static <T> T proxy(T bean) {
        var factory = new ProxyFactory(bean);
        factory.setProxyTargetClass(true);
        return (T) factory.getProxy();
    }

    @Test
    void proxiesWork(DEngineClient bean) {
        var client = proxy(bean);
        proxy(client.async()).put("proxied", "yes").join();
        LocalCache cache = proxy(client.cache(Keys.key("proxied")));
        assertEquals(1, cache.range().size());
        proxy(client.register("instance", "")).deregister();
        var lock = proxy(proxy(new DEngineLockRegistry(client)).obtain("lock"));
        assertTrue(lock.tryLock());
        lock.unlock();
    }

    @Test
    void argumentsAreEqualByValue() {
        Function<Integer, List<Object>> arguments = number -> List.of(
                Keys.prefix("a" + number),
                PutOptions.builder().ttl(Duration.ofSeconds(number)).build(),
                Txn.builder().when(Condition.missing("a" + number)).build(),
                Txn.builder().then(Operation.put("a", "" + number)).build());
        assertEquals(new HashSet<>(arguments.apply(1)), new HashSet<>(arguments.apply(1)));
        for (int i = 0; i < 4; i++) {
            assertNotEquals(arguments.apply(1).get(i), arguments.apply(2).get(i));
        }
    }

    @Test
    void endpointsMayHaveTheFormatOfTheEnvironmentVariable() {
        String endpoint = store.getCluster().getEndpoints().get(0);
        try (var client = DEngineClient.create(endpoint + ", " + endpoint)) {
            client.withTimeout(Duration.ofMinutes(1)).put("listed", "");
        }
    }

    static class Earlier {
        @RegisterExtension
        static DEngineExtension store = DEngineExtension.shared();

        @Test
        void writes(DEngineClient client) {
            client.put("earlier", "written");
            client.register("earlier/instance", "");
        }
    }

    @Test
    void aSharedClusterOutlivesATestClassButNotItsClients(DEngineClient client) {
        var cluster = store.getCluster();
        var results = new SummaryGeneratingListener();
        var request = LauncherDiscoveryRequestBuilder.request().selectors(DiscoverySelectors.selectClass(Earlier.class));
        LauncherFactory.create().execute(request.build(), results);
        assertEquals(1, results.getSummary().getTestsSucceededCount());
        assertSame(cluster, Earlier.store.getCluster());
        assertEquals(1, client.count(Keys.prefix("earlier")));
    }
}
