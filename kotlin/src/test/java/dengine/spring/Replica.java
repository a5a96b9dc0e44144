package dengine.spring;

import dengine.javaapi.DEngineClient;
import dengine.javaapi.LockOptions;
import java.time.Duration;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.leader.event.OnGrantedEvent;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;

/** A candidate in Spring Integration's leader election, which reenters its lock at every heartbeat. For tests/external/adapters. */
public class Replica {
    public static void main(String[] arguments) {
        var registry = new DEngineLockRegistry(DEngineClient.create(), LockOptions.builder().ttl(Duration.ofSeconds(4)).build());
        var initiator = new LockRegistryLeaderInitiator(registry, new DefaultCandidate("replica", "spring"));
        initiator.setPublishFailedEvents(true);
        initiator.setApplicationEventPublisher(event -> System.out.println(
                event instanceof OnGrantedEvent ? "granted " + registry.obtain("spring").held().getToken().getRevision() : "waits"));
        initiator.start();
    }
}
