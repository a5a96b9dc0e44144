package dengine.shedlock;

import dengine.javaapi.DEngineClient;
import java.io.IOException;
import java.time.Duration;
import java.time.Instant;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;

/** A replica of a Spring application with ShedLock, for tests/adapters. */
@EnableScheduling
@EnableSchedulerLock(defaultLockAtMostFor = "4s", defaultLockAtLeastFor = "4s")
public class Replica {
    private static volatile long firedAt;

    @Bean
    static LockProvider lockProvider() {
        var provider = new DEngineLockProvider(DEngineClient.create().withTimeout(Duration.ofMinutes(1)));
        return configuration -> {
            // A trigger can fire a moment early.
            firedAt = Instant.now().plusMillis(100).getEpochSecond();
            return provider.lock(configuration);
        };
    }

    @Scheduled(cron = "*/10 * * * * *")
    @SchedulerLock(name = "report")
    public void report() throws IOException {
        System.out.println("run " + firedAt / 10 * 10);
        System.in.read();
    }

    public static void main(String[] arguments) {
        new AnnotationConfigApplicationContext(Replica.class);
        System.out.println("ready " + Instant.now().getEpochSecond());
    }
}
