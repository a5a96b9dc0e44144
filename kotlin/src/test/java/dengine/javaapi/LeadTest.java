package dengine.javaapi;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.DEngineException;
import dengine.spring.DEngineLeader;
import dengine.testing.DEngineExtension;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** How blocking work is told to stop. The conformance suite tests what all languages share. */
@ExtendWith(DEngineExtension.class)
@Timeout(value = 2, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class LeadTest {
    private static final Duration HOUR = Duration.ofHours(1);
    private static final CampaignOptions LONG = CampaignOptions.builder().ttl(HOUR).build();

    private final CountDownLatch elected = new CountDownLatch(1);

    @Test
    void workCanSendRequestsAfterClosingHasEndedItsSleep(DEngineClient client, DEngineClient other) throws Exception {
        var leader = new FutureTask<>(() -> client.lead("sleeping", "me", LONG, leadership -> {
            if (leadership.sleep(Duration.ofMillis(1))) elected.countDown();
            if (!leadership.sleep(HOUR)) client.put("checkpoint", "saved");
        }));
        new Thread(leader).start();
        elected.await();
        client.close();
        assertEquals("saved", other.get("checkpoint").getValue().getText());
        assertFalse(leader.get());
        other.campaign("sleeping", "successor");
    }

    @Test
    void anInterruptStopsWorkThatIgnoresInterrupts(DEngineClient client) throws Exception {
        var leader = new FutureTask<>(() -> client.lead("deaf", "me", LONG, leadership -> {
            elected.countDown();
            leadership.lost().join();
            while (leadership.isHeld()) Thread.yield();
        }));
        var thread = new Thread(leader);
        thread.start();
        elected.await();
        thread.interrupt();
        assertInstanceOf(InterruptedException.class, assertThrows(ExecutionException.class, leader::get).getCause());
        assertTrue(client.leader("deaf").isEmpty());
    }

    @Test
    void lostLockKeepsTheInterruptOfTheLeader(DEngineClient client) throws Exception {
        var isInterrupted = new CompletableFuture<Boolean>();
        client.lead("locking", "me", LONG, leadership -> {
            if (isInterrupted.isDone()) return;
            assertThrows(DEngineException.class, () -> client.withLock("of-the-leader", lock -> {
                for (long lease : new long[] {leadership.getLease(), lock.getLease()}) {
                    client.async().revokeLease(lease);
                    assertThrows(InterruptedException.class, new CountDownLatch(1)::await);
                }
            }));
            isInterrupted.complete(Thread.currentThread().isInterrupted());
        });
        assertTrue(isInterrupted.get());
    }

    @Test
    void workThatReturnsAfterALossRunsAgain(DEngineClient client) throws Exception {
        var terms = new AtomicInteger();
        assertTrue(client.lead("again", "me", LONG, leadership -> {
            if (terms.incrementAndGet() > 1) return;
            client.revokeLease(leadership.getLease());
            leadership.sleep(HOUR);
        }));
        assertEquals(2, terms.get());
    }

    @Test
    void aBeanCampaignsAgainAfterAnError(DEngineClient client) throws Exception {
        var terms = new AtomicInteger();
        var bean = new DEngineLeader(client, "bean", "me", LONG, leadership -> {
            if (terms.incrementAndGet() == 1) throw new StackOverflowError("one bad record");
            elected.countDown();
        });
        bean.start();
        elected.await();
        bean.stop();
    }

    @Test
    void workThatClosesItsClientDoesNotWaitForItself(DEngineClient client, DEngineClient other) throws Exception {
        var closed = new CountDownLatch(1);
        assertFalse(client.lead("own", "me", LONG, leadership -> {
            client.shutdown(HOUR);
            closed.countDown();
        }));
        assertEquals(0, closed.getCount());
        other.campaign("own", "successor");
    }
}
