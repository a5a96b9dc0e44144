package dengine.shedlock;

import dengine.javaapi.DEngineClient;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.time.Instant;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import org.springframework.scheduling.support.CronTrigger;

/** A replica of Spring's scheduler with ShedLock, for tests/external/adapters. */
public class Replica {
    private static final int JOBS = 6;
    private static final int PERIOD = Integer.parseInt(System.getenv("JOB_PERIOD"));
    private static final Duration LOCKED = Duration.ofSeconds(PERIOD * 3 / 4);

    private static void work(int job) {
        System.out.println("run " + job + " " + System.currentTimeMillis() / 1000.0);
        try {
            if (job == 0) System.in.read();
        } catch (IOException failed) {
            throw new UncheckedIOException(failed);
        }
    }

    public static void main(String[] arguments) throws IOException {
        var provider = new DEngineLockProvider(DEngineClient.create());
        var executor = new DefaultLockingTaskExecutor(provider);
        var scheduler = new ThreadPoolTaskScheduler();
        scheduler.setPoolSize(JOBS);
        scheduler.initialize();
        System.out.println("loaded");
        System.in.read();
        for (int number = 0; number < JOBS; number++) {
            int job = number;
            Runnable stock = () -> work(job);
            Runnable locked =
                () -> executor.executeWithLock(stock, new LockConfiguration(Instant.now(), "job-" + job, LOCKED, LOCKED));
            scheduler.schedule(arguments.length > 0 ? stock : locked, new CronTrigger("*/" + PERIOD + " * * * * *"));
        }
        System.out.println("ready " + Instant.now().getEpochSecond());
    }
}
