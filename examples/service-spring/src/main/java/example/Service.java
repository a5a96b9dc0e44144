package example;

import dengine.Keys;
import dengine.javaapi.CacheOptions;
import dengine.javaapi.CampaignOptions;
import dengine.javaapi.DEngineClient;
import dengine.javaapi.LocalCache;
import dengine.spring.DEngineLeader;
import dengine.spring.DEngineRegistration;
import java.time.Duration;
import java.util.UUID;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.core.env.Environment;

/** A web service whose replicas register themselves, follow live settings, and elect one that relays their messages. */
@SpringBootApplication
public class Service {
    private final String id = UUID.randomUUID().toString();

    public static void main(String[] arguments) {
        SpringApplication.run(Service.class, arguments);
    }

    @Bean
    DEngineClient client() {
        return DEngineClient.create();
    }

    @Bean
    LocalCache settings(DEngineClient client) {
        return client.cache(Keys.prefix("settings/"), CacheOptions.builder().lazy(true).build());
    }

    @Bean
    DEngineRegistration registration(DEngineClient client, Environment environment) {
        return new DEngineRegistration(client, "web/" + id, () -> environment.resolvePlaceholders(
                "${server.address:localhost}:${local.server.port}"));
    }

    @Bean
    DEngineLeader relay(DEngineClient client, Outbox outbox, @Value("${relay.ttl:10s}") Duration ttl) {
        return new DEngineLeader(client, "relay", id, CampaignOptions.builder().ttl(ttl).build(), leadership -> {
            System.out.println("leading with token " + leadership.getToken());
            do {
                outbox.relayBatch(leadership.getToken());
            } while (leadership.sleep(Duration.ofSeconds(1)));
            System.out.println("stopped leading");
        });
    }
}
