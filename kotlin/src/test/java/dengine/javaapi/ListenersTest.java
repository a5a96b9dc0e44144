package dengine.javaapi;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dengine.DEngineException;
import dengine.Event;
import dengine.Keys;
import dengine.Update;
import dengine.testing.DEngineCluster;
import dengine.testing.DEngineExtension;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

@ExtendWith(DEngineExtension.class)
@Timeout(value = 2, unit = TimeUnit.MINUTES, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ListenersTest {
    private static final CampaignOptions LONG = CampaignOptions.builder().ttl(Duration.ofHours(1)).build();

    private final BlockingQueue<String> calls = new LinkedBlockingQueue<>();

    private class Recorder implements WatchListener, CacheListener, CandidateListener {
        volatile HeldLeadership latest;

        @Override
        public void onUpdate(Update update) {
            calls.add("updated");
            throw new IllegalStateException("a bug in the listener");
        }

        @Override
        public void onChange(Event event) {
            Object before = event.getPrevious() == null ? null : event.getPrevious().getValue();
            calls.add(event.getKey() + ": " + before + " to " + (event instanceof Event.Put put ? put.getKv().getValue() : null));
        }

        @Override
        public void onInitialized() {
            calls.add("initialized");
        }

        @Override
        public void onElected(HeldLeadership leadership) {
            latest = leadership;
            calls.add("elected");
        }

        @Override
        public void onDeposed(HeldLeadership leadership) {
            calls.add("deposed while " + leadership.getState());
        }

        @Override
        public void onError(Throwable error) {
            calls.add(error instanceof DEngineException failed ? failed.getKind().name() : error.getMessage());
        }
    }

    private void expect(String... expected) throws InterruptedException {
        for (String call : expected) {
            assertEquals(call, calls.take());
        }
    }

    @Test
    void watchListenerGoesOnAfterAnException(DEngineClient client) throws Exception {
        client.async().watch(Keys.key("failing"), new Recorder()).join();
        for (int round = 0; round < 2; round++) {
            client.put("failing", "");
            expect("updated");
        }
    }

    @Test
    void cacheListenerGoesOnAfterAnException(DEngineClient client) throws Exception {
        client.put("limit", "2o");
        client.cache(Keys.key("limit")).addListener(
                event -> calls.add("limit " + Integer.parseInt(((Event.Put) event).getKv().getValue().getText())));
        client.put("limit", "20");
        expect("limit 20");
    }

    @Test
    void observerAndRegistrationListenerGoOnAfterAnError(DEngineClient client) throws Exception {
        client.observe("failing", leader -> failAfter("has leader: " + leader.isPresent()));
        expect("has leader: false");
        client.campaign("failing", "one", LONG);
        expect("has leader: true");
        var registration = client.register("failing-instance", "");
        registration.addListener(state -> failAfter(state.name()));
        expect("REGISTERED");
        registration.close();
        expect("CLOSED");
    }

    private void failAfter(String call) {
        calls.add(call);
        throw new StackOverflowError("a bug in the listener");
    }

    @Test
    void candidateCampaignsAgainAfterItsListenerHasFailed(DEngineClient client) throws Exception {
        var candidate = client.joinElection("failed", "one", LONG, new Recorder() {
            @Override
            public void onElected(HeldLeadership leadership) {
                failAfter("elected");
            }

            @Override
            public void onDeposed(HeldLeadership leadership) {
                failAfter("deposed");
            }
        });
        expect("elected", "deposed", "elected");
        candidate.close();
    }

    @Test
    void shutdownReportsAListenerThatStillRuns(DEngineClient client) throws Exception {
        var proceed = new CompletableFuture<Void>();
        var subscription = client.watch(Keys.key("busy"), update -> {
            calls.add("begun");
            proceed.join();
            calls.add("ended");
        });
        client.put("busy", "");
        expect("begun");
        assertFalse(client.shutdown(Duration.ofSeconds(1)));
        assertFalse(subscription.shutdown(Duration.ofMillis(1)));
        proceed.complete(null);
        assertTrue(subscription.shutdown(Duration.ofHours(1)));
        assertEquals("ended", calls.poll());
    }

    @Test
    void closingASubscriptionIsNoError(DEngineClient client) throws Exception {
        var subscription = client.watch(Keys.key("quiet"), new Recorder());
        subscription.close();
        subscription.ended().get();
        assertEquals(List.of(), List.copyOf(calls));
    }

    @Test
    void blockedListenersDelayNothingElse(DEngineClient client) throws Exception {
        // More than the threads of the pool that completes futures.
        var blocked = new CountDownLatch(70);
        var proceed = new CompletableFuture<Void>();
        for (long left = blocked.getCount(); left > 0; left--) {
            client.watch(Keys.key("blocking"), update -> {
                blocked.countDown();
                proceed.join();
            });
        }
        client.put("blocking", "");
        blocked.await();
        client.async().get("blocking").get();
        proceed.complete(null);
    }

    @Test
    void aCacheListenerGetsTheContentsAndThenTheChanges(DEngineClient root) throws Exception {
        var client = root.namespace("cached/");
        client.put("a", "1");
        try (var cache = client.cache(Keys.all())) {
            cache.addListener(new Recorder());
            client.put("a", "2");
            client.delete("a");
            expect("a: null to 1", "initialized", "a: 1 to 2", "a: 2 to null");
            assertTrue(cache.get("a").isEmpty());
        }
        expect("CLOSED");
    }

    @Test
    void aCacheListenerOutlivesTheReferenceToItsCache(DEngineClient client) throws Exception {
        client.cache(Keys.prefix("unreferenced/")).addListener(new Recorder());
        expect("initialized");
        for (int round = 0; round < 3; round++) {
            System.gc();
            client.put("unreferenced/" + round, "1");
            expect("unreferenced/" + round + ": null to 1");
        }
    }

    @Test
    void anObserverSeesEachLeader(DEngineClient client) throws Exception {
        client.observe("observed", leader -> calls.add(leader.map(it -> it.getValue().getText()).orElse("none")));
        expect("none");
        try (var leadership = client.campaign("observed", "one", LONG)) {
            expect("one");
            leadership.proclaimAsync("two").get();
            expect("two");
        }
        expect("none");
    }

    @Test
    void aCandidateCampaignsAgainAndResignsWhenClosed(DEngineClient client) throws Exception {
        var recorder = new Recorder();
        try (var candidate = client.joinElection("joined", "one", LONG, recorder)) {
            expect("elected");
            client.revokeLease(recorder.latest.getLease());
            expect("deposed while LOST", "elected");
            recorder.latest.release();
            expect("deposed while RELEASED", "elected");
        }
        expect("deposed while HELD");
        client.campaign("joined", "two").close();
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void closingTheClientWaitsForOnDeposed(boolean closesSubscription, DEngineClient client) throws Exception {
        var view = client.namespace("closing/" + closesSubscription);
        var candidate = view.joinElection("election", "one", LONG, new Recorder() {
            @Override
            public void onDeposed(HeldLeadership leadership) {
                leadership.proclaim("stopping");
                super.onDeposed(leadership);
            }
        });
        expect("elected");
        if (closesSubscription) candidate.close();
        client.close();
        assertEquals("deposed while HELD", calls.poll());
        candidate.ended().get();
        assertEquals(closesSubscription ? null : "CLOSED", calls.poll());
    }

    @Test
    void aCandidateThatClosesItsClientDoesNotWaitForItself(DEngineClient client) throws Exception {
        client.joinElection("own", "one", LONG, new Recorder() {
            @Override
            public void onElected(HeldLeadership leadership) {
                client.shutdown(Duration.ofHours(1));
            }
        });
        expect("deposed while LOST", "CLOSED");
    }

    @Test
    void aHungCandidateKeepsItsLeadershipButNotItsClient(DEngineClient client, DEngineCluster cluster) throws Exception {
        var proceed = new CompletableFuture<Void>();
        client.joinElection("hung", "one", LONG, new Recorder() {
            @Override
            public void onDeposed(HeldLeadership leadership) {
                proceed.join();
            }
        });
        expect("elected");
        assertFalse(client.shutdown(Duration.ofMillis(50)));
        assertEquals("one", cluster.javaClient().leader("hung").orElseThrow().getValue().getText());
        proceed.complete(null);
    }

    @Test
    void aRegistrationOutlivesItsReferenceAndEndsWithItsClient(DEngineClient client) throws Exception {
        client.register("unreferenced", "");
        System.gc();
        var subscription = client.async().register("instance", "").get().addListener(state -> calls.add(state.name()));
        expect("REGISTERED");
        assertEquals(1, client.count(Keys.key("unreferenced")));
        client.close();
        subscription.ended().get();
        assertTrue(calls.contains("CLOSED"));
    }
}
