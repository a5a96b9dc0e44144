package dengine.shedlock;

import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.javaapi.DEngineClient;
import dengine.testing.DEngineExtension;
import java.time.Duration;
import java.util.logging.Logger;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.test.support.AbstractExtensibleLockProviderIntegrationTest;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** ShedLock's own suite for providers. It depends on timing, so only the stage `adapters` runs it, with nothing beside it. */
@ExtendWith(DEngineExtension.class)
@Timeout(240)
class LockProviderIT extends AbstractExtensibleLockProviderIntegrationTest {
    private static final Logger LOGGER = Logger.getLogger("dengine");

    static {
        // The suite's fuzz tests cause thousands of skips.
        LOGGER.setFilter(entry -> !entry.getMessage().contains("skipped"));
    }

    private DEngineClient client;

    @BeforeEach
    void connect(DEngineClient client) {
        this.client = client.withTimeout(Duration.ofMinutes(1));
        // Some locks of the suite last two seconds, which connecting and loading classes must not use up.
        getLockProvider().lock(lockConfig("warm-up")).orElseThrow().unlock();
    }

    @Override
    protected ExtensibleLockProvider getLockProvider() {
        return new DEngineLockProvider(client);
    }

    @Override
    protected void assertLocked(String name) {
        assertTrue(getLockProvider().lock(lockConfig(name)).isEmpty());
    }

    /** The suite expects expiry within milliseconds, which is less than the shortest TTL. Its other locks last longer. */
    @Override
    protected void assertUnlocked(String name) {
        long deadline = System.nanoTime() + Duration.ofSeconds(5).toNanos();
        while (client.get("shedlock/" + name + "@holder").getValue() != null) {
            assertTrue(System.nanoTime() < deadline, "the lock is still held");
        }
    }

    @Test
    void expiredHolderDoesNotUnlockItsSuccessor() {
        var expired = getLockProvider().lock(lockConfig(LOCK_NAME1, Duration.ofMillis(1), Duration.ZERO)).orElseThrow();
        assertUnlocked(LOCK_NAME1);
        assertNotNull(getLockProvider().lock(lockConfig(LOCK_NAME1)).orElse(null));
        expired.unlock();
        assertLocked(LOCK_NAME1);
    }
}
